"""Rows of JSON files: JSON Lines, one array, or objects that follow each other.

The content decides which it is, not the suffix. A row is an object. A row that is a list of
messages, as in Open-Reasoner-Zero's files, gets the column ``conversations``. A file that is one
object may hold its rows in a list such as ``data``, or by column as pandas writes them.
"""

import itertools
import json
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from pz_envs._records.record import MAX_DEPTH, MAX_DOCUMENT_BYTES, Record, RowError, excerpt
from pz_envs._records.text import check_characters, open_text, read_lines
from pz_envs.errors import DataError

_TOO_DEEP = f"lists and objects are nested more than {MAX_DEPTH} deep"
_ROW_LISTS = ("data", "rows", "records", "items", "examples", "instances", "questions", "train")
_GAP = re.compile(r"(?:[\s\ufeff]+|```\w*|//.*)*")  # also Markdown's fences, and comments
_LAST_COMMA = re.compile(r",\s*+\]\s*+\Z")
_ESCAPED_SURROGATE = re.compile(r"\\u[dD][89a-fA-F]")


def make_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Return the members of a JSON object; raises RowError if a key is repeated."""
    members = dict(pairs)
    if len(members) < len(pairs):
        ((key, _),) = Counter(key for key, _ in pairs).most_common(1)
        raise RowError(f"the key {excerpt(key)} is there twice")
    return members


_DECODER = json.JSONDecoder(object_pairs_hook=make_object, strict=False)


def parse_json(text: str) -> Any:
    """Return the value of a JSON text.

    Raises:
        RowError: it is not JSON, repeats a key, is nested too deep or has broken characters.
    """
    try:
        value = _DECODER.decode(text)
    except (ValueError, RecursionError) as error:
        check_characters(text)
        raise RowError(_explain(error)) from None
    check_characters(text)
    if text.count("[") + text.count("{") > MAX_DEPTH or _ESCAPED_SURROGATE.search(text):
        _check_value(value)
    return value


def _explain(error: Exception) -> str:
    if isinstance(error, json.JSONDecodeError):
        return f"not JSON ({error.msg.removesuffix(' at')} at column {error.colno})"
    if isinstance(error, RecursionError):
        return _TOO_DEEP
    return str(error) if isinstance(error, RowError) else "a number has too many digits"


def _check_value(value: Any) -> None:
    """Check the depth and the characters of a value."""
    level = [value]
    for _ in range(MAX_DEPTH + 1):
        inner: list[Any] = []
        for item in level:
            if isinstance(item, str):
                check_characters(item)
            elif isinstance(item, dict):
                inner += [*item, *item.values()]
            elif isinstance(item, list):
                inner += item
        if not inner:
            return
        level = inner
    raise RowError(_TOO_DEEP)


def scan_json(path: Path, head: str) -> Iterator[Record]:
    """Yield the rows of a JSON file whose text begins with ``head``.

    Raises:
        DataError: the file is too large, or it is one document and that is broken.
    """
    records = _scan_document(path) if _is_document(path, head) else _scan_lines(path)
    first = list(itertools.islice(records, 2))
    if len(first) == 1 and (rows := _find_inner_rows(first[0].row)) is not None:
        yield from (_make_record(str(path), number, row) for number, row in enumerate(rows, 1))
    else:
        yield from itertools.chain(first, records)


def _is_document(path: Path, head: str) -> bool:
    """Return whether values may span lines, so that the file cannot be read line by line."""
    line = head[_skip_gap(head) :].partition("\n")[0].strip()
    if line.startswith("[") or line == "{":
        return True
    return path.suffix.lower() == ".json" and line.endswith((",", "[", "{"))


def _skip_gap(text: str, position: int = 0) -> int:
    return next(_GAP.finditer(text, position)).end()


def _scan_lines(path: Path) -> Iterator[Record]:
    file = str(path)
    for number, line in enumerate(read_lines(path), start=1):
        if text := line[_skip_gap(line) :].rstrip():
            try:
                yield _make_record(file, number, parse_json(text))
            except RowError as error:
                yield Record(file, number, {}, str(error))


def _scan_document(path: Path) -> Iterator[Record]:
    text, file = _read_document(path), str(path)
    try:
        for number, row in enumerate(_split_document(text), start=1):
            try:
                _check_value(row)
                yield _make_record(file, number, row)
            except RowError as error:
                yield Record(file, number, {}, str(error))
    except (ValueError, RecursionError) as error:
        line = error.lineno if isinstance(error, json.JSONDecodeError) else None
        place = path if line is None else f"{path}:{line}"
        raise DataError(f"{place}: {_explain(error)}") from None


def _read_document(path: Path) -> str:
    with open_text(path) as file:
        text = file.read(MAX_DOCUMENT_BYTES + 1)
    if len(text) > MAX_DOCUMENT_BYTES:
        raise DataError(
            f"{path} is one JSON document of more than {MAX_DOCUMENT_BYTES >> 20} MiB. Save it as "
            "JSON Lines, with one row on each line"
        )
    return text


def _split_document(text: str) -> Iterator[Any]:
    """Yield the items of each array, and every other value. A list of messages is one row."""
    text, position = _LAST_COMMA.sub("]", text), 0
    while (position := _skip_gap(text, position)) < len(text):
        value, position = _DECODER.raw_decode(text, position)
        is_rows = isinstance(value, list) and not (value and _is_message(value[0]))
        yield from value if is_rows else [value]


def _is_message(value: Any) -> bool:
    if not isinstance(value, dict):
        return False
    return value.keys() >= {"role", "content"} or value.keys() >= {"from", "value"}


def _make_record(file: str, number: int, value: Any) -> Record:
    if isinstance(value, dict):
        return Record(file, number, value)
    if isinstance(value, list) and value and _is_message(value[0]):
        return Record(file, number, {"conversations": value})
    return Record(file, number, {}, f"an object is needed; got {excerpt(value)}")


def _find_inner_rows(whole: dict[str, Any]) -> list[Any] | None:
    """Return the rows inside a file's only object, or None if that object is itself the row."""
    lists = [whole[key] for key in _ROW_LISTS if isinstance(whole.get(key), list)]
    if len(lists) == 1 and lists[0] and isinstance(lists[0][0], dict):
        return list(lists[0])
    columns = list(whole.values())
    if columns and all(isinstance(c, dict) and c and "".join(c).isdecimal() for c in columns):
        return [{name: whole[name].get(index) for name in whole} for index in columns[0]]
    return None
