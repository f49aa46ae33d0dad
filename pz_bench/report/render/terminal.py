"""A leaderboard on the terminal: the first table and a few lines, or with all its notes."""

import re
import textwrap
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from rich.console import Console, ConsoleOptions, Group, RenderableType, RenderResult
from rich.text import Text

from pz_bench.protocol.schema import OVERALL
from pz_bench.report.content.board import Environment, Leaderboard
from pz_bench.report.content.headline import (
    headline,
    headline_columns,
    list_column_notes,
    standing_sections,
    turn,
)
from pz_bench.report.prose import findings, footnotes
from pz_bench.report.prose.left_out import list_lacks
from pz_bench.texttable import (
    ABSENT,
    Cell,
    Table,
    count,
    fit_table,
    split_interval,
)
from pz_envs._terminal import printable

_NOTE_WIDTH = 11


def render_terminal(board: Leaderboard, *, details: bool = False) -> RenderableType:
    """Return what a console prints of the leaderboard: the table and the answer.

    A table that is too wide is turned (a line an environment) or loses its intervals, and a titled
    one its ranks. If it still does not fit, it is printed in several parts. ``details`` adds every
    note and warning.
    """
    standings = list(_standings(board))
    if standings and not details:
        has_subsets = any(part.subsets for part in board.parts)
        return Group(
            *(_first_tables(replace(board, question="")) if has_subsets else ()), *standings
        )
    if not details:
        return Group(*_first_tables(board), *_answer(board))
    lines = (Text(printable(text), style=style) for text, style in _details(board))
    return Group(_Headline(board, board.columns), *lines, *standings)


def _standings(board: Leaderboard) -> Iterator[RenderableType]:
    """Yield the published table with the measured rows in it, and their places last."""
    if not (sections := standing_sections(board)):
        return
    for section in sections:
        always = 1 + [head.text for head in section.table.headers].index(OVERALL)
        yield fit_table(board.title, section.table, always)
        yield from filter(None, [Text(printable(section.note), style="dim")])
    yield Text(printable(footnotes.legend(board, ())), style="dim")
    if warnings := footnotes.warnings(board):
        yield Text(f"{count(len(warnings), 'warning')}: --details", style="yellow")
    yield Text(printable(" ".join(findings.opening(board))), style="bold")


def _first_tables(board: Leaderboard) -> Iterator[RenderableType]:
    if not board.parts:
        yield _Headline(board, headline_columns(board))
    elif board.question:
        yield Text(printable(board.question), style="bold")
    for part in board.parts:
        if part.folded and part is not board.parts[0]:
            continue
        alone = board.select(part)
        yield _Headline(alone, alone.columns, details=False)
        yield from (Text(printable(note), style="dim") for note in list_column_notes(board, part))
        yield Text(printable(part.note) + "\n" * bool(part.note), style="dim")


def _answer(board: Leaderboard) -> Iterator[Text]:
    """Yield the matrix's answer or the findings, then the marks and where the notes are."""
    if sentences := findings.opening(board):
        yield Text(printable(" ".join(sentences)), style="bold")
    marks = footnotes.marks(board, headline_columns(board), details=not board.parts)
    warnings = len(footnotes.warnings(board))
    flag = f"{count(warnings, 'warning') + ' and notes' if warnings else 'Notes'}: --details"
    yield Text(printable(" ".join([*marks, flag])), style="dim")


def _details(board: Leaderboard) -> list[tuple[str, str]]:
    """Return (text, style) of the notes and warnings, and of the findings last."""
    notes = [*footnotes.marks(board, board.columns), *footnotes.notes(board, board.columns)]
    lines = [(note, "dim") for note in notes]
    lines += [(f"Warning: {warning}", "yellow") for warning in footnotes.warnings(board)]
    for sentence, command in list_lacks(board):
        lines.append((f"{sentence}  →  {command}" if command else sentence, "yellow"))
    sentences = filter(None, (board.answer, *findings.findings(board)))
    return [*lines, ("", ""), *((sentence, "bold") for sentence in sentences)]


@dataclass(frozen=True, slots=True)
class _Headline:
    """The first table, in the fullest form that fits; ``details`` is that of ``headline``."""

    board: Leaderboard
    columns: Sequence[Environment]
    details: bool = True

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        """Yield the table."""
        board, full = self.board, headline(self.board, self.columns, details=self.details)
        is_wide = len(self.columns) > max(6, len(board.rows))
        if board.question:
            yield Text(printable(board.question), style="bold")
        is_cut = len(self.columns) < len(board.columns)
        shown = f"{len(self.columns)} of {len(board.columns)} environments; " * is_cut
        with_intervals = f"{board.title} ({shown}with 95 % intervals)"
        if all(column.shows_deviation for column in self.columns):
            with_intervals = board.title
        bare = f"{board.title} ({shown}the page has the intervals)"
        for title, table in ((with_intervals, full), (bare, _without_intervals(full))):
            forms = [fit_table("", table, always=3), fit_table("", turn(table), always=2)]
            for form in reversed(forms) if is_wide else forms:
                if form.fits(console, options.max_width):
                    yield from (Text(printable(title), style="italic"), form)
                    return
        if not self.details:
            scores = range(len(full.headers) - len(self.columns), len(full.headers))
            narrower = {
                "the ranks and intervals": range(1, len(full.headers)),
                "the ranks, means and intervals": (1, *scores),
            }
            for left_out, kept in narrower.items():
                form = fit_table("", _without_intervals(full.select(kept)), always=len(kept))
                if form.fits(console, options.max_width):
                    title = f"{board.title} ({shown}the page has {left_out})"
                    yield from (Text(printable(title), style="italic"), form)
                    return
        yield Text(printable(with_intervals), style="italic")
        columns: list[int] = []
        for column in range(2, len(full.headers)):
            wider = fit_table("", _part(full, [*columns, column]), always=3)
            if columns and not wider.fits(console, options.max_width):
                yield from (fit_table("", _part(full, columns), always=3), Text())
                columns = []
            columns.append(column)
        yield fit_table("", _part(full, columns), always=3)


def _part(table: Table, columns: Sequence[int]) -> Table:
    """Return rank, name and ``columns`` of the rows that have anything in these."""
    rows = (row for row in table.rows if any(row[column].text != ABSENT for column in columns))
    return Table(table.headers, tuple(rows)).select((0, 1, *columns))


def _without_intervals(table: Table) -> Table:
    """Return the table with bare numbers, and with narrow notes that have whole numbers."""

    def narrow(note: str) -> str:
        whole = re.sub(r"([\d.]+) %", lambda rate: f"{float(rate[1]):.0f}%", note)
        joined = re.sub(r"(\+|\bno) ", r"\1\0", whole)  # "+ heads" and "no search" stay whole
        lines = textwrap.fill(joined, _NOTE_WIDTH, break_long_words=False, break_on_hyphens=False)
        return lines.replace("\0", " ")

    def shorten(cell: Cell) -> Cell:
        return replace(cell, text="".join(split_interval(cell)[::2]), note=narrow(cell.note))

    heads = tuple(replace(head, note=narrow(head.note)) for head in table.headers)
    return Table(heads, tuple(tuple(map(shorten, row)) for row in table.rows))
