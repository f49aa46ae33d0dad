"""Finds a row's columns by name, whatever their letter case and spacing."""

import functools
import math
import re
from collections.abc import Iterable, Mapping
from decimal import Decimal
from typing import Any

from pz_envs._records.json_text import parse_json
from pz_envs._records.record import RowError, excerpt
from pz_envs.errors import did_you_mean

QUESTION_COLUMNS = ("prompt", "problem", "question", "query", "instruction", "input")
"""Where a row may have its question, in order."""

OPTION_COLUMN = re.compile(
    r"(?:(?:option|choice|ending)_?|op|sol|answer_?(?=[a-j]))([a-j0-9])|([a-j])"
)
"""The name of a column with one option. Either group is its label."""

WRONG_COLUMN = re.compile(r"(?:(?:incorrect|wrong)_?(?:answer|option|choice)?|distractor)s?_?\d*")
"""The name of a column with wrong answers."""


def normalize_name(name: str) -> str:
    """Return a name in lower case with underscores: ``Final Answer`` is ``final_answer``."""
    return "_".join(name.casefold().replace("-", " ").replace("\ufeff", "").split())


@functools.lru_cache(maxsize=256)
def _index_names(names: tuple[str, ...]) -> Mapping[str, list[str]]:
    index: dict[str, list[str]] = {}
    for name in names:
        index.setdefault(normalize_name(name), []).append(name)
    return index


class Columns:
    """A row whose columns are found by normalised name.

    joins: a question is shown with the row's passage and options.
    readings: how the answers of the file's rows have named their options; see ``Options``.
    for_split: for a question with options, the text whose hash decides the row's split.
    used: the columns that were read.
    notes: what the user should know about how the row was read; each continues "3 rows ...".
    """

    __slots__ = ("_index", "for_split", "joins", "notes", "readings", "row", "used")

    def __init__(
        self,
        row: Mapping[str, Any],
        *,
        joins: bool = True,
        readings: set[tuple[str, bool]] | None = None,
    ) -> None:
        self.row = row
        self.joins = joins
        self.readings = set() if readings is None else readings
        self.for_split: dict[str, str] = {}
        self.used: set[str] = set()
        self.notes: list[str] = []
        self._index = _index_names(tuple(row))

    def __contains__(self, name: str) -> bool:
        return name in self.row or name in self._index

    def get(self, name: str) -> Any:
        """Return a column's value, or None. A dot in the name leads into a nested record.

        Raises:
            RowError: two columns differ only in letter case, and neither has exactly this name.
        """
        if name in self.row:
            key = name
        elif keys := self._index.get(name):
            if len(keys) > 1:
                raise RowError(f"the columns {keys[0]!r} and {keys[1]!r} both mean `{name}`")
            key = keys[0]
        else:
            outer, dot, inner = name.partition(".")
            return self._get_inner(outer, inner) if dot and outer in self else None
        self.used.add(key)
        return self.row[key]

    def _get_inner(self, outer: str, inner: str) -> Any:
        value = self.get(outer)
        if isinstance(value, str) and value.startswith("{"):
            value = parse_json(value)
        return Columns(value).get(inner) if isinstance(value, dict) else None

    def first(self, names: Iterable[str]) -> tuple[str, Any]:
        """Return name and value of the first of these columns that is filled, else ("", None)."""
        for name in names:
            if name in self._index or "." in name or name in self.row:
                value = self.get(name)
                if not is_empty(value):
                    return name, value
        return "", None

    def resolve(self, name: str, setting: str) -> str:
        """Return the name under which to ``get`` a column that the user named in ``setting``.

        Raises:
            RowError: there is no such column.
        """
        for spelling in (name, normalize_name(name)):
            if spelling in self or spelling.partition(".")[0] in self:
                return spelling
        raise RowError(
            f"no column `{name}` (its `{setting}`).{did_you_mean(name, self.row)} {self.present()}"
        )

    def present(self) -> str:
        """Return the row's column names, for an error message."""
        return f"Present: {list_names(self.row)}"


def list_names(names: Iterable[str]) -> str:
    """Return the first twenty names, safe to print."""
    shown = [name if name.isidentifier() and len(name) < 60 else excerpt(name) for name in names]
    return ", ".join(shown[:20]) + (", ..." if len(shown) > 20 else "")


def is_empty(value: Any) -> bool:
    """Return whether a value is None, NaN, blank text or an empty list. 0 and False are values."""
    if isinstance(value, str):
        return not value or value.isspace()
    return value is None or value != value or (isinstance(value, list | dict) and not value)


def empty_column(name: str) -> RowError:
    """Return the error for a column without a value."""
    return RowError(f"column `{name}` is empty, or holds NaN or an error such as #N/A")


def read_text(value: Any, column: str) -> str:
    """Return a column's text. A number is written out: 12.0 is ``12``, and 1e-7 is ``0.0000001``.

    Raises:
        RowError: the column is empty, or holds neither text nor a finite number.
    """
    if is_empty(value):
        raise empty_column(column)
    if isinstance(value, str | int):
        return str(value)
    if not isinstance(value, float | Decimal) or not math.isfinite(value):
        raise RowError(f"column `{column}` must hold text; got {excerpt(value)}")
    return f"{Decimal(str(value)).normalize():f}"
