"""Finds the rows behind a name: a file of any container, a folder of shards, or a hub data set.

A file's first bytes decide how it is read, so its suffix may be in any case, or wrong. A folder or
a hub data set may come with its own splits (``train.parquet`` beside ``test.parquet``). These are
kept apart, so that published test rows are never trained on by accident.
"""

from __future__ import annotations

import itertools
import re
import zlib
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from pz_envs._records import hub
from pz_envs._records.json_text import scan_json
from pz_envs._records.record import MAX_FILE_BYTES, MAX_ROWS, Record
from pz_envs._records.tables import scan_arrow, scan_csv, scan_parquet, scan_workbook
from pz_envs._records.text import open_text
from pz_envs.datasets import files_below
from pz_envs.errors import DataError, did_you_mean

Split = Literal["train", "test", "all"]

CONTAINERS = "a JSON Lines, JSON, CSV, TSV, xlsx or Parquet file, a folder of them, or a hub id"
"""What can be read, for error messages."""

_JSON = (".jsonl", ".ndjson", ".json")
_SUFFIXES = (*_JSON, ".csv", ".tsv", ".xlsx", ".parquet", ".arrow")
_METADATA = re.compile(r"(?:dataset_infos?|dataset_dict|state)\.json|~\$.*|cache-.*\.arrow")
_HELD_OUT = (("test",), ("validation", "valid", "val", "dev", "eval"))
_UNREADABLE = {
    b"\xd0\xcf\x11\xe0": "an old or password-protected Excel file. Save it as .xlsx or CSV",
    b"version https://git-lfs": "a Git LFS pointer, not the data. Fetch them: git lfs pull",
    b"\x28\xb5\x2f\xfd": "packed with zstd. Unpack it first",
    b"\xfd7zXZ": "packed with xz. Unpack it first",
    b"BZh9": "packed with bzip2. Unpack it first",
    b"%PDF-": f"a PDF file. Allowed: {CONTAINERS}",
}


@dataclass(frozen=True, slots=True)
class Source:
    """The rows that a name stands for. Two sources are equal only while their files are unchanged.

    name: as the user gave it.
    parts: the files, or the names of a hub data set's splits.
    version: inode, size and modification time of each file.
    is_published_split: the parts are the requested split, so the caller must not split them again.
    """

    name: str
    parts: tuple[Path | str, ...]
    version: tuple[tuple[int, int, int], ...] = ()
    is_published_split: bool = False

    def scan(self, known: Collection[str] = ()) -> Iterator[Record]:
        """Yield every row. ``known`` holds normalised column names, to find a table's header.

        Raises:
            ConfigError: the container needs a package that is not installed.
            DataError: a file as a whole cannot be read, or a limit is passed.
        """
        records = itertools.chain.from_iterable(
            scan_file(part, known) if isinstance(part, Path) else hub.scan_split(self.name, part)
            for part in self.parts
        )
        yield from itertools.islice(records, MAX_ROWS)
        if next(records, None) is not None:
            raise DataError(f"{self.name} has more rows than the limit of {MAX_ROWS:,}")


def find_source(name: str, split: Split = "all") -> Source | None:
    """Return the source that ``name`` stands for, or None if there is no such file or folder.

    Raises:
        DataError: a folder holds no data files, or a hub data set cannot be loaded.
    """
    path = Path(name).expanduser()
    parts: dict[str, Path | str]
    try:
        if path.is_file():
            parts = {"": path}
        elif name and path.is_dir():
            parts = dict(_list_shards(path))
        elif hub.is_hub_id(name) and not _is_data_file(name):
            parts = {label: label for label in hub.load_splits(name)}
        else:
            return None
        labels = _choose_split(list(parts), split)
        chosen = tuple(parts[label] for label in labels or parts)
        states = [part.stat() for part in chosen if isinstance(part, Path)]
    except OSError as error:
        raise DataError(f"{name} cannot be read: {error.strerror}") from error
    version = tuple((state.st_ino, state.st_size, state.st_mtime_ns) for state in states)
    return Source(name, chosen, version, is_published_split=bool(labels))


def suggest_file(name: str) -> str:
    """Return `` Did you mean ...?`` with a file beside the missing one, or an empty string."""
    path = Path(name).expanduser()
    try:
        return did_you_mean(path.name, [file.name for file in path.parent.iterdir()])
    except OSError:
        return ""


def _is_data_file(name: str) -> bool:
    return name.lower().removesuffix(".gz").endswith(_SUFFIXES)


def _list_shards(folder: Path) -> list[tuple[str, Path]]:
    shards = [
        (label, path)
        for label, path in files_below(folder)
        if _is_data_file(label) and not _METADATA.fullmatch(path.name)
    ]
    if not shards:
        raise DataError(f"{folder} holds no data files; looked for {', '.join(_SUFFIXES)}")
    return shards


def _choose_split(labels: list[str], split: Split) -> list[str]:
    """Return the labels of a published split, or none if there is no such division."""
    words = {label: set(re.findall("[a-z]+", label.lower())) for label in labels}
    held_out = [[label for label in labels if words[label] & set(names)] for names in _HELD_OUT]
    is_held_out = {label for group in held_out for label in group if "train" not in words[label]}
    train = [label for label in labels if label not in is_held_out]
    if split == "all" or not is_held_out or not train:
        return []
    if split == "train":
        return train
    groups = ([label for label in group if label in is_held_out] for group in held_out)
    return next(group for group in groups if group)


def read_rows(path: Path) -> Iterator[dict[str, Any]]:
    """Yield every row of an existing file.

    Raises:
        ConfigError: the container needs a package that is not installed.
        DataError: the file or one of its rows cannot be read.
    """
    for record in scan_file(path):
        if record.problem is not None:
            raise DataError(f"{record.place}: {record.problem}")
        yield record.row


def scan_file(path: Path, known: Collection[str] = ()) -> Iterator[Record]:
    """Yield the rows of one file.

    Raises:
        ConfigError: the container needs a package that is not installed.
        DataError: the file as a whole cannot be read, or a limit is passed.
    """
    try:
        if (size := path.stat().st_size) > MAX_FILE_BYTES:
            raise DataError(
                f"{path} has {size / 2**30:.1f} GiB; the limit is {MAX_FILE_BYTES >> 30} GiB. Cut "
                "it into shards and name their folder"
            )
        yield from _open_container(path, known)
    except (OSError, EOFError, UnicodeError, zlib.error) as error:
        raise DataError(f"{path} cannot be read: {error}") from error


def _open_container(path: Path, known: Collection[str]) -> Iterator[Record]:
    with path.open("rb") as file:
        magic = file.read(32)
    suffix = Path(path.name.lower().removesuffix(".gz")).suffix
    for mark, kind in _UNREADABLE.items():
        if magic.startswith(mark):
            raise DataError(f"{path} cannot be read: it is {kind}")
    if magic.startswith(b"PAR1") or suffix == ".parquet":
        return scan_parquet(path)
    if magic.startswith(b"PK\x03\x04"):
        return scan_workbook(path, known)
    if magic.startswith((b"ARROW1", b"\xff\xff\xff\xff")):
        return scan_arrow(path)
    with open_text(path) as text:
        head = text.read(2**16)
    if "\0" in head:
        line = head.count("\n", 0, head.index("\0")) + 1
        raise DataError(
            f"{path} cannot be read: line {line} has a NUL byte, so it is not text. Allowed: "
            f"{CONTAINERS}"
        )
    if suffix in _JSON or re.match(r'\s*(?:\{\s*"|\[\s*[\[{])', head):
        return scan_json(path, head)
    return scan_csv(path, head, known)
