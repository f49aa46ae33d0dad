"""Compares written leaderboard files with what their store gives, and says what differs."""

import io
import json
import math
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION, check_format

_MOVED_PIXELS = 1e-4
"""Share of the pixels in which one plot may differ between two machines."""

_ROUNDING = 2e-6
_MOST_EXAMPLES = 3
_INDENT = "\n  "


def read_written(path: Path) -> dict[str, Any] | None:
    """Return a written leaderboard's JSON; None if it is missing or no JSON object.

    Raises:
        NewerFormatError: a later release wrote it.
    """
    try:
        values = json.loads(path.read_bytes())
    except OSError, ValueError, RecursionError:
        return None
    if not isinstance(values, dict):
        return None
    check_format(values.get(FORMAT_KEY), path)
    return values


def file_differences(
    suite: str, contents: Mapping[str, bytes], required: set[str], out: Path
) -> list[str]:
    """Return how one suite's files under ``out`` differ from ``contents``.

    Args:
        suite: the suite's name.
        contents: file name -> the bytes that the store gives.
        required: the files that must be there; the others are compared if they are.
        out: the folder of the written files.
    """
    path = out / f"{suite}.json"
    written = read_written(path)
    changes = []
    if written is not None:
        try:
            changes = number_differences(written, json.loads(contents[path.name]))[:_MOST_EXAMPLES]
        except KeyError, TypeError, AttributeError:
            written = None  # no leaderboard; comparing the bytes names the file
    if written is not None and written.get(FORMAT_KEY) != FORMAT_VERSION:
        head = f"{path} was written by an earlier release, with another layout."
        return [_INDENT.join([head, *(changes or ["All its numbers are the same."])])]
    problems = []
    for name, content in contents.items():
        if not (out / name).is_file():
            problems += [f"{out / name} is not there."] if name in required else []
        elif not _is_same(out / name, content):
            details = changes if name == path.name else []
            problems.append(_INDENT.join([f"{out / name} is not what the store gives.", *details]))
    return problems


def number_differences(written: Mapping[str, Any], current: Mapping[str, Any]) -> list[str]:
    """Return a line for each number that differs between two leaderboards' JSON.

    Ranks, means, scores and comparisons are compared. Text, and keys that one lacks, are not.
    """
    old, new = dict(_numbers(written)), dict(_numbers(current))
    changes = [
        f"{place}: {key} was {before}, and is {after}"
        for (place, key), before in old.items()
        if not _is_close(before, after := new.get((place, key), before))
    ]
    old_places, new_places = ({place for place, _ in numbers} for numbers in (old, new))
    return changes + [f"{place}: in only one of them" for place in sorted(old_places ^ new_places)]


def _numbers(board: Mapping[str, Any]) -> Iterator[tuple[tuple[str, str], float | None]]:
    places: dict[str, Mapping[str, Any]] = {}
    for row in board["rows"]:
        places[row["label"]] = {"rank": row["rank"], **(row["macro"] or {"mean": None})}
        places |= {f"{row['label']} on {score['environment']}": score for score in row["scores"]}
    for pair in board["comparisons"]:
        places[f"{pair['row']} against {pair['against']} on {pair['environment']}"] = pair
    for place, values in places.items():
        for key, value in values.items():
            if value is None or isinstance(value, int | float):
                yield (place, key), value


def _is_close(before: float | None, after: float | None) -> bool:
    if before is None or after is None:
        return before is after
    return math.isclose(before, after, abs_tol=_ROUNDING)


def _is_same(path: Path, content: bytes) -> bool:
    """Return whether a file has this content; a PNG may differ in a few pixels.

    numpy rounds differently with and without AVX-512, which shades some pixels differently. The SVG
    of the same plot must be equal byte for byte.
    """
    written = path.read_bytes()
    if written == content or path.suffix != ".png":
        return written == content
    from matplotlib.image import imread

    try:
        old, new = (imread(io.BytesIO(data)) for data in (written, content))
    except OSError, SyntaxError:  # Pillow raises both for what is no whole PNG
        return False
    return old.shape == new.shape and bool((old != new).any(-1).mean() < _MOVED_PIXELS)
