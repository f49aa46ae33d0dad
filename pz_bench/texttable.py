"""Tables as text: their cells, how numbers are written, and how a table fits a terminal.

Every form of a table shows the same cells, so no two can disagree. Shares are in percent with one
decimal; CSV and JSON hold the plain numbers instead.
"""

import re
import textwrap
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

from rich import box
from rich.console import Console, ConsoleOptions, RenderableType, RenderResult
from rich.measure import Measurement
from rich.table import Table as RichTable
from rich.text import Text

from pz_envs._terminal import printable

ABSENT = "–"
TEXT_WIDTH = 18
"""Characters that the column of names keeps on the narrowest terminal."""

_INTERVAL = re.compile(r" \[[-+−\d.]+, [-+−\d.]+\]")
_HEAD_WIDTH = 10
_AMPLE = 100_000
_STYLES = {
    "label": "bold",
    "value": "",
    "unranked": "yellow",
    "missing": "dim",
    "text": "",
    "reference": "dim",
}

Kind = Literal["label", "value", "unranked", "missing", "text", "reference"]


class Bar(NamedTuple):
    """A score and the ends of its interval, as shares of the most that there is."""

    value: float
    low: float | None = None
    high: float | None = None


@dataclass(frozen=True, slots=True)
class Cell:
    """One cell: what is shown, what it sorts by, what a pointer over it explains.

    ``note`` is a few words below the text. ``link`` is where a click on it leads in a web page.
    """

    text: str
    sort: float | str | None = None
    title: str = ""
    kind: Kind = "text"
    strong: bool = False
    note: str = ""
    link: str = ""
    bar: Bar | None = None


@dataclass(frozen=True, slots=True)
class Header:
    """A column's head; ``link`` is the name of its definition, and ``note`` has its unit."""

    text: str
    title: str = ""
    link: str = ""
    note: str = ""


@dataclass(frozen=True, slots=True)
class Table:
    """Heads and lines of equal length."""

    headers: tuple[Header, ...]
    rows: tuple[tuple[Cell, ...], ...]

    def is_numeric(self, column: int) -> bool:
        """Return whether a column holds numbers, which stand at its right."""
        return any(row[column].kind in ("value", "unranked") for row in self.rows)

    def select(self, columns: Sequence[int]) -> Table:
        """Return the table with these columns only."""
        heads = tuple(self.headers[column] for column in columns)
        return Table(heads, tuple(tuple(row[column] for column in columns) for row in self.rows))


def label(text: str) -> Cell:
    """Return the cell that names its line."""
    return Cell(text, text, kind="label")


def number(text: str, value: float | None) -> Cell:
    """Return the cell of a number, written as ``text``."""
    return Cell(text, value, kind="value")


def share(value: float | None, title: str = "") -> Cell:
    """Return the cell of a share in percent; ``title`` explains a missing one."""
    return Cell(ABSENT, None, title, "missing") if value is None else number(percent(value), value)


def percent(value: float) -> str:
    """Return a share of one as percent with one decimal, never ``-0.0``."""
    return f"{round(100 * value, 1) + 0.0:.1f}"


def signed(difference: float) -> str:
    """Return a difference of shares in points with its sign."""
    points = round(100 * difference, 1) + 0.0
    return "0.0" if points == 0 else f"{points:+.1f}".replace("-", "−")


def span(low: float | None, high: float | None) -> str:
    """Return the interval of a difference in points, the dash where there is none."""
    if low is None or high is None:
        return ABSENT
    return f"[{signed(low)}, {signed(high)}]"


def p_value(p: float) -> str:
    """Return p to three decimals, or the bound it is below."""
    return "< 0.001" if p < 0.001 else f"{p:.3f}"


def mean_text(mean: float, low: float | None, high: float | None) -> str:
    """Return ``95.5 [78, 99]``: percent, and the interval where there is one."""
    if low is None or high is None or low == high:
        return percent(mean)
    return f"{percent(mean)} {interval_text(100 * mean, 100 * low, 100 * high)}"


def interval_text(mean: float, low: float, high: float) -> str:
    """Return ``[78, 99]``; with a decimal if it is narrow, or whole numbers would miss the mean."""
    is_whole = high - low >= 2 and round(low) <= round(mean, 1) <= round(high)
    decimals = 0 if is_whole else 1
    ends = (f"{round(end, decimals) + 0.0:.{decimals}f}" for end in (low, high))
    return f"[{', '.join(ends)}]".replace("-", "−")


def split_interval(cell: Cell) -> tuple[str, str, str]:
    """Return a cell's text before its interval, the interval, and the rest; names have none."""
    match = _INTERVAL.search(cell.text) if cell.kind in ("value", "unranked") else None
    if match is None:
        return cell.text, "", ""
    return cell.text[: match.start()], match[0].strip(), cell.text[match.end() :]


def amount(value: float | None, decimals: int = 1) -> str:
    """Return a count or mean: whole numbers whole, thousands apart by thin spaces."""
    if value is None:
        return ABSENT
    text = f"{value:,.{decimals}f}" if value < 1000 else f"{value:,.0f}"
    text = text.rstrip("0").rstrip(".") if "." in text else text
    return text.replace(",", "\u202f")


def split_sentences(text: str) -> list[str]:
    """Return the sentences of a line; each but the first begins with a capital."""
    return re.split(r"(?<=\.) (?=[A-Z])", text)


def count(number: int, noun: str) -> str:
    """Return "1 seed" or "2 seeds"."""
    return f"{number} {noun}{'' if number == 1 else 's'}"


def number_range(numbers: Sequence[int]) -> str:
    """Return "3" or "3 to 5": the lowest and the highest of the numbers."""
    low, high = min(numbers), max(numbers)
    return amount(low) if low == high else f"{amount(low)} to {amount(high)}"


def interval_title(low: float | None, high: float | None) -> str:
    """Return the interval in words."""
    if low is None or high is None:
        return "One episode, or one training seed in a single game: no interval"
    if low == high:
        return "Every episode had the same result"
    return f"95 % interval {percent(low)} to {percent(high)}"


Build = Callable[[Sequence[int], int], RenderableType]
"""Makes the table of these columns, its text column at most so many characters wide."""


@dataclass(frozen=True, slots=True)
class Fitted:
    """A table as wide as the console lets it be: on a narrow one some columns are left out.

    ``names`` are all columns, in order; ``drop`` those that may go, least important first. They are
    named under the table. The column of names is broken into lines before that.
    """

    names: tuple[str, ...]
    drop: tuple[int, ...]
    build: Build

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        """Yield the table, and a line naming the columns that did not fit."""
        kept = list(range(len(self.names)))
        hidden: list[int] = []
        while (room := options.max_width - self._needs(console, kept, TEXT_WIDTH)) < 0:
            if len(hidden) == len(self.drop):
                break
            hidden.append(self.drop[len(hidden)])
            kept.remove(hidden[-1])
        yield self.build(kept, TEXT_WIDTH + max(room, 0))
        if hidden:
            names = ", ".join(self.names[column] for column in sorted(hidden))
            yield Text(f"Hidden in {options.max_width} columns: {names}", style="yellow")

    def fits(self, console: Console, width: int) -> bool:
        """Return whether no column would be left out."""
        return self._needs(console, range(len(self.names)), TEXT_WIDTH) <= width

    def _needs(self, console: Console, kept: Sequence[int], text: int) -> int:
        ample = console.options.update(width=_AMPLE, max_width=_AMPLE)
        return Measurement.get(console, ample, self.build(kept, text)).maximum


def fit_table(title: str, table: Table, always: int) -> Fitted:
    """Return the table for a terminal; the first ``always`` columns are never left out."""
    names = tuple(printable(header.text) for header in table.headers)
    labels = (n for n in range(len(names)) if all(row[n].kind == "label" for row in table.rows))
    text = next(labels, 0)

    texts = [
        [printable("\n".join(filter(None, (cell.text, cell.note)))) for cell in row]
        for row in table.rows
    ]
    heads = [
        names[column] if column == text else _wrap(head, [row[column] for row in texts])
        for column, head in enumerate(table.headers)
    ]

    def build(kept: Sequence[int], width: int) -> RichTable:
        shown = RichTable(
            title=Text(printable(title)) if title else None,
            box=box.SIMPLE_HEAD,
            title_justify="left",
            padding=(0, 0, 0, 1),
            pad_edge=False,
            show_edge=False,
        )
        for column in kept:
            shown.add_column(
                Text(heads[column]),
                justify="right" if table.is_numeric(column) else "left",
                no_wrap=column != text,
                overflow="fold",
                max_width=width if column == text else None,
            )
        for row, words in zip(table.rows, texts, strict=True):
            styles = ["bold green" if cell.strong else _STYLES[cell.kind] for cell in row]
            shown.add_row(*(Text(words[column], style=styles[column]) for column in kept))
        return shown

    return Fitted(names, tuple(range(len(names) - 1, always - 1, -1)), build)


def _wrap(head: Header, cells: Sequence[str]) -> str:
    """Return a column's head in lines about as wide as its cells; words stay whole."""
    width = max([_HEAD_WIDTH, *(len(line) for cell in cells for line in cell.splitlines())])
    parts = map(printable, (head.text, head.note))
    return "\n".join(textwrap.fill(part, width, break_long_words=False) for part in parts if part)
