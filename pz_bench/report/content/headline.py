"""The first table of a leaderboard: a line a row, a column an environment."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from urllib.parse import quote

from pz_bench import scores
from pz_bench.report.content.board import (
    MEAN,
    MOST_COLUMNS,
    Environment,
    FamilyMean,
    Leaderboard,
    Macro,
    Row,
)
from pz_bench.report.content.cell_warnings import NO_UPDATE
from pz_bench.report.content.ranking import is_of_models_only
from pz_bench.report.content.short_names import name_heading
from pz_bench.report.prose.standings import describe_games, standing_table
from pz_bench.scores import Score
from pz_bench.scores.columns import dollars
from pz_bench.scores.returns import ReturnRange, is_users_game
from pz_bench.texttable import (
    ABSENT,
    Cell,
    Header,
    Table,
    amount,
    interval_text,
    interval_title,
    label,
    mean_text,
    percent,
)

REFERENCE = "ref"
NOT_RUN = "not run"
NO_RESULT = "no result"
SUCCESS = "won"
CONTROL = "ctl"
PUBLISHED = "pub"
SEARCHED = "searched"
TRAINING_DATA_MARK = "†"
CHANGED_MARK = "¶"
FEW_SEEDS_MARK = "‡"
TIE_MARK = "="

_MOST_TURNED_ROWS = 8
_MOST_LINES = 20
"""Environments in a first table that has a line for each."""


@dataclass(frozen=True, slots=True)
class Section:
    """A table of a page, with its heading and note; columns in ``code`` are set as code."""

    anchor: str
    title: str
    table: Table
    note: str = ""
    code: tuple[int, ...] = ()


def headline_columns(board: Leaderboard) -> Sequence[Environment]:
    """Return the environments of a page's first table.

    With a written answer, those that it names, and those with a score that half of the rows have.
    Of many, those that most rows played. Where the matrix has `tables`, the columns of these.
    """
    if board.parts:
        return [c for c in board.columns if any(c.name in part.columns for part in board.parts)]

    def is_main(column: Environment) -> bool:
        planned = [r for r in board.rows if r.score(column.name) or column.name in r.unselected]
        is_common = 2 * len(planned) >= len(board.rows)
        has_scores = any(_has_value(row, column) for row in planned)
        return column.name in board.answer_columns or (is_common and has_scores)

    def weight(column: Environment) -> tuple[bool, int, int]:
        rows = [row for row, score in board.results(column) if score.value is not None]
        return column.name in board.answer_columns, sum(row.competes for row in rows), len(rows)

    columns = list(filter(is_main, board.columns)) if board.answer_columns else board.columns
    most = _MOST_LINES if len(board.rows) <= _MOST_TURNED_ROWS else MOST_COLUMNS
    kept = sorted(columns, key=weight, reverse=True)[:most]
    return [column for column in board.columns if column in kept]


def first_tables(board: Leaderboard) -> list[Section]:
    """Return the tables that open a page: the matrix's `tables`, or one without a title."""
    sections = [
        Section(f"table-{number}", part.title, first_table(board.select(part)), part.note)
        for number, part in enumerate(board.parts, start=1)
    ]
    sections = [*standing_sections(board), *sections]
    return sections or [Section("table", "", first_table(board))]


def standing_sections(board: Leaderboard) -> list[Section]:
    """Return the tables in which the rows stand among published ones."""
    return [
        Section(f"standing-{number}", "", standing_table(table), describe_games(table))
        for number, table in enumerate(board.standings.tables if board.standings else (), start=1)
    ]


def first_table(board: Leaderboard) -> Table:
    """Return the table that opens a page; a wide one has a line for each environment."""
    columns = headline_columns(board)
    table = headline(board, columns)
    return turn(table) if len(columns) > MOST_COLUMNS else table


def headline(board: Leaderboard, columns: Sequence[Environment] | None = None) -> Table:
    """Return each row's rank, name, macro mean and scores.

    There is a macro mean where all ranked rows share several environments. A row that has none of
    the columns is left out. Where a written answer folds columns away, so is a row without a score.

    Args:
        board: what to show.
        columns: the environments to show; ``headline_columns`` by default.
    """
    columns = headline_columns(board) if columns is None else columns
    overall_head, overall = _overall(board)
    heads = [
        Header("#", "Rank, on the environments that rows share", "rank"),
        Header(name_heading(board.rows)),
        *overall_head,
    ]
    for column in columns:
        unit = "game points" if board.in_points else f"{metric_name(column).lower()}, percent"
        definition = link(column) if column.family in board.families else ""
        text, unit = (
            (f"{column.short} (return)", "mean") if column.returns else (column.short, unit)
        )
        heads.append(Header(text, f"{column.name}: {unit}", definition))

    def is_shown(row: Row) -> bool:
        if board.answer_columns and len(columns) < len(board.columns):
            return any(_has_value(row, column) for column in columns)
        return any(row.score(column.name) or column.name in row.unselected for column in columns)

    ranks = {row.label: row.rank for row in board.rows if is_shown(row) and row.rank is not None}
    lines = (
        (
            _rank(row, ranks),
            replace(row_label(row), text=row.name),
            *cells,
            *(_headline_cell(board, row, column) for column in columns),
        )
        for row, cells in zip(board.rows, overall, strict=True)
        if is_shown(row)
    )
    return Table(tuple(heads), (*lines, *_quoted_lines(board, columns, len(overall_head))))


def _quoted_lines(
    board: Leaderboard, columns: Sequence[Environment], means: int
) -> Iterator[tuple[Cell, ...]]:
    """Yield a line for each published system with a figure here; ``means`` cells stay empty."""
    names = [column.name for column in columns]
    systems: dict[tuple[str, str], dict[str, str]] = {}
    for figure in board.quoted:
        if figure.environment in names:
            printed = systems.setdefault((figure.system, figure.source), {})
            printed[figure.environment] = figure.printed
    for (system, source), printed in systems.items():
        yield (
            Cell(PUBLISHED, 2e6, "Published by others, under other conditions", "reference"),
            Cell(system, system, source, "label"),
            *[Cell("", kind="missing")] * means,
            *(
                Cell(
                    printed.get(name, ABSENT),
                    None,
                    source,
                    "value" if name in printed else "missing",
                )
                for name in names
            ),
        )


def _has_value(row: Row, column: Environment) -> bool:
    score = row.score(column.name)
    return score is not None and score.value is not None


def shows_success(board: Leaderboard, column: Environment) -> bool:
    """Return whether a column's scores give partial credit, so that success stands beside them.

    In a table of games it does so only where a game was won.
    """
    results = [score for _, score in board.results(column)]
    is_won = any(score.success_rate for score in results)
    if column.returns:
        return is_won
    return any(score.is_partial for score in results) and (is_won or not board.in_points)


def episodes_page(board: Leaderboard) -> str:
    """Return the file name of the page that shows the table's episodes."""
    return f"{board.suite}-episodes.html"


def _headline_cell(board: Leaderboard, row: Row, column: Environment) -> Cell:
    """Return a score with its success rate, and a link to its episodes."""
    cell, score = score_cell(row, column, in_points=board.in_points), row.score(column.name)
    if score is None or not score.episodes:
        return cell
    notes = [NO_UPDATE] if column.name in row.no_update else []
    if score.success_rate is not None and shows_success(board, column):
        notes.insert(0, f"{percent(score.success_rate)} % {SUCCESS}")
    if score.searched is not None:
        notes.append(f"{100 * score.searched:.0f} % {SEARCHED}")
    if score.usd is not None:
        notes.append(dollars(score.usd))
    if score.training_usd is not None:
        notes.append(f"training {dollars(score.training_usd)}")
    if score.reward is not None and _only_returns_differ(board, column, score):
        notes.append(f"return {score.reward:z.4g}".replace("-", "−"))
    place = (
        f"row={quote(row.label, errors='replace')}&column={quote(column.short, errors='replace')}"
    )
    link = f"{quote(episodes_page(board))}#{place}" if board.origin else ""
    return replace(_mark_few_seeds(board, cell, [score]), note=", ".join(notes), link=link)


def _only_returns_differ(board: Leaderboard, column: Environment, score: Score) -> bool:
    """Return whether, in a user's game, another row has the same score and another return."""
    others = (other for _, other in board.results(column) if other.value == score.value)
    return any(other.reward != score.reward for other in others) and is_users_game(column.id)


def turn(table: Table) -> Table:
    """Return the first table with a line an environment and a column a row."""
    heads = (Header("Environment"), *(Header(row[1].text, row[1].title) for row in table.rows))
    names = {0: "Rank"} | {n: head.text for n, head in enumerate(table.headers) if n > 1}
    lines = ((label(name), *(row[column] for row in table.rows)) for column, name in names.items())
    return Table(heads, tuple(lines))


def is_pairwise(board: Leaderboard) -> bool:
    """Return whether ranks come from pairs of rows that share different environments."""
    return not board.shared and any(row.rivals for row in board.rows)


def _overall(board: Leaderboard) -> tuple[list[Header], list[list[Cell]]]:
    """Return the head of the macro mean and each row's cell, or no column at all."""
    if len(board.shared) < 2:
        return [], [[] for _ in board.rows]
    is_whole = len(board.shared) == len(board.columns)
    names = ", ".join(board.short_names[name] for name in board.shared)
    text = "Macro mean" if is_whole else f"Mean of {len(board.shared)} shared"
    if board.in_points:
        text = f"{'Mean' if is_whole else text}, % of max"
    cells = (
        _mark_few_seeds(
            board,
            mean_cell(row.shared_mean, strong=MEAN in row.ahead_in),
            [score for score in row.scores if score.environment in board.shared],
        )
        for row in board.rows
    )
    head = Header(text, f"Mean over the families of {names}; percent", "score-macro")
    return [head], [[cell] for cell in cells]


def _mark_few_seeds(board: Leaderboard, cell: Cell, members: Sequence[Score]) -> Cell:
    """Return a number with a mark if it lacks training seeds, where others in the table do not."""
    if cell.kind != "value" or not any(score.seeds_needed for score in members):
        return cell
    return cell if is_of_models_only(board.rows) else replace(cell, text=FEW_SEEDS_MARK + cell.text)


def _rank(row: Row, ranks: Mapping[str, int]) -> Cell:
    """Return a row's place among the different ``ranks`` of the rows shown, so none is skipped."""
    if row.anchor:
        return Cell(REFERENCE, 1e6, "A reference: it shows the range and has no rank", "reference")
    if row.earlier_tasks:
        return Cell(ABSENT, 1e9, "It played other tasks than the ranked rows", "missing")
    if row.control:
        return Cell(CONTROL, 5e5, "A control: it checks the learners and has no rank", "reference")
    if row.rank is None:
        return Cell(ABSENT, 1e5, row.too_few or row.reason or "", "missing")
    title = f"Clearly ahead of {row.wins} of the {row.rivals} rows that it is compared with"
    place = 1 + sorted(set(ranks.values())).index(row.rank)
    mark = "" if ranks.keys().isdisjoint(row.ties) else TIE_MARK
    return Cell(f"{mark}{place}", place, title, "value")


def row_label(row: Row) -> Cell:
    """Return the cell that names a row."""
    return Cell(row.label, row.label, scores.TINY_LABEL if row.tiny else "", "label")


def mean_cell(mean: Macro | FamilyMean | None, *, strong: bool = False) -> Cell:
    """Return the cell of a mean over environments."""
    if mean is None:
        return Cell("", None, "The row has not finished all of these environments", "missing")
    text, title = mean_text(mean.mean, mean.low, mean.high), interval_title(mean.low, mean.high)
    return Cell(text, mean.mean, title, "value", strong)


def score_cell(row: Row, column: Environment, *, in_points: bool = False) -> Cell:
    """Return the cell of a row on an environment; it is strong where it is clearly ahead.

    It shows percent, the return in a column of returns, or with ``in_points`` the game's points.
    """
    environment = column.name
    score = row.score(environment)
    if score is None and environment in row.unselected:
        return Cell(NOT_RUN, None, "In the matrix, and no run has chosen it", "missing")
    if score is None:
        return Cell(ABSENT, None, "Not in the matrix for this row", "missing")
    if score.status == "not_run":
        return Cell(NOT_RUN, None, score.reason or "", "missing")
    if score.value is None:
        return Cell(NO_RESULT, None, score.reason or "", "missing")
    text = mean_text(score.value, score.low, score.high)
    mark = TRAINING_DATA_MARK if score.on_training_data else ""
    title = interval_title(score.low, score.high)
    if returns := column.returns:
        text, title = return_text(returns.to_return(score.value), returns), "The mean return"
        if (
            score.low is not None
            and score.high is not None
            and score.low < score.high
            and returns.width
        ):
            ends = (return_text(returns.to_return(end), returns) for end in (score.low, score.high))
            text += f" [{', '.join(ends)}]"
    elif in_points:  # a footnote says for all rows that they play the game they were trained on
        most, points = score.max_score or 0.0, score.score or 0.0
        mark, text = "", points_text(points)
        if score.low is not None and score.high is not None and score.low != score.high:
            low, high = (points + most * (end - score.value) for end in (score.low, score.high))
            text += f" {interval_text(points, low, high)}"
        title = f"{percent(score.value)} % of {amount(most)} points. {title}"
    mark += CHANGED_MARK if score.agent_changed else ""
    if score.status == "unranked":
        return Cell(f"{mark}({text})", score.value, score.reason or "", "unranked")
    strong = environment in row.ahead_in
    return Cell(f"{mark}{text}", score.value, title, "value", strong)


def points_text(points: float, *, sign: bool = False) -> str:
    """Return game points with one decimal; with ``sign`` also a plus."""
    points = round(points, 1) + 0.0
    return f"{points:{'+' if sign and points else ''}.1f}".replace("-", "−")


def return_text(value: float, returns: ReturnRange, *, sign: bool = False) -> str:
    """Return a return, or a difference of two, to about a hundredth of its column's range."""
    decimals = max(1, 2 - math.floor(math.log10(returns.width or 1.0)))
    return f"{value:{'+' if sign and value else ''}z.{decimals}f}".replace("-", "−")


def metric_name(environment: Environment) -> str:
    """Return what the number of a column is called."""
    if environment.returns:
        return "Return"
    return "Success rate" if environment.metric == "success" else "Normalised score"


def link(environment: Environment) -> str:
    """Return the name of the definition of the environment's score."""
    return f"score-{environment.family}"
