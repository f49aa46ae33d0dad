"""Keeps a table from replacing a user's files of the same names.

A table's JSON file is written first, and marks the files beside it as that table's. Before there is
one, only the live page is pz's.
"""

import re
from collections.abc import Iterable
from pathlib import Path

from pz_bench.report._check import read_written
from pz_envs.errors import ConfigError
from pz_envs.files import check_output, check_writable

_SUFFIXES = ("json", "md", "csv", "html", "tex")
_LIVE_PAGE = re.compile(rb"<!-- run [0-9a-f]{32} -->\n\Z")
_CSV_HEAD = b"rank,label,"


def check_table_files(folder: Path, suite: str, names: Iterable[str] = ()) -> None:
    """Refuse a folder in which the table ``suite``, with the further files ``names``, has no room.

    Raises:
        ConfigError: it cannot be written, or one of these files is there, and no table wrote it.
        NewerFormatError: a later release wrote the table.
    """
    if folder.is_file():
        raise ConfigError(f"{folder} is a file. A table needs a folder")
    check_writable(folder)
    has_table = {"rows", "comparisons"} <= (read_written(folder / f"{suite}.json") or {}).keys()

    def is_own(path: Path) -> bool:
        content = path.read_bytes()
        if path.suffix == ".csv":
            return content.startswith(_CSV_HEAD)
        return has_table or _LIVE_PAGE.search(content) is not None

    for name in dict.fromkeys([*(f"{suite}.{suffix}" for suffix in _SUFFIXES), *names]):
        check_output(folder / name, is_own)
