"""Reads one data set whole, checks every row, and divides it into training and held-out rows.

Time and memory grow linearly with the rows. Each row is kept as compact bytes and is read again
when it is drawn, which takes about a quarter of the memory that Python's objects would.
"""

import functools
import os
import pickle
import re
from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from pz_agents.data import layouts
from pz_agents.data.settings import DataSource
from pz_envs._caching import locked_cache
from pz_envs._records.answers import are_padded_numbers
from pz_envs._records.columns import Columns, list_names, normalize_name
from pz_envs._records.record import Record, RowError
from pz_envs._records.sharing import read_once
from pz_envs._records.sources import CONTAINERS, Source, Split, find_source, suggest_file
from pz_envs._records.splits import Selection, question_key, select_split
from pz_envs.errors import DataError
from pz_envs.mathqa._answers import PADDED_NOTE
from pz_envs.mathqa.questions import KNOWN_COLUMNS
from pz_envs.mathqa.task_parts import UnreadParts

Purpose = Literal["imitate", "grade", "ask", "any"]
"""What rows must hold: a reply to learn; a question with its answer; a question; any of these."""

MAX_REPORTED_ERRORS = 1000
"""Reading stops after this many bad rows beyond those that ``skip`` allows."""

_SHOWN = 3
_DETAIL = re.compile(r"'[^']*'|[0-9]+")


class _UnreadableRowsError(DataError):
    """More rows cannot be read than ``skip`` allows; ``kinds`` are the types of their errors."""

    def __init__(self, message: str, kinds: Collection[type[RowError]] = ()) -> None:
        super().__init__(message)
        self.kinds = kinds


def has_rows_with(error: DataError, kind: type[RowError]) -> bool:
    """Return whether reading a data set has failed at rows with an error of this kind."""
    return isinstance(error, _UnreadableRowsError) and kind in error.kinds


class Entry(NamedTuple):
    """A usable row: its file's name, its line or row number there, and its packed columns.

    ``joins``: see ``Columns``. ``is_number``: the leading zeros of its answer may be left out.
    """

    file: str
    number: int
    packed: bytes
    joins: bool = True
    is_number: bool = False

    @property
    def name(self) -> str:
        """The row's task id, e.g. ``chats.jsonl:7``."""
        return f"{self.file}:{self.number}"

    def unpack(self) -> dict[str, Any]:
        """Return the row with all its columns."""
        row: dict[str, Any] = pickle.loads(self.packed)  # packed by this process
        return row

    def columns(self) -> Columns:
        """Return the row, to be read as its table was."""
        return Columns(self.unpack(), joins=self.joins)


@dataclass
class Tally:
    """Counts rows by what happened to them, and keeps the first few of each kind as examples."""

    counts: Counter[str] = field(default_factory=Counter)
    examples: dict[str, list[str]] = field(default_factory=dict)

    def add(self, kind: str, example: str) -> None:
        """Count one row."""
        self.counts[kind] += 1
        if self.counts[kind] <= _SHOWN:
            self.examples.setdefault(kind, []).append(example)

    def lines(self) -> list[str]:
        """Return one line for each kind, e.g. ``2 rows skipped, a reply is empty: a:3; a:9``."""
        return [
            f"{count_rows(count)} {kind}: {'; '.join(self.examples[kind])}"
            + ("; ..." if count > _SHOWN else "")
            for kind, count in self.counts.items()
        ]


@dataclass(eq=False)
class Table:
    """The usable rows of a data set, and what was found while reading them.

    parts: the value of each row's column `split`.
    keys: the hash of each row's question, which decides its split.
    layouts: how many rows have each layout.
    skipped: the rows that are not used, by reason.
    changed: the rows that are used in a way that the user may not expect, by reason.
    unused: the columns that only a reward function sees.
    """

    entries: list[Entry] = field(default_factory=list)
    keys: list[int] = field(default_factory=list)
    parts: list[str] = field(default_factory=list)
    layouts: Counter[str] = field(default_factory=Counter)
    skipped: Tally = field(default_factory=Tally)
    changed: Tally = field(default_factory=Tally)
    unused: dict[str, None] = field(default_factory=dict)

    def describe(self) -> str:
        """Return the layouts that were found, and the columns that are not read."""
        several = len(self.layouts) > 1
        names = (f"{name} ({n:,})" if several else name for name, n in self.layouts.items())
        unused = f"; columns not shown to the model: {list_names(self.unused)}"
        return f"layout {', '.join(names)}{unused if self.unused else ''}"


def count_rows(count: int) -> str:
    """Return ``1 row`` or ``1,200 rows``."""
    return f"{count:,} row{'' if count == 1 else 's'}"


def select_rows(
    source: DataSource, split: Split, purpose: Purpose = "any"
) -> tuple[Table, Selection[Entry]]:
    """Return a data set's table and the rows of one split.

    A file is divided only with ``split: both``. Data that come with their own splits
    give the requested one in any case.

    Raises:
        ConfigError: the file's format needs a package that is not installed.
        DataError: there is no such data set, it has no rows, or more rows than ``skip`` allows
            cannot be read. The message names file, row and cause.
    """
    files = find_source(source.path, split, strict=source.strict_splits)
    if files is None:
        raise DataError(f"no data set {source.path}.{suggest_file(source.path)} Give {CONTAINERS}")
    table = _read_table(files, source.model_copy(update={"split": "both", "weight": 1}), purpose)
    if files.is_published_split:
        return table, Selection(tuple(table.entries), 0)
    return table, _select(table, split, source.split == "both")


@locked_cache(16)
def _select(table: Table, split: Split, divides: bool) -> Selection[Entry]:
    keys = table.keys if divides else [0] * len(table.keys)  # equal questions stay together
    return select_split(table.entries, keys, split, parts=table.parts)


@read_once
def _read_table(files: Source, source: DataSource, purpose: Purpose) -> Table:
    table, errors = Table(), []
    kinds: set[type[RowError]] = set()
    golds: set[str] = set()
    readings: set[tuple[str, bool]] = set()
    names = (source.input, *source.input.split("+"), source.output)
    named = {normalize_name(name) for name in names if name}
    shorten = functools.cache(os.path.basename)
    unread = UnreadParts()
    checks_parts = purpose in ("grade", "ask") and source.input == "prompt" and source.join_columns
    for record in files.scan(KNOWN_COLUMNS | named):
        name = f"{shorten(record.file)}:{record.number}"
        try:
            columns = Columns(record.row, joins=source.join_columns, readings=readings)
            question = _check_row(table, record, columns, name, source, purpose)
        except layouts.UnwantedRowError as error:
            table.skipped.add(f"skipped, because {error}", name)
        except RowError as error:
            errors.append((record.place, str(error)))
            kinds.add(type(error))
            table.skipped.add("skipped as unreadable", f"{name}: {error}")
            if len(errors) >= source.skip + MAX_REPORTED_ERRORS:
                break
        else:
            packed = pickle.dumps(record.row)
            entry = Entry(shorten(record.file), record.number, packed, source.join_columns)
            table.entries.append(entry)
            answers = question.answers if question else ()
            if question and checks_parts:
                unread.add(name, columns, question.system + question.text, answers)
            golds.update(answer[:4] for answer in answers or ("",))  # numbers have up to 3 digits
    if len(errors) > source.skip:
        text = _describe_errors(errors, source.skip, has_good_rows=bool(table.entries))
        raise _UnreadableRowsError(text, kinds)
    if not table.entries:
        raise DataError(". ".join((f"{source.path} has no rows to use", *table.skipped.lines())))
    asked = next(iter(table.layouts)).partition("/")[0]
    unread.check(f"To show it, set input={asked}+{{}}. To ask without it, set join_columns=false")
    if are_padded_numbers(golds):
        table.entries = [entry._replace(is_number=True) for entry in table.entries]
        del table.changed.counts[PADDED_NOTE]
    return table


def read_row(
    columns: Columns, source: DataSource, purpose: Purpose
) -> layouts.Chat | layouts.Question:
    """Return a row as a chat or as a question, as ``purpose`` needs it; raises RowError."""
    if purpose == "imitate" or (purpose == "any" and layouts.holds_chat(columns, source)):
        return layouts.read_chat(columns, source)
    return layouts.read_question(
        columns, source, needs_answer=purpose == "grade", uses_answer=purpose != "ask"
    )


def _check_row(
    table: Table, record: Record, columns: Columns, name: str, source: DataSource, purpose: Purpose
) -> layouts.Question | None:
    """Read a row, add what was found to the table, and return it if it is a question.

    Raises:
        RowError: it cannot be read.
    """
    if record.problem is not None:
        raise RowError(record.problem)
    example = read_row(columns, source, purpose)
    if isinstance(example, layouts.Question) and example.has_history:
        table.changed.add("with earlier turns, which are shown as part of the question", name)
    for note in dict.fromkeys(columns.notes):
        table.changed.add(note, name)
    table.keys.append(question_key(example.messages, columns.for_split))
    table.parts.append(record.part if source.strict_splits else "")
    table.layouts[example.layout] += 1
    if len(columns.used) < len(record.row) and len(table.unused) < 100:
        filled = (key for key, value in record.row.items() if value is not None)
        table.unused.update({key: None for key in filled if key not in columns.used})
    return example if isinstance(example, layouts.Question) else None


def _describe_errors(errors: list[tuple[str, str]], skip: int, *, has_good_rows: bool) -> str:
    """Return the first place of each of the first few causes, and how to go on."""
    first_of_kind: dict[str, str] = {}
    for place, cause in errors:
        first_of_kind.setdefault(_DETAIL.sub("", cause), f"{place}: {cause}")
    text = "; ".join(list(first_of_kind.values())[:_SHOWN]).rstrip(".")
    if not has_good_rows:
        return text
    if len(errors) >= skip + MAX_REPORTED_ERRORS:
        return f"{text}. At least {count_rows(len(errors))} cannot be read"
    return (
        f"{text}. {count_rows(len(errors))} cannot be read. Correct the file, or allow that with "
        f"the data set's setting skip={len(errors)}"
    )
