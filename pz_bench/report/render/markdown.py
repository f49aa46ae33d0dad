"""The Markdown page: the answer, the first tables, one picture, and what changes how they read.

Tests of pairs, each environment's details and lists of seeds are in the HTML page and the JSON.
"""

import html
import re
import shlex
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from urllib.parse import quote

from pz_bench.report.content import tables
from pz_bench.report.content.board import Leaderboard
from pz_bench.report.content.headline import Section, first_tables, folded_tables, headline_columns
from pz_bench.report.prose import findings, footnotes, protocol, standings
from pz_bench.report.prose.definitions import define_scores
from pz_bench.report.prose.left_out import are_lacks_folded, describe_left_out, list_lacks
from pz_bench.texttable import Bar, Cell, Header, Table, split_interval
from pz_envs._terminal import printable

_ENTITIES = str.maketrans({"&": "&amp;", "<": "&lt;", "~": "&#126;", "$": "&#36;"})
# An interval stays as it reads, unless what follows would make it a link.
_ESCAPED_INTERVAL = re.compile(r"\\\[([-+−\d.]+, [-+−\d.]+)\\\](?![(:])")
_PLOTS = {
    "training": "Learning curves",
    "evaluations": "Held-out curves",
    "scores": "Scores with intervals",
}
_BAR_LETTERS = 25
_MOST_WIDE_COLUMNS = 6
"""Columns that fit a page of 880 pixels with their intervals at full size."""


def to_markdown(board: Leaderboard, pictures: Sequence[str] = ()) -> str:
    """Return the Markdown page.

    Args:
        board: what to show.
        pictures: file names of plots beside the page.
    """
    columns = headline_columns(board)
    images = _images(pictures)
    shown = images[:1]
    if board.standings:  # the other plots have pz's own mean, not the leaderboard's
        shown = _images([name for name in pictures if name.endswith("-evaluations.svg")])
    folded = [image for image in images if image not in shown]
    first = list(_first_tables(board))
    shading = " Bars are shaded over the interval." * any("░" in part for part in first)
    lacks = "\n".join(
        f"- {_paragraph(sentence)}" + (f" To add it: {_code(command)}" if command else "")
        for sentence, command in list_lacks(board)
    )
    parts = [
        f"# {escape(board.title)}",
        f"**{escape(board.question)}**" if board.question else "",
        _paragraph(" ".join(findings.opening(board))),
        *first,
        _paragraph(footnotes.legend(board, columns) + shading),
        "" if are_lacks_folded(board) else lacks,
        *shown,
    ]
    if departures := standings.list_departures(board):
        parts += ["## Departures from the original", _bullets(departures)]
    parts += [_fold(section.title, _section(section)) for section in folded_tables(board)]
    if lacks and are_lacks_folded(board):
        parts.append(_fold("Not run", [lacks]))
    warnings = footnotes.split_warnings(board, advises=False)
    notes = [*findings.further_findings(board), *footnotes.notes(board, columns)]
    notes += describe_left_out(board)
    if any(name.endswith("-training.svg") for name in pictures):
        notes.append(f"Learning curves. {footnotes.curves_caption(board)}")
    if any(name.endswith("-evaluations.svg") for name in pictures):
        notes.append(f"Held-out curves. {footnotes.evaluations_caption(board)}")
    view = shlex.join(["pz-bench", "view", "ROW", "--suite", board.suite, "--failed"])
    failures = f"Why episodes failed: {_code(view)}" if board.origin else ""
    parts.append(_fold("Notes", [_bullets([*notes, *define_scores(board)]), failures]))
    if warnings.shown:
        parts.append(_fold(f"Warnings ({len(warnings.shown)})", [_bullets(warnings.shown)]))
    parts.append(_fold("Protocol", [escape(protocol.paragraph(board))]))
    if folded:
        parts.append(_fold("More plots", folded))
    for section in tables.short_sections(board):
        parts.append(_fold(section.title, [pipe_table(section.table), escape(section.note)]))
    command = shlex.join(["pz-bench", "report", "--suite", board.suite])
    parts.append(
        f"Tests of pairs, settings, seeds and training logs are in {escape(board.suite)}.json, and "
        f"on the HTML page that {_code(command)} writes."
    )
    return "\n\n".join(filter(None, parts)) + "\n"


def _first_tables(board: Leaderboard) -> Iterator[str]:
    for section in first_tables(board):
        yield f"## {escape(section.title)}" if section.title not in ("", board.title) else ""
        yield from _section(section)


def _section(section: Section) -> list[str]:
    return [score_table(section.table), _paragraph(section.note), _bullets(section.column_notes)]


def score_table(table: Table) -> str:
    """Return a table of scores: with bars if it has one column of them, compact if it has many."""
    return pipe_table(_with_bars(table), compact=len(table.headers) > _MOST_WIDE_COLUMNS)


def _with_bars(table: Table) -> Table:
    """Return the table with a column of bars, if only its last column has any."""
    drawn = {column for row in table.rows for column, cell in enumerate(row) if cell.bar}
    if drawn != {len(table.headers) - 1}:
        return table
    rows = (
        (*row[:-1], replace(row[-1], note=""), Cell(_draw(row[-1].bar)), Cell(row[-1].note))
        for row in table.rows
    )
    wider = Table((*table.headers, Header(""), Header("")), tuple(rows))
    return wider.select(range(len(table.headers) + 1 + any(row[-1].note for row in table.rows)))


def _draw(bar: Bar | None) -> str:
    """Return a bar of letters: solid up to the interval, and shaded over it."""
    if bar is None:
        return ""
    ends = (bar.value if end is None else end for end in (bar.low, bar.high))
    low, high = (round(_BAR_LETTERS * min(max(end, 0.0), 1.0)) for end in ends)
    return "█" * low + "░" * (high - low)


def _images(pictures: Sequence[str]) -> list[str]:
    return [
        f"![{text}]({quote(name)})"
        for plot, text in _PLOTS.items()
        for name in pictures
        if name.endswith(f"-{plot}.svg")
    ]


def _fold(title: str, parts: Iterable[str]) -> str:
    head = f"<details>\n<summary>{html.escape(title)}</summary>"
    return "\n\n".join([head, *filter(None, parts), "</details>"])


def _bullets(lines: Iterable[str]) -> str:
    return "\n".join(f"- {_paragraph(line)}" for line in lines)


def _paragraph(text: str) -> str:
    """Return escaped text; one that begins like a list item or a heading stays text."""
    return re.sub(r"^(\d*)([-+.)#])", r"\1\\\2", escape(text))


def pipe_table(table: Table, *, compact: bool = False) -> str:
    """Return a table; notes stand on a line of their own, in small letters.

    A ``compact`` table has its intervals and ranks in small letters too.
    """
    heads = [_with_note(escape(head.text), head.note) for head in table.headers]
    align = ["---:" if table.is_numeric(column) else "---" for column in range(len(heads))]
    rows = [[_cell(cell, compact=compact) for cell in row] for row in table.rows]
    if compact and table.headers[0].link == "rank":
        rows = [[_small(rank), *cells] for rank, *cells in rows]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in (heads, align, *rows))


def _cell(cell: Cell, *, compact: bool) -> str:
    text = escape(cell.text)
    value, interval, rest = map(escape, split_interval(cell))
    if compact and interval:
        text = f"{value} {_small(interval)}{rest}"
    return _with_note(f"**{text}**" if cell.strong else text, cell.note)


def _small(text: str) -> str:
    return f"<sub>{text.replace(' ', '&nbsp;')}</sub>"


def _with_note(text: str, note: str) -> str:
    lines = "<br>".join(map(escape, note.split(" · ")))
    return f"{text}<br><sub>{lines}</sub>" if note else text


def _code(text: str) -> str:
    """Return ``text`` as code; parsers disagree on backticks, bars and tags within backticks."""
    line = _one_line(text)
    return f"<code>{escape(line)}</code>" if re.search(r"[`|<\\]", line) else f"`{line}`"


def escape(text: str) -> str:
    """Return ``text`` as one line in which no character is markup.

    A backslash escapes only a few characters in Python-Markdown. The others become entities, which
    GitHub reads too.
    """
    escaped = re.sub(r"([\\|*_`\[\]{}]|^>|(?<!\S)#(?=#*(?:\s|$))|#$)", r"\\\1", _one_line(text))
    return _ESCAPED_INTERVAL.sub(r"[\1]", escaped).translate(_ENTITIES)


def _one_line(text: str) -> str:
    return " ".join(printable(text).split())
