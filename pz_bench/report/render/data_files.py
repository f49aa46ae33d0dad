"""A leaderboard for programs: JSON and CSV, with shares in 0..1.

No key and no column ever goes, and CSV columns keep their positions: new ones are added at the end.
"""

import csv
import io
import json
from collections.abc import Iterator
from dataclasses import asdict, fields, replace
from typing import Any

from pz_bench.protocol.schema import OVERALL
from pz_bench.report.content.board import MEAN, Leaderboard, Row
from pz_bench.scores import Score
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION
from pz_envs._terminal import printable

_ROW_COLUMNS = ("rank", "label", "algorithm", "model", "anchor", "trained", "tiny")
_SCORE_COLUMNS = [field.name for field in fields(Score)]
_FORMAT_1_SCORES = _SCORE_COLUMNS.index("max_turns") + 1
_FORMAT_2_SCORES = _SCORE_COLUMNS.index("on_training_data") + 1
_COLUMNS = (
    *_ROW_COLUMNS,
    *_SCORE_COLUMNS[:_FORMAT_1_SCORES],
    *(FORMAT_KEY, "stand_in", "earlier_tasks"),
    *_SCORE_COLUMNS[_FORMAT_1_SCORES:_FORMAT_2_SCORES],
    *("column", "control"),
    *_SCORE_COLUMNS[_FORMAT_2_SCORES:],
)
_FORMULA_SIGNS = ("=", "+", "-", "@")


def as_json(board: Leaderboard) -> str:
    """Return all of the leaderboard as JSON."""
    values = {FORMAT_KEY: FORMAT_VERSION, **asdict(replace(board, origin=None))}
    del values["origin"]
    return json.dumps(values, indent=1, ensure_ascii=False, allow_nan=False) + "\n"


def as_csv(board: Leaderboard) -> str:
    """Return one line for each row and environment, and one for each macro mean.

    What has no number is empty. The macro mean's environment is ``macro mean``; it is over the
    whole suite, so a ranked row can be without one. Text that a spreadsheet would run as a formula
    begins with an apostrophe. The scores in a published leaderboard follow, as ``Overall``, and
    then those of the tables' subsets.
    """
    keys = board.column_keys
    places = {column.name: (keys[column.name], column.stand_in) for column in board.environments}
    for column in (column for part in board.parts for column in part.subsets):
        places[column.name] = f"{keys[column.subset_of]}: {column.label}", column.stand_in
    lines: list[dict[str, Any]] = []
    for row in board.rows:
        head = _head_of(row)
        macro: dict[str, Any] = {"environment": MEAN, "column": MEAN, "reason": row.reason}
        if row.macro is None:
            macro["status"] = "unranked"
        else:
            macro |= {"value": row.macro.mean, "low": row.macro.low, "high": row.macro.high}
            macro |= {"status": "ranked", "interval": "bootstrap"}
        lines.append(head | macro)
        lines += [head | _write_score(score, *places[score.environment]) for score in row.scores]
    lines += _overall_lines(board)
    heads = {row.label: _head_of(row) for row in board.rows}
    subsets = {(label, s.environment): s for p in board.parts for label, s in p.subset_scores}
    lines += [heads[row] | _write_score(s, *places[name]) for (row, name), s in subsets.items()]
    buffer = io.StringIO()
    writer = csv.DictWriter(buffer, _COLUMNS, lineterminator="\n")
    writer.writeheader()
    writer.writerows({column: _inert(value) for column, value in line.items()} for line in lines)
    return buffer.getvalue()


def _write_score(score: Score, column: str, stand_in: str | None) -> dict[str, Any]:
    line: dict[str, Any] = asdict(score) | {"column": column, "stand_in": stand_in}
    line |= {name: " ".join(map(str, line[name])) for name in ("seeds", "seed_values")}
    line |= {name: "; ".join(line[name]) for name in ("changes", "doubts")}
    for name in ("pass_at", "truncated"):
        line[name] = " ".join(f"{key}:{share}" for key, share in line[name])
    return line


def _overall_lines(board: Leaderboard) -> Iterator[dict[str, Any]]:
    """Yield each measured row's score by the protocol; its rank is among the published rows."""
    rows = {row.label: row for row in board.rows}
    for table in board.standings.tables if board.standings else ():
        played, games = table.played, table.played + len(table.missing)
        for placing in table.placings:
            if placing.source is None:
                part = [f"on {played} of {games} games"] * (played < games)
                ahead = sum(p.value > placing.value for p in table.placings if not p.doubts)
                yield {
                    **_head_of(rows[placing.label]),
                    **{name: getattr(placing, name) for name in ("value", "low", "high", "usd")},
                    **dict.fromkeys(("environment", "column"), OVERALL),
                    "rank": None if placing.doubts else 1 + ahead,
                    "status": "unranked" if placing.doubts else "ranked",
                    "reason": "; ".join([*part, *placing.changes, *placing.doubts]),
                }


def _head_of(row: Row) -> dict[str, Any]:
    names = (*_ROW_COLUMNS, "earlier_tasks", "control")
    return {name: getattr(row, name) for name in names} | {FORMAT_KEY: FORMAT_VERSION}


def _inert(value: object) -> object:
    """Return a value that neither a spreadsheet nor a terminal takes as a command."""
    if not isinstance(value, str):
        return value
    text = printable(value)
    return f"'{text}" if text.lstrip().startswith(_FORMULA_SIGNS) else text
