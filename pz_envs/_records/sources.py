"""Finds the rows behind a name: a file of any container, a folder of shards, or a hub data set.

A file's suffix says whether it is text. A folder or a hub data set may come with its own splits
(``train.parquet`` beside ``test.parquet``). Then only the part that is named so is trained on.
"""

import functools
import itertools
import logging
import re
import zlib
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from pz_envs._records import hub
from pz_envs._records.columns import list_names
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
_PART_WORDS = {
    "train": re.compile(r"train(?:ing)?(?:set|data)?"),
    "test": re.compile(r"test(?:s|ing|set|data|mini)?|h[eo]ldout"),
    "validation": re.compile(r"(?:val(?:id|idation)?|dev(?:el|elopment)?|eval(?:uation)?)(?:set)?"),
}
_PLAIN_HELD_OUT = ({"test"}, {"validation", "valid", "val", "dev", "eval"})
_LFS_POINTER = b"version https://git-lfs"
_logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Source:
    """The rows that a name stands for. Two sources are equal only while their files are unchanged.

    name: as the user gave it.
    parts: the files, or the names of a hub data set's splits.
    version: inode, size and modification time of each file.
    left_out: the files of a folder that belong to no split.
    is_published_split: the parts are the requested split, so the caller must not split them again.
    """

    name: str
    parts: tuple[Path | str, ...]
    version: tuple[tuple[int, int, int], ...] = ()
    left_out: tuple[str, ...] = ()
    is_published_split: bool = False

    def scan(self, known: Collection[str] = ()) -> Iterator[Record]:
        """Yield every row. ``known`` holds normalised column names, to find a table's header.

        Raises:
            ConfigError: the container needs a package that is not installed.
            DataError: a file as a whole cannot be read, or a limit is passed.
        """
        if self.left_out:
            names = list_names(self.left_out)
            _logger.warning("%s: not read, since their names state no split: %s", self.name, names)
        records = itertools.chain.from_iterable(
            scan_file(part, known) if isinstance(part, Path) else hub.scan_split(self.name, part)
            for part in self.parts
        )
        yield from itertools.islice(records, MAX_ROWS)
        if next(records, None) is not None:
            raise DataError(f"{self.name} has more rows than the limit of {MAX_ROWS:,}")


def find_source(name: str, split: Split = "all", *, strict: bool = True) -> Source | None:
    """Return the source that ``name`` stands for, or None if there is no such file or folder.

    Without ``strict``, every file of a folder that is not held out is a training file.

    Raises:
        DataError: a folder holds no data files or no training part, or the hub fails.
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
        choose = functools.partial(choose_parts, name) if strict else _choose_loosely
        labels, is_published = choose(list(parts), split)
        chosen = tuple(parts[label] for label in labels)
        states = [part.stat() for part in chosen if isinstance(part, Path)]
    except OSError as error:
        raise DataError(f"{name} cannot be read: {error.strerror}") from error
    version = tuple((state.st_ino, state.st_size, state.st_mtime_ns) for state in states)
    unnamed = (label for label, part in _name_parts(list(parts)).items() if not part)
    left_out = tuple(label for label in unnamed if split == "train" and label not in labels)
    return Source(name, chosen, version, left_out, is_published)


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


def choose_parts(name: str, labels: list[str], split: Split) -> tuple[list[str], bool]:
    """Return the parts of ``name`` to read, and whether they are ``split`` or must be divided.

    ``labels`` are the names of its files, or the values of its column ``split``.

    Raises:
        DataError: training rows are wanted, but only held-out parts are named.
    """
    parts = _name_parts(labels)
    train, test, validation = (
        [label for label in labels if parts[label] == part] for part in _PART_WORDS
    )
    if split == "all" or len(set(parts.values())) < 2:
        return labels, False
    if not (test or validation):
        return train, False
    if split == "test":
        return test or validation, True
    if not train:
        raise DataError(
            f"{name} has held-out parts, but none that is named `train`: {list_names(labels)}. "
            "Put `train` into the name of what may be trained on"
        )
    return train, True


def _name_parts(labels: list[str]) -> dict[str, str]:
    """Return the split that each label names, by its outermost folder that names just one."""
    # The stem of `qatrain` and `qatest` is taken off; `contest` has no such twin.
    stems = re.findall(r"(?<![a-z])([a-z]+)train", text := " ".join(labels).lower())
    twins = "|".join(stem for stem in set(stems) if re.search(f"{stem}(?:test|val|dev)", text))
    joints = re.compile(rf"[-_ ](?=out)|(?<![a-z])(?:{twins})(?=train|test|val|dev)")
    steps = {
        label: [
            set(re.findall("[a-z]+", step)) for step in joints.sub("", label.lower()).split("/")
        ]
        for label in labels
    }
    words = [set().union(*step) for step in steps.values()]
    common = set.intersection(*words) if len(words) > 1 else set()
    parts = {}
    for label in labels:
        named = (
            [part for part, word in _PART_WORDS.items() if any(map(word.fullmatch, step - common))]
            for step in steps[label]
        )
        first = next(filter(None, named), [""])
        parts[label] = "" if "train" in first and len(first) > 1 else first[0]
    return parts


def _choose_loosely(labels: list[str], split: Split) -> tuple[list[str], bool]:
    """As ``choose_parts``, but every part that is not plainly held out is for training."""
    words = {label: set(re.findall("[a-z]+", label.lower())) for label in labels}
    test, validation = (
        [label for label in labels if words[label] & names and "train" not in words[label]]
        for names in _PLAIN_HELD_OUT
    )
    train = [label for label in labels if label not in test and label not in validation]
    if split == "all" or len(train) in (0, len(labels)):
        return labels, False
    return train if split == "train" else test or validation, True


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
    suffix = Path(path.name.lower().removesuffix(".gz")).suffix
    with path.open("rb") as file:
        if file.read(len(_LFS_POINTER)) == _LFS_POINTER:
            raise DataError(f"{path} is a Git LFS pointer, not the data. Fetch them: git lfs pull")
    if suffix == ".parquet":
        return scan_parquet(path)
    if suffix in (".xlsx", ".xlsm", ".xls"):
        return scan_workbook(path, known)
    if suffix in (".arrow", ".feather"):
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
