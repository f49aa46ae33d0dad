"""The first table of a leaderboard: a line a row, a column an environment."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from urllib.parse import quote

import numpy as np

from pz_bench.report.content.board import MEAN, MOST_COLUMNS, Environment, Leaderboard, Part, Row
from pz_bench.report.content.cell_warnings import NO_UPDATE
from pz_bench.report.content.cells import (
    TRAINED_ON,
    link,
    mean_cell,
    points_text,
    row_label,
    score_cell,
    unit_name,
    write_deviation,
)
from pz_bench.report.content.means import family_weights
from pz_bench.report.content.ranking import is_of_models_only
from pz_bench.report.content.short_names import list_column_models, name_heading
from pz_bench.report.prose.standings import describe_games, standing_table
from pz_bench.scores import Score
from pz_bench.scores.columns import dollars
from pz_bench.scores.returns import is_users_game
from pz_bench.texttable import (
    ABSENT,
    Bar,
    Cell,
    Header,
    Table,
    count,
    label,
    number_range,
    percent,
    split_interval,
)

HIGHEST = "highest published"

_PUBLISHED = Cell("published", 2e6, "Published by others, under other conditions", "reference")
_TRAINING_NOTE = (
    "The cost of training is that of one seed. Tokens are sampled ones; a prior samples none when "
    "it scores commands."
)
_MOST_TURNED_ROWS = 8
_MOST_LINES = 20
"""Environments in a first table that has a line for each."""


@dataclass(frozen=True, slots=True)
class Section:
    """A table of a page, with its heading and note."""

    anchor: str
    title: str
    table: Table
    note: str = ""
    column_notes: tuple[str, ...] = ()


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
    sections = [*standing_sections(board), *_part_sections(board, folded=False)]
    return sections or [Section("table", "", first_table(board))]


def folded_tables(board: Leaderboard) -> list[Section]:
    """Return the matrix's folded `tables`, and the details that the first tables leave out."""
    sections = [*_part_sections(board, folded=True), details_section(board)]
    return [section for section in sections if section.table.rows]


def _part_sections(board: Leaderboard, *, folded: bool) -> list[Section]:
    """Return the matrix's folded tables, or its open ones; the first is always open."""
    return [
        Section(
            f"table-{number}",
            part.title,
            first_table(board.select(part)),
            part.note,
            column_notes=tuple(list_column_notes(board, part)),
        )
        for number, part in enumerate(board.parts, start=1)
        if folded == (part.folded and number > 1)
    ]


def details_section(board: Leaderboard, columns: Sequence[Environment] | None = None) -> Section:
    """Return a line for each score that has a success rate, a search, retries or a cost.

    ``columns`` are those of the page's first table by default.
    """
    with_training = {
        (row.label, name)
        for part in board.parts
        if part.training
        for row in part.rows
        for name in part.columns
    }
    if columns is None:
        columns = () if board._has_standing and not with_training else headline_columns(board)
    lines = []
    for column in columns:
        for row, score in board.results(column):
            details = ", ".join(_list_details(board, column, score))
            training = _describe_training(score) * ((row.label, column.name) in with_training)
            if score.episodes and (details or training):
                value, _, closing = split_interval(score_cell(row, column))
                texts = (row.name, (value + closing) * bool(with_training), details, training)
                lines.append((label(column.heading), *map(Cell, texts)))
    heads = ("Environment", name_heading(board.rows), "Score", "Details", "Training")
    filled = [index for index in range(len(heads)) if any(line[index].text for line in lines)]
    table = Table(tuple(map(Header, heads)), tuple(lines)).select(filled)
    notes = [*explain_search(board, board.columns), *[_TRAINING_NOTE] * bool(with_training)]
    return Section("details", "Costs and details", table, " ".join(notes))


def explain_search(board: Leaderboard, columns: Sequence[Environment]) -> Iterator[str]:
    """Yield what the details of a search and of retries mean, where these columns have any."""
    shown = [score for column in columns for _, score in board.results(column)]
    if any(score.imagined_steps for score in shown):
        yield "Search steps: the world model's predictions in an episode."
    if any(score.searched and not score.imagined_steps for score in shown):
        yield "Searched: moves that the search chose."
    if any(score.improve is not None for score in shown):
        yield "Improve ratio: retries in training that beat their first attempt, for any reason."


def list_column_notes(board: Leaderboard, part: Part) -> list[str]:
    """Return each column's note behind its heading, and what subsets and deviations are."""
    notes = [f"{board.short_names[name]}: {note}" for name, note in part.column_notes]
    alone = board.select(part)
    if part.deviation:
        seeds = [len(score.seeds) for row in alone.rows for score in row.scores if score.seeds]
        notes.append(f"Mean ± sample standard deviation over seeds. Seeds: {number_range(seeds)}.")
    tasks = {c.name: [score.tasks for _, score in alone.results(c)] for c in alone.environments}
    sizes = [
        f"{column.heading} {number_range(tasks[column.name])}"
        for column in part.subsets
        if tasks[column.name] != tasks[column.subset_of]
    ]
    if sizes:
        notes.append(f"Subsets of the same episodes, with their tasks: {', '.join(sizes)}.")
    return notes


def standing_sections(board: Leaderboard) -> list[Section]:
    """Return the tables in which the rows stand among published ones."""
    return [
        Section(f"standing-{number}", "", standing_table(table), describe_games(table))
        for number, table in enumerate(board.standings.tables if board.standings else (), start=1)
    ]


def first_table(board: Leaderboard) -> Table:
    """Return the table that opens a page; a wide one has a line for each environment."""
    columns = headline_columns(board)
    table = headline(board, columns, details=False)
    return turn(table) if len(columns) > MOST_COLUMNS else table


def _is_added(board: Leaderboard, row: Row) -> bool:
    """Return whether ``pz-bench add`` has put the row into a published table."""
    line = board.origin.lines.get(row.label, {}) if board.origin else {}
    return any(cells[0].needs_all_columns for cells in line.values())


def headline(
    board: Leaderboard,
    columns: Sequence[Environment] | None = None,
    *,
    details: bool = True,
) -> Table:
    """Return each row's rank, name, macro mean and scores.

    There is a macro mean where all ranked rows share several environments. A row that has none of
    the columns is left out. Where a written answer folds columns away, so is a row without a score.

    Args:
        board: what to show.
        columns: the environments to show; ``headline_columns`` by default.
        details: a score has its success rate, its search and its dollars beside it.
    """
    columns = headline_columns(board) if columns is None else columns
    overall_head, overall = _overall(board)
    heads = [
        Header("Rank", "On the environments that rows share", "rank"),
        Header(name_heading(board.rows)),
        *overall_head,
        *(_head(board, column) for column in columns),
    ]

    def is_shown(row: Row) -> bool:
        if board.answer_columns and len(columns) < len(board.columns):
            return any(_has_value(row, column) for column in columns)
        return any(row.score(column.name) or column.name in row.unselected for column in columns)

    ranks = {row.label: row.rank for row in board.rows if is_shown(row) and row.rank is not None}
    lines = (
        (
            _rank(row, ranks),
            replace(row_label(row), text=row.name, strong=_is_added(board, row)),
            *cells,
            *(headline_cell(board, row, column, details=details) for column in columns),
        )
        for row, cells in zip(board.rows, overall, strict=True)
        if is_shown(row)
    )
    published = (
        (_PUBLISHED, name, *[Cell("", kind="missing")] * len(overall_head), *cells)
        for name, *cells in (*_highest_line(board, columns), *_quoted_lines(board, columns))
    )
    return Table(tuple(heads), (*lines, *published))


def _head(board: Leaderboard, column: Environment) -> Header:
    """Return a column's heading with its unit, once it has a score, and its own models."""
    notes = [unit_name(column)] * any(_has_value(row, column) for row in board.rows)
    # In a table of games the legend says so.
    notes += [TRAINED_ON] * (_is_trained_on(board, column) and not board.in_points)
    definition = link(column) if column.family in board.families else ""
    models = " or ".join(list_column_models(board.rows, column.name))
    note = " · ".join(filter(None, (", ".join(notes), models)))
    return Header(column.heading, column.name, definition, note)


def _is_trained_on(board: Leaderboard, column: Environment) -> bool:
    """Return whether every trained row of a column is scored on tasks of its training."""
    trained = [s for row, s in board.results(column) if row.trained and s.value is not None]
    return bool(trained) and all(score.on_training_data for score in trained)


def _highest_line(board: Leaderboard, columns: Sequence[Environment]) -> Iterator[list[Cell]]:
    """Yield the name and the cells of each game's highest published score, if there is any."""
    cells = []
    for column in columns:
        methods = [method for method in board.published_methods if column.name in method.points]
        if not methods or not column.max_points:
            cells.append(Cell(ABSENT, kind="missing"))
            continue
        # Of equal scores, the one from the fewest steps is the hardest to match.
        best = min(methods, key=lambda m: (-m.points[column.name], m.env_steps or float("inf")))
        facts = [best.name, *([f"{best.env_steps:,} steps"] if best.env_steps else [])]
        facts += ["best of a run"] * best.metric.startswith("best")
        points, title = best.points[column.name], f"{best.metric}. {best.source}"
        bar = Bar(points / column.max_points)
        note = ", ".join(facts)
        cells.append(Cell(points_text(points), bar.value, title, "value", note=note, bar=bar))
    if any(cell.bar for cell in cells):
        yield [label(HIGHEST), *cells]


def _quoted_lines(board: Leaderboard, columns: Sequence[Environment]) -> Iterator[list[Cell]]:
    """Yield the name and the cells of each system that the matrix quotes in these columns."""
    names = [column.name for column in columns]
    systems: dict[tuple[str, str], dict[str, Cell]] = {}
    for figure in board.quoted:
        if figure.environment in names:
            bar = None if figure.value is None else Bar(figure.value)
            cell = Cell(figure.printed, figure.value, figure.source, "value", bar=bar)
            systems.setdefault((figure.system, figure.source), {})[figure.environment] = cell
    for (system, source), cells in systems.items():
        figures = (cells.get(name, Cell(ABSENT, kind="missing")) for name in names)
        yield [Cell(system, system, source, "label"), *figures]


def _has_value(row: Row, column: Environment) -> bool:
    score = row.score(column.name)
    return score is not None and score.value is not None


def shows_success(board: Leaderboard, column: Environment) -> bool:
    """Return whether a column's scores give partial credit, so that success stands beside them.

    Beside points and returns it does so only where a game was won.
    """
    results = [score for _, score in board.results(column)]
    is_won = any(score.success_rate for score in results)
    if column.returns:
        return is_won
    return any(score.is_partial for score in results) and (is_won or not column.max_points)


def episodes_page(board: Leaderboard) -> str:
    """Return the file name of the page that shows the table's episodes."""
    return f"{board.suite}-episodes.html"


def headline_cell(
    board: Leaderboard, row: Row, column: Environment, *, details: bool = True
) -> Cell:
    """Return a score with the marks that change how it reads, and a link to its episodes."""
    is_said = board.in_points or (row.trained and _is_trained_on(board, column))
    cell, score = score_cell(row, column, marks_training=not is_said), row.score(column.name)
    if score is None or not score.episodes:
        return cell
    notes = [cell.note, _few_seeds(board, row, [score]), NO_UPDATE * (column.name in row.no_update)]
    notes = [*_list_variant_notes(row, column), *notes]
    model = row.find_unnamed_model(column.name)
    if model and model not in list_column_models(board.rows, column.name):
        notes.insert(0, f"from {model}")
    if details:
        notes = [*_list_details(board, column, score), *notes]
    if score.reward is not None and _only_returns_differ(board, column, score):
        notes.append(f"return {score.reward:z.4g}".replace("-", "−"))
    place = (
        f"row={quote(row.label, errors='replace')}&column={quote(column.short, errors='replace')}"
    )
    episodes = f"{quote(episodes_page(board))}#{place}"
    episodes = episodes if board.origin and not column.subset_of else ""
    return replace(cell, note=", ".join(filter(None, notes)), link=episodes)


def _list_variant_notes(row: Row, column: Environment) -> Iterator[str]:
    """Yield what ran in a column, as far as the row's name would suggest something else."""
    variant = dict(row.variants).get(column.name, "")
    if variant not in row.name and row.name.casefold().startswith(row.algorithm):
        yield variant.removeprefix(f"{row.algorithm} ")
    if (no_search := dict(row.no_search).get(column.name, "")) not in row.name:
        yield no_search


def _list_details(board: Leaderboard, column: Environment, score: Score) -> Iterator[str]:
    if score.success_rate is not None and shows_success(board, column):
        yield f"{percent(score.success_rate)} % won"
    if score.imagined_steps:
        yield f"{score.imagined_steps:,.0f} search steps"
    elif score.searched:
        yield f"{100 * score.searched:.0f} % searched"
    if score.retries_per_loss is not None:
        yield f"{score.retries_per_loss:.2f} retries per loss"
    if score.improve is not None:
        yield f"improve ratio {percent(score.improve)} %"
    if score.usd is not None:
        yield dollars(score.usd - (score.training_usd or 0.0))
    if score.training_usd is not None:
        yield f"training {dollars(score.training_usd)}"


def _describe_training(score: Score) -> str:
    """Return ``320 episodes, 960 turns, 240k tokens, 95 CPU-s``, without what is 0 or unknown."""
    sizes = []
    if episodes := round(score.training_episodes or 0):
        sizes.append(f"{episodes:,} episode{'s' * (episodes != 1)}")
    for size, unit in ((score.training_turns, "turns"), (score.training_tokens, "tokens")):
        if size:
            sizes.append(f"{size / 1000:,.0f}k {unit}" if size >= 10_000 else f"{size:,.0f} {unit}")
    if seconds := score.training_cpu_seconds:
        sizes.append(f"{max(seconds, 1):,.0f} CPU-s")
    return ", ".join(sizes)


def _only_returns_differ(board: Leaderboard, column: Environment, score: Score) -> bool:
    """Return whether, in a user's game, another row has the same score and another return."""
    others = (other for _, other in board.results(column) if other.value == score.value)
    return any(other.reward != score.reward for other in others) and is_users_game(column.id)


def turn(table: Table) -> Table:
    """Return the first table with a line an environment and a column a row."""
    heads = (Header("Environment"), *(Header(row[1].text, row[1].title) for row in table.rows))
    lines = (
        (
            replace(label(head.text), note=head.note),
            *(row[column] for row in table.rows),
        )
        for column, head in enumerate(table.headers)
        if column != 1
    )
    return Table(heads, tuple(lines))


def is_pairwise(board: Leaderboard) -> bool:
    """Return whether ranks come from pairs of rows that share different environments."""
    return not board.shared and any(row.rivals for row in board.rows)


def _overall(board: Leaderboard) -> tuple[list[Header], list[list[Cell]]]:
    """Return the head of the macro mean and each row's cell, or no column at all."""
    if not board.has_percent_mean(board.shared):
        return [], [[] for _ in board.rows]
    is_whole = len(board.shared) == len(board.columns)
    names = ", ".join(board.short_names[name] for name in board.shared)
    text = "Macro mean" if is_whole else f"Mean of {len(board.shared)} shared"
    has_points = any(board.column(name).max_points for name in board.shared)
    unit = "% of max" if has_points else "%"
    cells = []
    for row in board.rows:
        cell = mean_cell(row.shared_mean, strong=MEAN in row.ahead_in)
        members = [score for score in row.scores if score.environment in board.shared]
        if row.shared_mean and board.column(board.shared[0]).shows_deviation:
            text = percent(row.shared_mean.mean) + write_deviation(_mean_by_seed(board, members))
            cell = replace(cell, text=text, title=cell.text)
        cells.append([replace(cell, note=_few_seeds(board, row, members) if cell.bar else "")])
    return [Header(text, f"Mean over the families of {names}", "score-macro", unit)], cells


def _mean_by_seed(board: Leaderboard, members: Sequence[Score]) -> list[float]:
    """Return each seed's macro mean over these scores; none unless all have the same seeds."""
    if len({score.seeds for score in members}) > 1:
        return []
    weights = family_weights([board.column(score.environment) for score in members])
    return list(map(float, np.dot(weights, [score.seed_values for score in members])))


def _few_seeds(board: Leaderboard, row: Row, members: Sequence[Score]) -> str:
    """Return "1 seed" where scores lack training seeds, unless the row or the page says so."""
    few = [len(s.seeds) for s in members if s.seeds_needed and s.status == "ranked"]
    if not few or row.too_few or is_of_models_only(board.rows):
        return ""
    return count(min(few), "seed")


def _rank(row: Row, ranks: Mapping[str, int]) -> Cell:
    """Return a row's place among the different ``ranks`` of the rows shown, so none is skipped."""
    if row.anchor:
        return Cell("reference", 1e6, "It shows the range and has no rank", "reference")
    if row.earlier_tasks:
        return Cell("no rank", 1e9, "It played other tasks than the ranked rows", "missing")
    if row.control:
        return Cell("control", 5e5, "It checks the learners and has no rank", "reference")
    if row.rank is None:
        words = "few seeds" if row.too_few else "no rank"
        return Cell(words, 1e5, row.too_few or row.reason or "", "missing")
    title = f"Clearly ahead of {row.wins} of the {row.rivals} rows that it is compared with"
    place = 1 + sorted(set(ranks.values())).index(row.rank)
    tie = "" if ranks.keys().isdisjoint(row.ties) else " (tie)"
    if tie and all(score.low is None for score in row.scores):
        return Cell("untested", place, "Without an interval, nothing can be tested", "missing")
    return Cell(f"{place}{tie}", place, title, "value")
