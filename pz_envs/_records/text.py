"""Turns users' files into text, unpacks gzip, and bounds what is read.

UTF-8, UTF-16 and UTF-32 are read, with or without a byte order mark. Other encodings cannot be told
apart, so a row with such bytes is reported and never guessed.
"""

import gzip
import io
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any

from pz_envs._records.record import MAX_FILE_BYTES, MAX_ROW_CHARACTERS, RowError
from pz_envs.errors import DataError

MAX_BLANK_LINES = 1_100_000
"""The most blank lines in a row; a spreadsheet can export a million."""

_SURROGATE = re.compile("[\ud800-\udfff]")


def decode_text(data: bytes) -> str:
    """Return the text of a file's bytes, as ``open_text`` reads it."""
    return _decode(io.BytesIO(data)).read()


def open_text(path: Path) -> IO[str]:
    """Open a file as text. ``check_characters`` finds the bytes in it that were not UTF-8."""
    return _decode(gzip.GzipFile(path) if path.suffix.lower() == ".gz" else path.open("rb"))


def _decode(stream: Any) -> IO[str]:
    try:
        encoding = json.detect_encoding(stream.read(4))
        stream.seek(0)
    except BaseException:
        stream.close()
        raise
    return io.TextIOWrapper(stream, encoding, "surrogateescape" if "8" in encoding else "strict")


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
