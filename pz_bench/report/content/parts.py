"""The matrix's layout of a page: its ranked tables, published figures and display names."""

import fnmatch
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from pz_bench.layout import PublishedRow, TableLayout
from pz_bench.report.content import ranking
from pz_bench.report.content.board import (
    Environment,
    Leaderboard,
    Line,
    Part,
    PartRow,
    Published,
    Remark,
)
from pz_bench.report.content.means import Listed
from pz_bench.report.content.names import cells_by_row, find_rows
from pz_bench.report.content.subsets import add_subsets, count_attempts, has_sound_control
from pz_bench.scores import rounded
from pz_envs.errors import did_you_mean

_ON_ATTEMPTS = "Within N: the score after at most N attempts. The game's column has all attempts."
_ON_CONTROL = " No memory, N: as Within N, when the agent's earlier attempts were at other tasks."


def add_layout(
    board: Leaderboard,
    lines: Mapping[str, Line],
    tables: Sequence[TableLayout],
    published: Sequence[PublishedRow],
) -> Leaderboard:
    """Return the leaderboard with its parts and quoted figures, and warnings of unknown names."""
    if not tables and any(count_attempts(column, lines) > 1 for column in board.environments):
        columns = tuple(column.name for column in board.environments)
        has_control = any(has_sound_control(column, lines) for column in board.environments)
        note = _ON_ATTEMPTS + _ON_CONTROL * has_control
        tables = [TableLayout(title="Scores by attempt", columns=columns, note=note)]
    ranked = [(table, _rank_part(board, lines, table)) for table in tables]
    parts = tuple(part for _, part in ranked if part)
    board = replace(board, parts=parts)
    subsets = {column.name: column for part in parts for column in part.subsets}
    quoted = (
        _quote(column, row, heading)
        for row in published
        for heading in row.scores
        for column in (*board.environments, *subsets.values())
        if column.is_named(heading)
    )
    texts = list(_list_unknown(board, tables, () if board.standings else published))
    texts += [
        f"No task that was played matches `{subset.tasks}`, so `{subset.heading}` is left out."
        for table, part in ranked
        for subset in table.subsets
        if part and all(column.label != subset.heading for column in part.subsets)
    ]
    unknown = (Remark(text, ()) for text in texts)
    return replace(board, quoted=tuple(quoted), warnings=(*unknown, *board.warnings))


def add_display_names(
    board: Leaderboard, names: Mapping[str, str], *, is_whole: bool
) -> Leaderboard:
    """Return the leaderboard with these names for rows and columns, unless a name is taken.

    A column is found by its exact heading, so that a stand-in never gets its benchmark's name.
    If the matrix has run whole, a key that names nothing gets a warning.
    """
    taken = {*board.row_names.values(), *board.short_names.values()}
    free = {}
    for name, shown in sorted(names.items()):
        if shown not in taken:
            free[name] = shown
            taken.add(shown)

    def rename(column: Environment) -> Environment:
        return replace(column, display_name=free.get(column.short, ""))

    known = [*board.row_names, *board.short_names.values()]
    unknown = (
        Remark(
            f"`display_names` has `{name}`, which the table lacks.{did_you_mean(name, known)}", ()
        )
        for name in names
        if name not in known and not _find_columns(board.columns, name)
    )
    return replace(
        board,
        rows=tuple(replace(row, short=free.get(row.label, row.short)) for row in board.rows),
        environments=tuple(map(rename, board.environments)),
        unselected=tuple(map(rename, board.unselected)),
        display_names=tuple((name, shown) for name, shown in free.items() if name in known),
        warnings=(*(unknown if is_whole else ()), *board.warnings),
    )


def _quote(column: Environment, row: PublishedRow, heading: str) -> Published:
    """Return a figure in the column's unit as a published one."""
    value, deviation = row.scores[heading], row.deviations.get(heading)
    printed = f"{value}" if column.subset_of or deviation is not None else f"{value:g}"
    printed += "" if deviation is None else f" ± {deviation}"
    share = None if column.returns else rounded(value / (column.max_points or 100.0))
    return Published(column.name, row.system, share, printed.replace("-", "−"), row.source)


def _list_unknown(
    board: Leaderboard, tables: Sequence[TableLayout], published: Sequence[PublishedRow]
) -> Iterator[str]:
    if board.unselected:  # only a part of the matrix has run
        return
    named = [("tables", name) for table in tables for name in (*table.columns, *table.column_notes)]
    subsets = {subset.heading for table in tables for subset in table.subsets}
    subsets |= {column.label for part in board.parts for column in part.subsets}
    named += [("published", n) for row in published for n in row.scores if n not in subsets]
    for key, name in dict.fromkeys(named):
        if key == "tables" and ("*" in name or _find_columns(board.columns, name)):
            continue  # a glob may stand for optional columns
        if not any(column.is_named(name) for column in board.columns):
            hint = did_you_mean(name, board.short_names.values())
            yield f"`{key}` names a column `{name}` that the table lacks.{hint}"


def _find_columns(columns: Sequence[Environment], pattern: str) -> list[Environment]:
    """Return the columns that ``pattern`` names; if none, those of that id with any arguments."""
    named = [column for column in columns if column.is_named(pattern)]
    return named or [column for column in columns if column.id == pattern]


def _rank_part(board: Leaderboard, lines: Mapping[str, Line], table: TableLayout) -> Part | None:
    """Return one table with its rows ranked on its columns alone; None if none has a score."""
    named = (c for pattern in table.columns for c in _find_columns(board.environments, pattern))
    columns: list[Environment] = list(dict.fromkeys(named))
    names = [column.name for column in columns]
    cells = cells_by_row(lines)
    wanted = {label for name in table.rows for label in find_rows(cells, name)}
    omitted = {label for name in table.omit_rows for label in find_rows(cells, name)}
    rows = [
        replace(row, scores=scores, rank=None, ties=(), wins=0, rivals=0, too_few="")
        for row in board.rows
        if (row.label in wanted or not table.rows) and row.label not in omitted
        if (scores := tuple(score for score in row.scores if score.environment in names))
        if any(score.value is not None for score in scores)
    ]
    if not rows:
        return None
    if omitted:
        columns = [column for column in columns if any(row.score(column.name) for row in rows)]
        names = [column.name for column in columns]
    rows = ranking.mark_too_few(rows)
    shared = ranking.shared_environments(rows, columns)
    listed = Listed((*board.comparisons, *board.against_random))
    ranked = ranking.rank_rows(rows, lines, columns, shared, listed).rows
    part = Part(
        table.title,
        " ".join(table.note.split()),
        tuple(names),
        tuple(column.name for column in shared),
        tuple(PartRow(*(getattr(row, name) for name in PartRow.__match_args__)) for row in ranked),
        tuple((column.name, note) for column in columns if (note := _find_note(column, table))),
        table.training,
        table.folded,
        deviation=table.deviation,
    )
    return add_subsets(part, table.subsets, columns, ranked, lines)


def _find_note(column: Environment, table: TableLayout) -> str:
    """Return the note under a column. In place of its benchmark's, a stand-in says what it is."""
    for heading, note in table.column_notes.items():
        if heading == column.short or fnmatch.fnmatchcase(column.short, heading):
            return " ".join(note.split())
    return (column.stand_in or "") if any(map(column.is_named, table.column_notes)) else ""
