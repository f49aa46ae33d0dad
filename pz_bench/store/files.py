"""The names of a store's files, and the JSON in them with its format version."""

import contextvars
import json
import shlex
import shutil
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

from pydantic_core import from_json

from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION, NewerFormatError, check_format
from pz_envs.errors import DataError

EPISODES = "episodes.jsonl"
CELL = "cell.json"
LOCK = "lock"
LOG = "log.txt"
PROGRESS = "progress.json"
TRAIN = "train"

VERSIONED = {FORMAT_KEY: FORMAT_VERSION}


_parsed: contextvars.ContextVar[dict[tuple[Path, bytes], Any] | None] = contextvars.ContextVar(
    "parsed", default=None
)


def cell_folder(runs: Path, identifier: str) -> Path:
    """Return the folder of a cell, there or not."""
    return runs / identifier


def cell_folders(runs: Path) -> list[Path]:
    """Return the folder of every cell in the store, in order of id."""
    return sorted(path.parent for path in runs.glob(f"[!.]*/{CELL}"))  # `merge` hides its copies


def advise_deletion(folder: Path) -> str:
    """Return the end of a message on a damaged cell: a command that deletes only that cell."""
    return f"To measure the cell again: {shlex.join(['rm', '-r', str(folder)])}"


def policy_folder(folder: Path, *, best: bool = False) -> Path:
    """Return where a cell keeps its last or its best trained policy, there or not."""
    return folder / TRAIN / ("best" if best else "policy")


def has_trained(folder: Path) -> bool:
    """Return whether a cell's training is over; the best policy is the last thing it writes."""
    return policy_folder(folder, best=True).is_dir()


def free_bytes(runs: Path) -> int:
    """Return the room on the disk of a store, which need not exist yet."""
    path = runs.absolute()
    return shutil.disk_usage(next(up for up in (path, *path.parents) if up.exists())).free


def reuse_parsed_files() -> AbstractContextManager[object]:
    """Let ``parse_file`` parse the same bytes only once. The block must not change its results."""
    return _parsed.set({})


def parse_file[Parsed](path: Path, parse: Callable[[Path, bytes], Parsed]) -> Parsed:
    """Read a file and parse it; ``parse`` takes its path and its bytes."""
    key = path, path.read_bytes()
    if (known := _parsed.get()) is None:
        return parse(*key)
    if key not in known:
        known[key] = parse(*key)
    parsed: Parsed = known[key]
    return parsed


def parse_versioned(
    text: str | bytes,
    source: Path | str,
    upgrade: Callable[[dict[str, Any], int], dict[str, Any]] | None = None,
) -> dict[str, Any]:
    """Return a stored JSON object without its format version, which is checked first.

    ``upgrade`` takes the object and its format, and returns it in today's format.
    """
    values = parse_json(text)
    if not isinstance(values, dict):
        raise ValueError("it is not a JSON object")
    version = values.pop(FORMAT_KEY, None)
    check_format(version, source)
    return upgrade(values, version or 0) if upgrade else values


def parse_json(text: str | bytes) -> Any:
    """Return what ``json.loads`` does, in less time."""
    try:
        return from_json(text, cache_strings="keys")
    except ValueError:  # also for half a surrogate pair, which a reply may hold
        try:
            return json.loads(text)
        except RecursionError:
            raise ValueError("it is nested too deeply") from None


def parse_lines[Parsed](
    path: Path, cell: Path, parse: Callable[[bytes], Parsed]
) -> Iterator[tuple[Parsed, int]]:
    """Yield what each line of a log holds and its length; a torn last line is left out.

    Args:
        path: of the log; it need not exist.
        cell: the folder of the cell that wrote it.
        parse: reads a line.

    Raises:
        DataError: a line that is not the last is broken; the message names file and line.
    """
    if not path.exists():
        return
    with path.open("rb") as file:
        for number, line in enumerate(file, start=1):
            if not line.endswith(b"\n"):
                return
            try:
                parsed = parse(line[:-1])
            except NewerFormatError as error:
                raise NewerFormatError(f"{path}, line {number}: {error}") from None
            except (ValueError, DataError) as error:
                if not file.read(1):
                    return
                raise DataError(
                    f"{path}: line {number} is broken ({error}). {advise_deletion(cell)}"
                ) from None
            yield parsed, len(line)
