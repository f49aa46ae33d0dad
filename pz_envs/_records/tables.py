"""Rows of tables: CSV and TSV, Excel workbooks, Parquet and Arrow.

In CSV and Excel files the header is the row near the top that names the most columns which the
caller knows. Titles above it, empty rows and repeated headers are passed over. The separator of a
text file is the one that gives that header. Cells of a text file stay text: ``007`` is not 7.
"""

import contextlib
import csv
import datetime
import io
import itertools
import re
import warnings
import zipfile
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, BinaryIO

from pz_envs._records.columns import OPTION_COLUMN, QUESTION_COLUMNS, WRONG_COLUMN, normalize_name
from pz_envs._records.record import (
    MAX_DOCUMENT_BYTES,
    MAX_FILE_BYTES,
    MAX_ROW_CHARACTERS,
    MAX_ROWS,
    Record,
    RowError,
    excerpt,
)
from pz_envs._records.text import check_characters, read_lines
from pz_envs.errors import DataError, require

HEADER_ROWS = 50
"""The header must be among this many rows at the top of a table."""

_BATCH_ROWS = 256
_EXTRA = "pz-envs[data]"
_MESSAGE_COLUMNS = ("messages", "conversations", "conversation", "prompt", "completion", "tools")
_SEPARATORS = ",\t;|"
_NO_VALUE = frozenset(
    ("nan", "NaN", "#N/A", "#DIV/0!", "#VALUE!", "#REF!", "#NUM!", "#NULL!", "#ERROR!")
)
_TEXT_FORMULA = re.compile(r'="([^"]*)"')
_COMMA_NUMBER = re.compile(r"[-+]?[0-9]+(?P<groups>(?:[.'\s][0-9]{3})*),[0-9]+")
_TOTAL = re.compile(r"(?:grand |sub ?)?(?:totals?|sum):?", re.IGNORECASE)
_AMOUNT = re.compile(r"[-+]?[0-9][0-9.,\s]*")
_CONTROL_ESCAPE = re.compile(r"_x00([01][0-9A-F])_")

Cells = Sequence[Any]


class DoubtfulCell(str):
    """A cell that a spreadsheet may have changed, or that can be read in two ways.

    It is plain text in most columns. As an answer it is refused, and ``doubt`` says why.
    """

    doubt: str


def _doubt(text: str, reason: str) -> DoubtfulCell:
    cell = DoubtfulCell(text)
    cell.doubt = reason
    return cell


def scan_csv(path: Path, head: str, known: Collection[str]) -> Iterator[Record]:
    """Yield the rows of a text table whose text begins with ``head``, numbered by first line.

    Raises:
        DataError: a quote is never closed, or a column name is there twice.
    """
    if csv.field_size_limit() < MAX_ROW_CHARACTERS:
        csv.field_size_limit(MAX_ROW_CHARACTERS)
    tops = {
        separator: list(itertools.islice(_make_reader(io.StringIO(head), separator), HEADER_ROWS))
        for separator in _SEPARATORS
    }
    for separator, top in tops.items():
        if names := _name_bare_options(top, known):
            rows = itertools.chain([(0, names)], _read_csv(path, separator))
            return _name_cells(str(path), rows, known)
    # On a tie the first wins: a table with one column is split as its suffix says.
    order = sorted(tops, key=lambda separator: (separator == "\t") != (".tsv" in path.name.lower()))
    separator = max(order, key=lambda separator: _find_header(tops[separator], known)[0])
    start = _find_header(tops[separator], known)[1]
    return _name_cells(str(path), itertools.islice(_read_csv(path, separator), start, None), known)


def _name_bare_options(top: Sequence[Cells], known: Collection[str]) -> list[str]:
    """Return the missing header of rows with a question, options and the right letter (MMLU)."""
    rows = [row for row in top[: max(len(top) - 1, 1)] if row]  # the last may be cut
    if not rows or "question" not in known or normalize_name(rows[0][0]) in known:
        return []
    fits = all(len(row) == 6 and row[-1].strip() in tuple("ABCD") for row in rows[:5])
    return ["question", *"ABCD", "answer"] if fits else []


def _make_reader(lines: Iterable[str], separator: str, *, strict: bool = False) -> Any:
    return csv.reader(lines, delimiter=separator, skipinitialspace=True, strict=strict)


def _read_csv(path: Path, separator: str) -> Iterator[tuple[int, Cells]]:
    # Strict, because a stray quote would otherwise swallow the rows after it.
    reader = _make_reader(read_lines(path), separator, strict=True)
    line = 1
    try:
        for cells in reader:
            yield line, [_read_text_cell(cell, separator) for cell in cells]
            line = reader.line_num + 1
    except csv.Error as error:
        raise DataError(
            f"{path}:{line}: a cell in quotes does not end where it should ({error}). Put the "
            'whole cell in quotes, and write a quote inside it as ""'
        ) from None


def _read_text_cell(cell: str, separator: str) -> str | None:
    text = cell if "\n" in cell else cell.strip()
    if not text:
        return None
    if formula := _TEXT_FORMULA.fullmatch(text):
        return formula[1]
    if text in ("NA", "N/A", "n/a", "NULL", "null", "\\N"):
        return _doubt(text, "tables write a missing value so. If it is the answer, use a JSON file")
    if (number := _COMMA_NUMBER.fullmatch(text)) and (separator == ";" or number["groups"]):
        return _doubt(
            text,
            "its comma may be a decimal comma. Write a decimal with a point, a whole number "
            "without separators, and a list with a space after the comma",
        )
    return text


def scan_workbook(path: Path, known: Collection[str]) -> Iterator[Record]:
    """Yield the rows of the one visible sheet that has known columns.

    Raises:
        ConfigError: openpyxl is not installed.
        DataError: it is no workbook, it is too large, or several sheets hold rows.
    """
    openpyxl = require("openpyxl", _EXTRA)
    try:
        with zipfile.ZipFile(path) as archive:
            size = sum(member.file_size for member in archive.infolist())
        if size > MAX_DOCUMENT_BYTES:
            raise DataError(
                f"{path} unpacks to more than {MAX_DOCUMENT_BYTES >> 20} MiB. Save it as CSV"
            )
        with path.open("rb") as file, warnings.catch_warnings():
            warnings.simplefilter("ignore")  # about styles and extensions, which are not read
            book = openpyxl.load_workbook(file, read_only=True, data_only=True)
            rows = _read_best_sheet(path, book, known)
        _check_size(path, sum(len(c) for _, cells in rows for c in cells if isinstance(c, str)))
    except DataError, MemoryError:
        raise
    except Exception as error:  # openpyxl passes on whatever its zip and XML parsers raise
        raise DataError(
            f"{path} cannot be read, it is no Excel workbook, or an old or password-protected "
            f"Excel file ({error}). Save it as .xlsx or CSV"
        ) from error
    yield from _name_cells(str(path), rows, known)


def _read_best_sheet(path: Path, book: Any, known: Collection[str]) -> list[tuple[int, Cells]]:
    sheets = [sheet for sheet in book.worksheets if sheet.sheet_state == "visible"]
    headers = []
    for sheet in sheets:
        sheet.reset_dimensions()  # some programs write a wrong size
        headers.append(_find_header(list(itertools.islice(sheet.values, HEADER_ROWS)), known))
    (matches, _), start = best = max(headers, key=lambda header: header[0])
    rivals = [s.title for s, header in zip(sheets, headers, strict=True) if header[0][0] == matches]
    if matches and len(rivals) > 1:
        raise DataError(
            f"{path} has rows in several sheets ({', '.join(map(excerpt, rivals))}). Save the one "
            "to use as a file of its own"
        )
    rows = itertools.islice(enumerate(sheets[headers.index(best)].rows, start=1), start, None)
    return [(number, [_read_sheet_cell(cell) for cell in cells]) for number, cells in rows if cells]


def _read_sheet_cell(cell: Any) -> Any:
    value = cell.value
    if isinstance(value, datetime.date | datetime.time | datetime.timedelta):
        return _doubt(
            str(value).removesuffix(" 00:00:00"),
            "the spreadsheet holds it as a date or time, as happens to 1/2 and 3:4. Format the "
            "column as text and type the value again",
        )
    if isinstance(value, str):
        text = _CONTROL_ESCAPE.sub(lambda match: chr(int(match[1], 16)), value)
        return _read_text_cell(text.replace("\r\n", "\n"), "")
    if isinstance(value, int | float) and "%" in (cell.number_format or ""):
        return f"{value * 100:.13g}%"
    return float(f"{value:.15g}") if isinstance(value, float) else value  # the digits Excel shows


def _find_header(top: Sequence[Cells], known: Collection[str]) -> tuple[tuple[int, int], int]:
    """Return how well the best row fits as header (known names, then all names), and its index."""
    best, start = (0, 0), 0
    for index, cells in enumerate(top):
        names = {normalize_name(str(cell)) for cell in cells if cell is not None} - {""}
        fit = (sum(name in known for name in names), len(names))
        if fit[0] > best[0] or (not best[0] and fit > best):
            best, start = fit, index
        if fit[0] and fit[1] > 1:  # a later row with known words is data
            return fit, index
    return best, start


def _name_cells(
    file: str, rows: Iterable[tuple[int, Cells]], known: Collection[str]
) -> Iterator[Record]:
    """Yield the rows after the first, with the first row's cells as column names."""
    filled = (row for row in rows if not _is_filler(row[1]))
    number, header = next(filled, (0, ()))
    names = ["" if cell is None else str(cell).strip() for cell in header]
    _check_names(f"{file}:{number}", names)
    for row, following in itertools.pairwise(itertools.chain(filled, [None])):
        assert row is not None
        number, cells = row
        if cells == header:
            continue
        try:
            if following is None and _is_total(cells):
                raise RowError("the last row looks like a total, not like data. Delete it")
            yield Record(file, number, _make_row(names, cells, known))
        except RowError as error:
            yield Record(file, number, {}, str(error))


def _is_filler(cells: Cells) -> bool:
    """Return whether a row is empty, or is the fence around text copied from Markdown."""
    is_fence = len(cells) == 1 and re.fullmatch(r"```\w*", str(cells[0])) is not None
    return is_fence or all(cell is None or cell in _NO_VALUE for cell in cells)


def _is_total(cells: Cells) -> bool:
    label, *amounts = (str(cell) for cell in cells if cell is not None)
    return bool(_TOTAL.fullmatch(label) and amounts and all(map(_AMOUNT.fullmatch, amounts)))


def _check_names(place: str, names: Iterable[str]) -> None:
    seen: set[str] = set()
    for name in filter(None, names):
        try:
            check_characters(name)
        except RowError as error:
            raise DataError(f"{place}: {error}") from None
        if name in seen:
            raise DataError(f"{place}: two columns are called {excerpt(name)}; rename one")
        seen.add(name)


def _make_row(names: Sequence[str], cells: Cells, known: Collection[str]) -> dict[str, Any]:
    width = max((index + 1 for index, name in enumerate(names) if name), default=0)
    if any(cell is not None and cell not in _NO_VALUE for cell in cells[width:]):
        raise RowError(
            f"the row has more cells than the {width} columns of the header. Name every column, "
            "and put a cell that holds the separator in quotes"
        )
    for cell in cells:
        if isinstance(cell, str):
            check_characters(cell)
    row = {name: cell for name, cell in itertools.zip_longest(names, cells) if name}
    if marks := [name for name, cell in row.items() if cell in _NO_VALUE or cell == "#NAME?"]:
        row |= {name: None for name in marks if _is_missing(name, row, known)}
    return row


def _is_missing(name: str, row: Mapping[str, Any], known: Collection[str]) -> bool:
    """Return whether a cell such as `NaN` stands for no value.

    It is text in an option, and in an answer that names that option.
    """
    options = [key for key in row if _holds_option(normalize_name(key))]
    if name in options and len(options) > 1:
        return False
    if (plain := normalize_name(name)) not in known:
        return bool(row[name] != "#NAME?")
    is_answer = plain not in QUESTION_COLUMNS and any(row[key] == row[name] for key in options)
    return not is_answer


def _holds_option(name: str) -> bool:
    return bool(OPTION_COLUMN.fullmatch(name) or WRONG_COLUMN.fullmatch(name))


def scan_parquet(file: Path | BinaryIO) -> Iterator[Record]:
    """Yield the rows of a Parquet file.

    Raises:
        ConfigError: pyarrow is not installed.
        DataError: it is no Parquet file, or it is too large.
    """
    arrow, parquet = require("pyarrow", _EXTRA), require("pyarrow.parquet", _EXTRA)
    try:
        with parquet.ParquetFile(file) as table:
            if (count := table.metadata.num_rows) > MAX_ROWS:
                raise DataError(f"{file} has {count:,} rows; the limit is {MAX_ROWS:,}")
            _check_parquet_size(parquet, file, table.metadata)
            yield from _scan_batches(str(file), table.iter_batches(_BATCH_ROWS, use_threads=False))
    except (OSError, ValueError, OverflowError, arrow.ArrowException) as error:
        raise DataError(f"{file} cannot be read, it is no Parquet file: {error}") from error


def _check_parquet_size(parquet: Any, file: Path | BinaryIO, about: Any) -> None:
    """Refuse a file that is too large once its repeated texts, stored once, are written out."""
    groups = [about.row_group(number) for number in range(about.num_row_groups)]
    _check_size(file, sum(group.total_byte_size for group in groups))
    size = 0
    for number, group in enumerate(groups):
        columns = map(group.column, range(group.num_columns))
        shared = [column.path_in_schema for column in columns if column.has_dictionary_page]
        table = parquet.ParquetFile(file, metadata=about, read_dictionary=shared)
        for batch in table.iter_batches(row_groups=[number], columns=shared, use_threads=False):
            size += sum(map(_measure, batch.columns))
            _check_size(file, size)


def _measure(array: Any) -> int:
    """Return the bytes of an Arrow array with its dictionaries written out."""
    arrow, compute = require("pyarrow", _EXTRA), require("pyarrow.compute", _EXTRA)
    if isinstance(array, arrow.DictionaryArray):
        with contextlib.suppress(NotImplementedError):  # it holds numbers
            lengths = compute.binary_length(array.dictionary)
            return int(compute.sum(lengths.take(array.indices)).as_py() or 0)
    if isinstance(array, arrow.StructArray):
        return sum(map(_measure, array.flatten()))
    return _measure(array.values) if hasattr(array, "values") else int(array.nbytes)


def _check_size(file: Path | BinaryIO, size: int) -> None:
    if size > MAX_FILE_BYTES:
        raise DataError(
            f"{file} decodes to {size / 2**30:.1f} GiB or more; the limit is "
            f"{MAX_FILE_BYTES >> 30} GiB"
        )


def scan_arrow(path: Path) -> Iterator[Record]:
    """Yield the rows of an Arrow file, as ``save_to_disk`` of ``datasets`` writes it.

    Raises:
        ConfigError: pyarrow is not installed.
        DataError: it is no Arrow file.
    """
    arrow = require("pyarrow", _EXTRA)
    try:
        with arrow.memory_map(str(path)) as file:
            is_stream = file.read(6) != b"ARROW1"
            file.seek(0)
            table = (arrow.ipc.open_stream if is_stream else arrow.ipc.open_file)(file).read_all()
            table.validate(full=True)
            _check_size(path, sum(_measure(part) for column in table for part in column.chunks))
            yield from _scan_batches(str(path), table.to_batches(_BATCH_ROWS))
    except (OSError, ValueError, OverflowError, arrow.ArrowException) as error:
        raise DataError(f"{path} cannot be read, it is no Arrow file: {error}") from error


def _scan_batches(file: str, batches: Iterable[Any]) -> Iterator[Record]:
    rows = itertools.chain.from_iterable(batch.to_pylist() for batch in batches)
    return (Record(file, number, drop_filler(row)) for number, row in enumerate(rows, start=1))


def drop_filler(row: dict[str, Any]) -> dict[str, Any]:
    """Remove the nulls that Arrow adds to messages and tools, so that all have the same fields."""
    return {
        name: _drop_nulls(value) if name.lower() in _MESSAGE_COLUMNS else value
        for name, value in row.items()
    }


def _drop_nulls(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _drop_nulls(item) for key, item in value.items() if item is not None}
    return [_drop_nulls(item) for item in value] if isinstance(value, list) else value
