"""A store as one small archive: ``pz-bench pack``. ``pz-bench merge`` reads it.

The archive holds what tables need: the suites, each cell's ``cell.json``, its training curve, and
the scores of all its episodes. Only a few episodes of each row keep their transcripts, for the
viewer. Weights, checkpoints and logs are left out, and absolute paths become relative.
The same store gives the same bytes.
"""

import contextlib
import hashlib
import io
import itertools
import json
import lzma
import os
import re
import shutil
import tarfile
import zlib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path, PurePath
from typing import Any

from pz_agents.models.ledger import LEDGER_FILES
from pz_agents.training.full_disk import explain_full_disk
from pz_bench import store
from pz_bench.store.file_record import FILES, dump_record, read_record
from pz_bench.store.files import VERSIONED
from pz_bench.store.spending import SPENDING_FILES
from pz_envs.errors import ConfigError, DataError

TRANSCRIPTS = 4
"""Episodes of each row and column that keep their transcripts by default."""

MAX_UNPACKED_BYTES = 8 << 30
"""The most that an archive may unpack to."""

_BLOCK_BYTES = 4096
"""The room that even an empty file takes."""

_CURVES = ("metrics.jsonl", "timings.jsonl", "spending.json")
_ROLLOUTS = "rollouts.jsonl"
_BROKEN = (tarfile.TarError, lzma.LZMAError, zlib.error, EOFError, OSError)
# Cells play the same tasks, so a dictionary that spans many cells packs several times as tight.
_FILTERS = [{"id": lzma.FILTER_LZMA2, "preset": 3, "dict_size": 64 << 20, "nice_len": 273}]
_PATH_START = r"(?<![\w./\\~-])"
_ABSOLUTE_PATH = re.compile(rf"{_PATH_START}(?:[A-Za-z]:\\|/(?!/))[^\s'\"`,;:?()\[\]]+")


def pack(runs: Path, suites: Sequence[str] = (), transcripts: int | None = TRANSCRIPTS) -> bytes:
    """Return a store as a ``.tar.xz`` archive; the store is only read.

    Args:
        runs: the store.
        suites: the suites to pack, with their cells; empty: all suites.
        transcripts: how many episodes of each row and column keep their transcripts; None: all.
            A cell that is not done keeps all of them.

    Raises:
        ConfigError: the store has no such suite, or none at all.
        DataError: a file is broken, or a cell is being written.
    """
    names = sorted(set(suites)) or store.suite_names(runs)
    if not names:
        raise ConfigError(f"{runs} holds no suite yet. Begin with: pz-bench run --matrix")
    return compress(_packed_files(runs, names, transcripts))


def compress(files: Iterable[tuple[str, bytes]]) -> bytes:
    """Return the archive of these (name, content) pairs."""
    packed = io.BytesIO()
    with (
        lzma.LZMAFile(packed, "wb", filters=_FILTERS) as stream,
        tarfile.open(fileobj=stream, mode="w", format=tarfile.PAX_FORMAT) as archive,
    ):
        for name, content in files:
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    return packed.getvalue()


def is_pack(archive: Path) -> bool:
    """Return whether ``pack`` wrote this file: it begins with a suite."""
    with contextlib.suppress(*_BROKEN), tarfile.open(archive) as members:
        first = members.next()
        return first is not None and PurePath(first.name).match("suites/*.json")
    return False


def unpack(archive: Path, runs: Path) -> None:
    """Write the plain files of a packed store into the folder ``runs``.

    Raises:
        DataError: it is no archive, is cut short, is too large, or names a file outside the store.
        FullDiskError: the disk of ``runs`` is full.
    """
    root, size = runs.resolve(), 0
    try:
        with explain_full_disk(runs), tarfile.open(archive) as members:
            for member in members:
                size += max(member.size, _BLOCK_BYTES)
                if size > MAX_UNPACKED_BYTES:
                    raise DataError(
                        f"{archive} unpacks to {size / 2**30:.1f} GiB or more, and the limit is "
                        f"{MAX_UNPACKED_BYTES >> 30} GiB. If you trust it, unpack it with tar, "
                        "and merge that folder"
                    )
                content = members.extractfile(member) if member.isfile() else None
                if content is None:
                    continue
                target = (root / member.name).resolve()
                if not target.is_relative_to(root):
                    raise DataError(f"{archive} names a file outside its store: {member.name}")
                target.parent.mkdir(parents=True, exist_ok=True)
                with target.open("wb") as file:
                    shutil.copyfileobj(content, file)
    except _BROKEN as error:
        reason = str(error).partition("\n")[0].rstrip(":")
        raise DataError(
            f"{archive} cannot be unpacked ({reason}). Expected: a file of `pz-bench pack`"
        ) from None


def _packed_files(
    runs: Path, suites: Sequence[str], transcripts: int | None
) -> Iterator[tuple[str, bytes]]:
    """Yield (name in the archive, content) of each file."""
    listed = [cell for name in suites for cell in store.read_suite(runs, name).cells]
    paths = _RelativePaths(runs)
    for name in suites:
        values = json.loads(store.suite_path(runs, name).read_bytes())
        yield f"suites/{name}.json", _json_bytes(paths.rewrite(values))
    begun = [cell for cell in listed if (store.cell_folder(runs, cell.id) / store.CELL).exists()]
    lowest_seeds: dict[tuple[str, ...], str] = {}
    for cell in sorted(begun, key=lambda cell: (cell.spec.seed, cell.id)):
        if store.peek_status(runs, cell.id) == "done":
            unseeded = cell.spec.model_copy(update={"seed": 0})
            lowest_seeds.setdefault((cell.row_label, cell.column_label, *unseeded.slot), cell.id)
    sampled = set(lowest_seeds.values())
    for identifier in sorted({cell.id for cell in begun}):
        count = transcripts if transcripts is None or identifier in sampled else 0
        for name, content in _cell_files(store.cell_folder(runs, identifier), count, paths):
            yield f"{identifier}/{name}", content


def _cell_files(
    folder: Path, transcripts: int | None, paths: _RelativePaths
) -> Iterator[tuple[str, bytes]]:
    """Yield the files of one cell, which is verified first and sealed again."""
    if store.is_held(folder):
        raise DataError(f"{folder} is being written; pack again when its run has ended")
    cell = store.verify_cell(folder)
    kept = {e.episode for e in _sample(cell, transcripts if cell.status == "done" else None)}
    episodes = (e if e.episode in kept else store.without_transcript(e) for e in cell.episodes)
    lines = "".join(store.to_line(replace(e, error=paths.rewrite(e.error))) for e in episodes)
    values = json.loads((folder / store.CELL).read_bytes())
    # The id is the hash of the identity, which holds hashes of files in place of their paths.
    values = paths.rewrite(values | {"identity": None}) | {"identity": values["identity"]}
    if cell.sha256 is not None:
        values["sha256"] = hashlib.sha256(lines.encode()).hexdigest()
    yield store.CELL, _json_bytes(values | VERSIONED)
    if (folder / store.EPISODES).exists():
        yield store.EPISODES, lines.encode()
    if record := read_record(folder):
        values = paths.rewrite(dump_record(record) | {"outline": None})
        yield FILES, _json_bytes(values | {"outline": record.outline})
    for pattern in (SPENDING_FILES, *LEDGER_FILES, *(f"{store.TRAIN}/{p}" for p in LEDGER_FILES)):
        for path in sorted(folder.glob(pattern)):
            yield path.relative_to(folder).as_posix(), path.read_bytes()
    for name in (*_CURVES, _ROLLOUTS) if transcripts != 0 else _CURVES:
        if (path := folder / store.TRAIN / name).is_file():
            yield f"{store.TRAIN}/{name}", path.read_bytes()


def _sample(cell: store.CellResult, count: int | None) -> list[store.EpisodeRecord]:
    """Return the first episodes that have transcripts; failures and successes take turns."""
    whole = [episode for episode in cell.episodes if not episode.scores_only]
    pairs = itertools.zip_longest(
        (episode for episode in whole if not episode.success),
        (episode for episode in whole if episode.success),
    )
    return [episode for pair in pairs for episode in pair if episode is not None][:count]


def _json_bytes(values: Any) -> bytes:
    return (json.dumps(values, indent=1, sort_keys=True) + "\n").encode()


class _RelativePaths:
    """Takes this machine's folders out of texts; different paths stay different.

    A path below the store's parent or the working directory becomes relative to it, and one below
    the home folder begins with ``~``. Any other keeps its last two parts, or more where they clash.
    """

    def __init__(self, runs: Path) -> None:
        roots = ((runs.resolve().parent, "."), (Path.cwd(), "."), (Path.home(), "~"))
        self._roots = [
            (re.compile(rf"{_PATH_START}{re.escape(str(root))}(?![\w.-])"), short)
            for root, short in roots
            if root != root.parent
        ]
        self._originals: dict[str, str] = {}

    def rewrite(self, value: Any) -> Any:
        """Return a JSON value with the paths in all its texts made relative."""
        if isinstance(value, dict):
            return {self.rewrite(key): self.rewrite(item) for key, item in value.items()}
        if isinstance(value, list):
            return [self.rewrite(item) for item in value]
        if not isinstance(value, str) or os.sep not in value:
            return value
        for pattern, short in self._roots:
            value = pattern.sub(short, value)
        return _ABSOLUTE_PATH.sub(lambda match: self._shorten(match[0]), value)

    def _shorten(self, path: str) -> str:
        anchor, *parts = PurePath(path).parts
        if len(parts) < 2 or not os.path.isdir(os.path.join(anchor, parts[0])):
            return path  # no file of this machine, such as the route /v1/completions
        for count in range(min(2, len(parts) - 1), len(parts) + 1):
            short = "./" + "/".join(parts[-count:])
            if self._originals.setdefault(short, path) == path:
                break
        return short
