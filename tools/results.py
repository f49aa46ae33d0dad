"""Writes the list of results, tools/results.yaml, into the pages that show them.

    python tools/results.py

The READMEs get its summaries, the manual its questions, and leaderboards/README.md the main table,
each between the lines `<!-- results -->` and `<!-- end of results -->`. Every figure is read from
a committed leaderboards/SUITE.json, which tests hold against its store.
"""

from __future__ import annotations

import functools
import json
import math
import os
import re
import typing
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import pydantic
import yaml
from packaging.version import Version

from pz_bench.report.content.board import Environment, Leaderboard, Row
from pz_bench.report.content.cells import ABSENT, score_cell, unit_name
from pz_bench.report.content.headline import first_tables
from pz_bench.report.render.markdown import escape, score_table
from pz_bench.texttable import split_interval
from pz_envs.files import write_atomic

ROOT = Path(__file__).resolve().parents[1]
LIST = yaml.safe_load(Path(__file__).with_suffix(".yaml").read_text("utf-8"))

_PART = re.compile(r"(?<=<!-- results -->\n).*?(?=<!-- end of results -->)", re.DOTALL)
_LINK = re.compile(r"(?<=\]\()[\w./-]+")
_FIGURE = re.compile(r"\{([^{}]+) @ ([^{}]+)\}")
_BASELINES = {"random": "random play", "zeroshot": "the initial model"}

Entry = Mapping[str, Any]


def find_folder(suite: str) -> Path:
    """Return the folder of a suite's page, plots, CSV and JSON."""
    return ROOT / ("leaderboards" if suite in LIST["main"] else "leaderboards/studies")


def link_page(suite: str) -> str:
    """Return the path of a suite's page from the root."""
    return (find_folder(suite) / f"{suite}.md").relative_to(ROOT).as_posix()


@functools.cache
def read_board(suite: str) -> Leaderboard:
    """Return a committed leaderboard; reading its JSON is much quicker than building it."""
    values = json.loads((find_folder(suite) / f"{suite}.json").read_bytes())
    types = typing.get_type_hints(Leaderboard)
    names = types.keys() & values.keys()
    return Leaderboard(
        **{n: pydantic.TypeAdapter(types[n]).validate_python(values[n]) for n in names}
    )


def write_main_table(suite: str) -> str:
    """Return a leaderboard's first table with its note."""
    section = first_tables(read_board(suite))[0]
    return f"{score_table(section.table)}\n\n{escape(section.note)}"


def write_links(suites: Sequence[str]) -> str:
    """Return a list of these leaderboards, with their questions."""
    boards = map(read_board, suites)
    return "\n".join(f"- [{b.title}]({link_page(b.suite)}). {b.question}" for b in boards)


def write_releases(board: Leaderboard) -> str:
    """Return the release that measured a leaderboard's cells, or the first and the last."""
    first, *later = sorted(board.versions["pz-bench"], key=Version)
    return f"pz {first} to {later[-1]}" if later else f"pz {first}"


def write_questions(entries: Sequence[Entry]) -> str:
    """Return the table of these questions and answers."""
    lines = ["| Question | Game | Score | Strongest control | Answer |", "|---|---|---:|---|---|"]
    for entry in entries:
        question = f"[{entry['question']}]({link_page(entry['suite'])})"
        question += f"<br><sub>{write_releases(read_board(entry['suite']))}</sub>"
        figures = _write_figures(entry) if "row" in entry else (entry["game"], "", "")
        lines.append(f"| {' | '.join((question, *figures, entry['answer']))} |")
    return "\n".join(lines)


def _write_figures(entry: Entry) -> tuple[str, str, str]:
    """Return a question's game with its unit, its score, and its strongest control."""
    board = read_board(entry["suite"])
    rows = {row.label: row for row in board.rows}
    column = {column.short: column for column in board.environments}[entry["column"]]

    def write(row: Row) -> str:
        value, interval, _ = split_interval(score_cell(row, column))
        return f"{value}&nbsp;<sub>{interval.replace(' ', '&nbsp;')}</sub>" if interval else value

    control = find_strongest(entry, board, column)
    name = entry.get("controls", {}).get(control.label) or _BASELINES.get(control.algorithm)
    return (
        f"{entry['game']}<br><sub>{unit_name(column)}</sub>",
        write(rows[entry["row"]]),
        f"{write(control)}<br><sub>{name or control.name}</sub>",
    )


def find_strongest(entry: Entry, board: Leaderboard, column: Environment) -> Row:
    """Return the best of a question's controls, the table's, random play and the initial model."""
    named = entry.get("controls", {})
    scores = {row.label: score for row, score in board.results(column) if score.status == "ranked"}
    if unknown := {entry["row"], *named} - scores.keys():
        raise ValueError(f"{board.suite} has no score of {sorted(unknown)} in {column.short}")
    controls = (
        row
        for row in board.rows
        if row.label in scores and row.label not in entry.get("not_controls", ())
        if row.label in named or row.control or row.algorithm in _BASELINES
    )
    return max(controls, key=lambda row: scores[row.label].value)


def write_summary(summary: Entry, language: str) -> str:
    """Return a result in prose, with its figures and its table of means."""
    board, columns = read_board(summary["suite"]), summary.get("columns", {})
    headings = (names[language] for names in columns.values())
    lines = [["", *headings], ["---", *["---:"] * len(columns)]]
    for label, names in summary.get("rows", {}).items():
        means = (write_cell(board, label, column, language) for column in columns)
        lines.append([names.get(language, names["en"]), *means])
    table = "\n".join(f"| {' | '.join(line)} |" for line in lines)
    text = _FIGURE.sub(lambda m: write_mean(board, m[1], m[2]), summary["text"][language])
    return text.strip().format(table=table if columns else write_main_table(summary["suite"]))


def write_cell(board: Leaderboard, label: str, heading: str, language: str) -> str:
    """Return a row's mean in a column, with pz's additions to its method and what it lacks."""
    column = {column.short: column for column in board.environments}[heading].name
    row, mean = {row.label: row for row in board.rows}[label], write_mean(board, label, heading)
    if mean == ABSENT:
        return mean
    marks = [f"+ {part}" for part in dict(row.variants).get(column, "").split(" + ")[1:]]
    marks += [mark for name, mark in row.no_search if name == column]
    marks += [] if row.score(column).status == "ranked" else ["no rank"]
    words = (LIST["words"].get(language, {}).get(mark, mark) for mark in marks)
    return f"{mean}<br><sub>{', '.join(words)}</sub>" if marks else mean


def write_mean(board: Leaderboard, label: str, heading: str) -> str:
    """Return a row's rounded score in a column."""
    column = {column.short: column for column in board.environments}[heading]
    score = {row.label: row for row in board.rows}[label].score(column.name)
    if score is None or score.value is None:
        return ABSENT
    mean = score.score if column.max_points else 100 * score.value
    return str(math.floor(round(mean, 6) + 0.5)).replace("-", "\N{MINUS SIGN}")


def pages() -> dict[Path, str]:
    """Return each page that shows results, with today's."""
    stored = sorted(path.name.removesuffix(".tar.xz") for path in ROOT.glob("leaderboards/*.xz"))
    first, *main = (suite for suite in LIST["main"] if suite in stored)
    studies = [suite for suite in stored if suite not in LIST["main"]]
    readme = [summary for summary in LIST["summaries"] if "page" not in summary]
    parts = {
        "README.md": [write_summary(summary, "en") for summary in readme],
        "README.zh.md": [write_summary(summary, "zh") for summary in readme],
        "leaderboards/README.md": [write_main_table(first), write_links(main)],
        "leaderboards/studies/README.md": [write_links(studies)],
        "docs/results.md": [write_questions(LIST["questions"])],
    }
    for summary in LIST["summaries"]:
        if "page" in summary:
            parts.setdefault(summary["page"], []).append(write_summary(summary, "en"))
    return {ROOT / name: _fill(ROOT / name, part) for name, part in parts.items()}


def _fill(page: Path, parts: list[str]) -> str:
    """Return a page with ``parts`` between its markers; the links in them begin at the root."""
    text, *tails = _PART.split(page.read_text("utf-8"))
    if len(tails) != len(parts):
        raise ValueError(f"{page} needs {len(parts)} <!-- results --> and <!-- end of results -->")
    for part, tail in zip(parts, tails, strict=True):
        linked = _LINK.sub(lambda m: os.path.relpath(ROOT / m[0], page.parent), part)
        text += f"\n{linked}\n\n{tail}"
    return text


def write_pages() -> None:
    """Write each page that shows results."""
    for path, content in pages().items():
        write_atomic(path, content)
        print(path)


if __name__ == "__main__":
    write_pages()
