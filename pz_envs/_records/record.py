"""One row of a data file with its position, and the limits that every container keeps."""

from typing import Any, NamedTuple

MAX_FILE_BYTES = 8 * 2**30
"""The largest size of one file, after unpacking. Larger data come as a folder of shards."""

MAX_DOCUMENT_BYTES = 2**29
"""The largest size of a file that must be held whole: a JSON array, or an unpacked workbook."""

MAX_ROW_CHARACTERS = 2**25
"""The most characters in one line of a text file, or in one cell."""

MAX_ROWS = 20_000_000
"""The most rows in one data set."""

MAX_DEPTH = 64
"""The most lists and objects that may lie inside each other in one row."""

_PART_COLUMNS = ("split", "Split", "SPLIT", "partition", "Partition", "set", "Set")


class RowError(ValueError):
    """One row cannot be used. The message gives the cause; the caller adds file and row."""


class Record(NamedTuple):
    """A row of a file, or the reason why it cannot be read.

    file: the file's path, or the id of a hub data set.
    number: from 1; the line in a text file, else the row.
    row: the columns by name; empty if there is a ``problem``.
    """

    file: str
    number: int
    row: dict[str, Any]
    problem: str | None = None

    @property
    def place(self) -> str:
        """File and number, as in ``chats.jsonl:7``."""
        return f"{self.file}:{self.number}"

    @property
    def part(self) -> str:
        """The value of the row's column ``split``; empty without one."""
        return str(next(filter(None, map(self.row.get, _PART_COLUMNS)), ""))


def excerpt(value: object) -> str:
    """Return the beginning of a value for an error message, with control characters escaped."""
    text = repr(value[:80] if isinstance(value, str | list) else value)
    return text if len(text) <= 60 else f"{text[:57]}..."
