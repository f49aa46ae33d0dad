"""Opens a data file as text: unpacks gzip, finds the encoding, and bounds what is read.

UTF-8, UTF-16 and UTF-32 are read, with or without a byte order mark. Other encodings cannot be told
apart, so a row with such bytes is reported and never guessed.
"""

from __future__ import annotations

import codecs
import gzip
import io
import re
from collections.abc import Iterator
from pathlib import Path
from typing import IO

from pz_envs._records.record import MAX_FILE_BYTES, MAX_ROW_CHARACTERS, RowError
from pz_envs.errors import DataError

MAX_BLANK_LINES = 1_100_000
"""The most blank lines in a row; a spreadsheet can export a million."""

_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_SURROGATE = re.compile("[\ud800-\udfff]")


def open_text(path: Path) -> IO[str]:
    """Open a file as text. Every kind of line end is read as a newline."""
    with path.open("rb") as file:
        is_packed = file.read(2) == b"\x1f\x8b"
    if path.suffix.lower() == ".gz" and not is_packed:
        raise DataError(f"{path} cannot be read: it is not a gzip file")
    stream = gzip.GzipFile(path) if is_packed else path.open("rb")
    try:
        encoding = _find_encoding(stream.read(64))
        stream.seek(0)
    except BaseException:
        stream.close()
        raise
    errors = "surrogateescape" if encoding == "utf-8-sig" else "strict"
    return io.TextIOWrapper(stream, encoding, errors)


def _find_encoding(head: bytes) -> str:
    for mark, encoding in _MARKS:
        if head.startswith(mark):
            return encoding
    even, odd = head[::2].count(0), head[1::2].count(0)
    if max(even, odd) > len(head) // 4 and not min(even, odd):
        return "utf-16-be" if even else "utf-16-le"
    return "utf-8-sig"


def read_lines(path: Path) -> Iterator[str]:
    """Yield the lines of a text file with their ends.

    Raises:
        DataError: a line or the whole text is longer than its limit.
    """
    with open_text(path) as file:
        number = size = blank = 0
        while line := file.readline(MAX_ROW_CHARACTERS + 1):
            number, size = number + 1, size + len(line)
            blank = blank + 1 if line.isspace() else 0
            if len(line) > MAX_ROW_CHARACTERS:
                raise DataError(
                    f"{path}:{number}: the line is longer than the limit of "
                    f"{MAX_ROW_CHARACTERS:,} characters"
                )
            if blank > MAX_BLANK_LINES:
                raise DataError(f"{path}:{number}: more than {MAX_BLANK_LINES:,} blank lines")
            if size > MAX_FILE_BYTES:
                raise DataError(f"{path} unpacks to more than {MAX_FILE_BYTES >> 30} GiB")
            # Files that were joined have a byte order mark in the middle. DOS ends with Ctrl-Z.
            yield "" if line == "\x1a" else line.removeprefix("\ufeff")


def is_fence(line: str) -> bool:
    """Return whether a line opens or closes a block of code in Markdown."""
    return line.startswith("```") and re.fullmatch(r"```\w*", line) is not None


def check_characters(text: str) -> None:
    """Raise RowError if ``text`` holds bytes that were not UTF-8, or half a surrogate pair."""
    if text.isascii() or (match := _SURROGATE.search(text)) is None:
        return
    code = ord(match[0])
    if 0xDC80 <= code <= 0xDCFF:
        raise RowError(
            f"the byte 0x{code - 0xDC00:02x} is not UTF-8. Save the file in the encoding UTF-8 "
            '(in Excel: "CSV UTF-8")'
        )
    raise RowError(f"\\u{code:04x} is half of a character; the text was probably cut there")
