"""The Markdown page: the answer, the first tables and one picture; the rest folds away."""

from __future__ import annotations

import html
import re
import shlex
from collections.abc import Iterable, Iterator, Sequence
from urllib.parse import quote

from pz_bench.report.content import tables
from pz_bench.report.content.board import Leaderboard
from pz_bench.report.content.headline import first_tables, headline_columns
from pz_bench.report.prose import findings, footnotes, protocol, standings
from pz_bench.report.prose.definitions import definitions
from pz_bench.texttable import Cell, Table
from pz_envs._terminal import printable

_ENTITIES = str.maketrans({"&": "&amp;", "<": "&lt;", "~": "&#126;", "$": "&#36;"})
# An interval stays as it reads, unless what follows would make it a link.
_ESCAPED_INTERVAL = re.compile(r"\\\[([-+−\d.]+, [-+−\d.]+)\\\](?![(:])")
_PLOTS = {
    "training": "Learning curves",
    "scores": "Scores with intervals",
    "cost": "Score by sampled tokens",
    "profiles": "Performance profiles",
}


def to_markdown(board: Leaderboard, pictures: Sequence[str] = ()) -> str:
    """Return the Markdown page.

    Args:
        board: what to show.
        pictures: file names of plots beside the page.
    """
    columns = headline_columns(board)
    images = _images(pictures)
    shown = 0 if board.standings else 1  # the plots have pz's own mean, not the leaderboard's
    parts = [
        f"# {_escape(board.title)}",
        f"**{_escape(board.question)}**" if board.question else "",
        _paragraph(" ".join(findings.opening(board))),
        *_first_tables(board),
        _paragraph(footnotes.legend(board, columns)),
        *images[:shown],
    ]
    if departures := standings.list_departures(board):
        parts += ["## Departures from the original", _bullets(departures)]
    notes = [*findings.further_findings(board), *footnotes.notes(board, columns)]
    if any(name.endswith("-training.svg") for name in pictures):
        notes.append(f"Learning curves. {footnotes.curves_caption(board)}")
    command = shlex.join(["pz-bench", "view", "ROW", "--suite", board.suite, "--failed"])
    failures = f"Why episodes failed: {_code(command)}" if board.origin else ""
    parts.append(_fold("Notes", [_bullets(notes), failures]))
    if warnings := footnotes.warnings(board):
        parts.append(_fold(f"Warnings ({len(warnings)})", [_bullets(warnings)]))
    parts.append(_fold("Protocol", [_escape(protocol.paragraph(board)), *_versions(board)]))
    if images[shown:]:
        parts.append(_fold("More plots", images[shown:]))
    for section in tables.sections(board):
        content = [_table(section.table, section.code), _escape(section.note)]
        parts.append(_fold(section.title, [f'<a id="{section.anchor}"></a>', *content]))
    parts.append(_fold("Each environment", _environments(board)))
    if board.left_out:
        parts.append(_fold("Left out", [_bullets(board.left_out)]))
    parts.append(_fold("Definitions", _definitions(board)))
    return "\n\n".join(filter(None, parts)) + "\n"


def _first_tables(board: Leaderboard) -> Iterator[str]:
    for section in first_tables(board):
        yield f"## {_escape(section.title)}" if section.title else ""
        yield from (_table(section.table), _paragraph(section.note))


def _environments(board: Leaderboard) -> Iterator[str]:
    for environment in board.environments:
        if any(score.episodes for _, score in board.results(environment)):
            yield f"### {_escape(environment.short)}"
            yield _table(tables.details(board, environment))
        published = tables.published(board, environment)
        if published.rows:
            yield _fold("Published figures, not ranked", [_table(published)])


def _versions(board: Leaderboard) -> Iterator[str]:
    yield _escape(f"Each row's settings are in {board.suite}.json.")
    if board.versions:
        versions = (f"{name} {', '.join(texts)}" for name, texts in board.versions.items())
        yield _escape(f"Versions: {'; '.join(versions)}.")


def _definitions(board: Leaderboard) -> Iterator[str]:
    for link, title, text in definitions(board):
        yield f'<a id="{html.escape(link)}"></a>**{_escape(title)}.** {_escape(text)}'
    if sources := tables.published_sources(board):
        yield '<a id="published"></a>**Published figures.** Conditions differ from ours.'
        yield _bullets(sources)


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
    return re.sub(r"^(\d*)([-+.)#])", r"\1\\\2", _escape(text))


def _table(table: Table, code: Sequence[int] = ()) -> str:
    """Return a pipe table; columns in ``code`` are set as code."""
    heads = [
        f"[{_escape(head.text)}](#{quote(head.link)})" if head.link else _escape(head.text)
        for head in table.headers
    ]
    align = ["---:" if table.is_numeric(column) else "---" for column in range(len(heads))]
    rows = [[_cell(cell, column in code) for column, cell in enumerate(row)] for row in table.rows]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in (heads, align, *rows))


def _cell(cell: Cell, code: bool) -> str:
    if code and cell.text:
        return _code(cell.text)
    text = _escape(cell.text)
    text = f"**{text}**" if cell.strong else text
    return f"{text}<br>{_escape(cell.note)}" if cell.note else text


def _code(text: str) -> str:
    """Return ``text`` as code; parsers disagree on backticks, bars and tags within backticks."""
    line = _one_line(text)
    return f"<code>{_escape(line)}</code>" if re.search(r"[`|<\\]", line) else f"`{line}`"


def _escape(text: str) -> str:
    """Return ``text`` as one line in which no character is markup.

    A backslash escapes only a few characters in Python-Markdown. The others become entities, which
    GitHub reads too.
    """
    escaped = re.sub(r"([\\|*_`\[\]{}]|^>|(?<!\S)#(?=#*(?:\s|$))|#$)", r"\\\1", _one_line(text))
    return _ESCAPED_INTERVAL.sub(r"[\1]", escaped).translate(_ENTITIES)


def _one_line(text: str) -> str:
    return " ".join(printable(text).split())
