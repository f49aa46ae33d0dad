"""From cells to a leaderboard: rows, columns, scores, comparisons, and what is missing.

The result is plain data: every file and the terminal show it, and none of them computes. The same
cells in any order give the same leaderboard. Names, ranks, learning curves and published figures
each have a module beside this one.
"""

import itertools
from collections import Counter
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np

from pz_bench import scores, stats
from pz_bench.cell import CellSpec, canonical
from pz_bench.claims import Claim
from pz_bench.layout import PublishedRow, TableLayout
from pz_bench.protocol.schema import Reference
from pz_bench.report.content import cell_warnings, games, means, pairs, ranking
from pz_bench.report.content.answer import add_answer
from pz_bench.report.content.board import (
    THRESHOLDS,
    Environment,
    FamilyMean,
    Leaderboard,
    Line,
    Origin,
    Remark,
    Row,
)
from pz_bench.report.content.curves import (
    Training,
    add_training_totals,
    held_out_curve,
    learning_curve,
)
from pz_bench.report.content.names import (
    choose_fullest,
    choosing_environments,
    column_namer,
    find_rows,
    group_cells,
    label_rows,
    model_name,
    place_of,
    player_name,
    player_settings,
    settings_text,
    short_name,
    stand_in,
    task_arguments,
    task_set_namer,
    without_engine_arguments,
)
from pz_bench.report.content.namesakes import tell_apart, with_folders
from pz_bench.report.content.parts import add_display_names, add_layout
from pz_bench.report.content.published import (
    column_figures,
    published_methods,
)
from pz_bench.report.content.replication import replicate, why_no_row
from pz_bench.report.content.short_names import shorten_rows
from pz_bench.report.content.standings import add_standings, describe_own_wording
from pz_bench.report.content.variants import Variants
from pz_bench.scores import Score, rounded
from pz_bench.scores.comparisons import is_same_code
from pz_bench.scores.instances import RowCells, find_env_row
from pz_bench.scores.returns import ReturnRange, scale_returns
from pz_bench.stats import Aggregate
from pz_bench.store import CellResult
from pz_envs import catalog
from pz_envs._version import version_key


def build(
    results: Sequence[CellResult],
    suite: str,
    title: str = "",
    training: Mapping[str, Training] | None = None,
    unselected: Sequence[CellSpec] = (),
    *,
    claims: Sequence[Claim] = (),
    controls: Sequence[str] = (),
    runs: Path | None = None,
    question: str = "",
    answer: str = "",
    tables: Sequence[TableLayout] = (),
    published: Sequence[PublishedRow] = (),
    reference: Reference | None = None,
    absent: Sequence[str] = (),
    display_names: Mapping[str, str] | None = None,
) -> Leaderboard:
    """Return the leaderboard of ``results``, whatever their order.

    Args:
        results: the cells of the suite, the ones not run among them.
        suite: the suite's name; files are called after it.
        title: a heading for people; the suite's name by default.
        training: cell id -> the steps of its training, where there were any.
        unselected: cells of the suite's matrix that no run has chosen. They add no row, and
            their places in the table read "not run".
        claims: what the matrix claims about its rows.
        controls: labels or algorithms of the rows that are controls, beside the built-in ones.
        runs: the store that holds the cells; with it the pages link to their episodes.
        question: what the matrix is meant to find out.
        answer: its written answer, with figures in braces.
        tables: the tables that the page opens with.
        published: figures of others, to stand under the rows.
        reference: the published leaderboard that ``published`` belongs to, and the rows join.
        absent: a sentence for each optional environment that was left out.
        display_names: what pages show in place of a row's label or a column's heading.

    Raises:
        ConfigError: a cell's environment does not exist.
    """
    named = tell_apart([*results, *map(CellResult, unselected)])
    cells, left_out = choose_fullest(named[: len(results)])
    cells, returns = _scale_returns(cells)
    column_of, tasks_of = column_namer(cells), task_set_namer(cells)
    columns = group_cells(cells, column_of)
    waiting = [_waiting_cell(cell, cells) for cell in named[len(results) :]]
    every = _environments(group_cells(waiting, column_of) | columns, choosing_environments(cells))
    every = [
        replace(column, metric="score_norm", returns=span)
        if (span := returns.get(column.name))
        else column
        for column in every
    ]
    environments = [column for column in every if column.name in columns]
    by_label = dict(label_rows(cells))
    lines: dict[str, Line] = {
        label: {name: RowCells(seeds) for name, seeds in group_cells(line, column_of).items()}
        for label, line in by_label.items()
    }
    named_controls = {label for name in controls for label in find_rows(by_label, name)}
    played = {
        tasks: {
            name: scores.played_by_most(column)
            for name, column in group_cells(alike, column_of).items()
        }
        for tasks, alike in group_cells(cells, tasks_of).items()
    }
    planned = _planned_columns(cells, waiting, column_of)
    variants = Variants(cells)
    rows = []
    for label, line in sorted(lines.items()):
        first = next(iter(line.values()))[0]
        earlier = tasks_of(first)
        lacking = set() if earlier else planned[id(first)] - line.keys()
        not_chosen = tuple(column.name for column in every if column.name in lacking)
        row = _row(label, line, environments, played[earlier], not_chosen, variants)
        is_control = label in named_controls or pairs.is_control(first.spec.algorithm)
        row_scores = tuple(
            add_training_totals(score, line[score.environment], training or {})
            for score in row.scores
        )
        rows.append(replace(row, scores=row_scores, earlier_tasks=earlier, control=is_control))
    rows = ranking.mark_too_few(shorten_rows(rows))
    shared = ranking.shared_environments(rows, environments)
    curves = (
        learning_curve(
            row.label,
            lines[row.label][column.name],
            score,
            training or {},
            columns[column.name],
        )
        for column, row in itertools.product(environments, rows)
        if (score := row.score(column.name)) is not None
    )
    board = Leaderboard(
        suite=suite,
        title=title or suite,
        level=stats.LEVEL,
        resamples=stats.RESAMPLES,
        environments=tuple(environments),
        rows=tuple(rows),
        comparisons=tuple(pairs.compare_with_baselines(rows, lines, environments)),
        left_out=(*left_out, *_steps_left_out(cells)),
        versions=_versions(cells),
        published=tuple(
            figure
            for column in environments
            for figure in column_figures(column.name, columns[column.name])
            if column.returns is None
        ),
        curves=tuple(filter(None, curves)),
        shared=tuple(column.name for column in shared),
        task_sets=tuple(sorted({cell.earlier_tasks for cell in cells} - {""})),
        unselected=tuple(column for column in every if column.name not in columns),
        against_random=tuple(pairs.compare_with_random(rows, lines, environments)),
        origin=None if runs is None else Origin(runs, lines),
        mixed_code=tuple(_find_mixed_code(lines, environments)),
        absent=tuple(absent),
    )
    if games.is_table_of_games(cells, environments, tables):
        board = _with_games(board, lines, training or {})
    board = _with_ranks(replicate(claims, board, lines, training or {}), lines, shared)
    if reference is not None:
        board = add_standings(board, lines, results, reference, published)
        published = published if any(table.subsets for table in tables) else ()
    else:  # a published leaderboard is in percent
        board = games.show_points(board, published)
        wording = (Remark(text, ()) for text in describe_own_wording(board, lines))
        board = replace(board, warnings=(*wording, *board.warnings))
    for name in () if unselected or absent else controls:
        if not find_rows(by_label, name):
            remark = Remark(f"`controls`: {why_no_row(name, (), by_label)}", ())
            board = replace(board, warnings=(remark, *board.warnings))
    board = add_answer(add_layout(board, lines, tables, published), lines, question, answer)
    return add_display_names(board, display_names or {}, is_whole=not (unselected or absent))


def _scale_returns(cells: Sequence[CellResult]) -> tuple[list[CellResult], dict[str, ReturnRange]]:
    """Return the cells in their order, and the range of each column that shows returns."""
    scaled: dict[int, CellResult] = {}
    returns: dict[str, ReturnRange] = {}
    for name, column in group_cells(cells, column_namer(cells)).items():
        changed, span = scale_returns(column)
        scaled |= dict(zip(map(id, column), changed, strict=True))
        returns |= {name: span} if span else {}
    return [scaled[id(cell)] for cell in cells], returns


def _find_mixed_code(
    lines: Mapping[str, Line], environments: Sequence[Environment]
) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Yield the columns whose rows were measured with different code, with their releases."""
    for column in environments:
        rows = [line[column.name] for line in lines.values() if column.name in line]
        if not is_same_code(*rows):
            players = (c for cells in rows for c in cells if c.spec.algorithm not in scores.ANCHORS)
            yield (
                column.name,
                tuple(sorted({cell.release for cell in players} - {""}, key=version_key)),
            )


def _with_ranks(
    board: Leaderboard, lines: Mapping[str, Line], shared: Sequence[Environment]
) -> Leaderboard:
    """Return the leaderboard with its rows ranked, and with what is listed in their order."""
    columns, listed = board.environments, means.Listed((*board.comparisons, *board.against_random))
    rows, comparisons, leads = ranking.rank_rows(board.rows, lines, columns, shared, listed)
    order = [row.label for row in rows]
    return replace(
        board,
        rows=rows,
        rank_comparisons=comparisons,
        leads=leads,
        held_out_curves=tuple(sorted(board.held_out_curves, key=lambda c: order.index(c.row))),
        warnings=(
            *cell_warnings.collect_warnings(rows, lines, columns),
            *cell_warnings.find_mixed_libraries(lines),
            *pairs.find_unequal_starts(rows, lines, columns),
        ),
        same_weights=tuple(cell_warnings.find_same_weights(rows, lines, columns)),
    )


def _with_games(
    board: Leaderboard, lines: Mapping[str, Line], training: Mapping[str, Training]
) -> Leaderboard:
    """Return the leaderboard with what only a table of games has."""
    curves = (
        held_out_curve(row.label, column.name, lines[row.label][column.name], training)
        for column in board.environments
        for row, _ in board.results(column)
    )
    limits = {score.max_turns for row in board.rows for score in row.scores}
    return replace(
        board,
        in_points=True,
        held_out_curves=tuple(filter(None, curves)),
        published_methods=tuple(published_methods(board.environments, limits)),
    )


def _waiting_cell(cell: CellResult, cells: Sequence[CellResult]) -> CellResult:
    """Return a cell that no run has chosen, with the labels of its row and column if these ran."""
    spec, player = cell.spec, player_name(cell)
    rows = {c.row_label for c in cells if (player_name(c), c.spec.model) == (player, spec.model)}
    columns = {
        c.column_label
        for c in cells
        if (c.spec.env, c.spec.env_kwargs) == (spec.env, spec.env_kwargs)
    }
    return replace(cell, row_label=min(rows, default=""), column_label=min(columns, default=""))


def _planned_columns(
    cells: Sequence[CellResult],
    waiting: Sequence[CellResult],
    column_of: Callable[[CellResult], str],
) -> dict[int, set[str]]:
    """Return, by ``id`` of each cell, the columns in which its row has ``waiting`` cells."""
    columns = {id(cell): column_of(cell) for cell in waiting}
    planned: dict[int, set[str]] = {}
    for _, row in label_rows([*cells, *waiting]):
        names = {columns[id(cell)] for cell in row if id(cell) in columns}
        planned |= dict.fromkeys(map(id, row), names)
    return planned


def _steps_left_out(cells: Sequence[CellResult]) -> Iterator[str]:
    """Yield a sentence for each training that ended early, and for each earlier best checkpoint."""
    with_best = {
        cell.identity["spec"]["trained_on"] for cell in cells if cell.spec.best and cell.episodes
    }
    for cell in cells:
        metrics, title = cell.train_metrics or {}, scores.portable(cell.title)
        if "planned_steps" not in metrics:
            continue
        steps, planned, best = (metrics[key] for key in ("steps", "planned_steps", "best_step"))
        if steps < planned:
            yield f"{title}: training was ended after step {steps} of {planned}"
        if best < steps and cell.id in with_best:
            yield f"{title}: the best checkpoint is that of step {best} of {steps}"


def _sample(cells: Sequence[CellResult]) -> CellResult:
    """Return a cell that knows its data, if one of them has started."""
    return next((cell for cell in cells if cell.identity), cells[0])


def _environments(
    columns: Mapping[str, list[CellResult]], choosing: Container[str]
) -> list[Environment]:
    """Return the columns in the order of the catalogue, each with a heading of its own.

    ``choosing`` is what ``choosing_environments`` returned.
    """
    positions = {row.id: position for position, row in enumerate(catalog.rows())}
    samples = {name: _sample(cells) for name, cells in columns.items()}
    kinds = {name: (c.spec.env, stand_in(c), c.column_label) for name, c in samples.items()}
    alike = Counter(kinds.values())
    shorts = {name: short_name(cell, alike[kinds[name]] == 1) for name, cell in samples.items()}
    uses = Counter(shorts.values())
    environments = [
        replace(
            _environment(name, shorts[name] if uses[shorts[name]] == 1 else name, cells),
            choose=place_of(cells[0]) in choosing,
        )
        for name, cells in columns.items()
    ]
    return sorted(
        environments, key=lambda column: (positions.get(column.id, len(positions)), column.name)
    )


def _environment(name: str, short: str, cells: Sequence[CellResult]) -> Environment:
    edition = stand_in(_sample(cells))
    row = find_env_row(cells)
    family = catalog.find_family(with_folders(cells[0], row.family, row.id))
    return Environment(
        name=name,
        id=row.name,
        short=short,
        family=family.name,
        family_title=family.title,
        metric=row.metric,
        score_definition=family.score,
        success_definition=family.success,
        turns_name=family.turns,
        seeds=tuple(sorted({cell.spec.seed for cell in cells})),
        data=_data(cells, "generated" if row.dataset else ""),
        stand_in=None if edition is None else scores.portable(edition.note),
        arguments=settings_text(without_engine_arguments(task_arguments(cells[0].spec))),
        fixed_seed=bool(cells[0].spec.env_kwargs.get("fixed_seed")),
        label=_sample(cells).column_label,
    )


def _data(cells: Sequence[CellResult], without: str) -> tuple[str, ...]:
    """Return the different data that cells with episodes played; ``without`` where there is none.

    Hashes are cut to eight digits.
    """
    texts = {
        ", ".join(f"{file} {cell.data[file][:8]}" for file in sorted(cell.data)) or without
        for cell in cells
        if cell.episodes
    }
    return tuple(sorted(filter(None, texts)))


def _row(
    label: str,
    line: Line,
    environments: Sequence[Environment],
    played: Mapping[str, Mapping[str, str]],
    unselected: tuple[str, ...],
    variants: Variants,
) -> Row:
    first = next(iter(line.values()))[0]
    spec = first.spec
    columns = [column for column in environments if column.name in line]
    row_scores = tuple(
        scores.score(
            line[column.name],
            replace(catalog.find(column.id), metric=column.metric),
            column.name,
            sorted({cell.spec.seed for cell in line[column.name]}),
            played[column.name],
            column.returns,
        )
        for column in columns
    )
    reason = _row_reason(row_scores, environments, unselected)
    settings = {
        canonical(player_settings(cell)): settings_text(player_settings(cell))
        for cells in line.values()
        for cell in cells
    }
    row = Row(
        label=label,
        algorithm=scores.portable(player_name(first)),
        model=model_name(first.run.get("model") or spec.model),
        settings=" | ".join(filter(None, (settings[key] for key in sorted(settings)))),
        anchor=spec.algorithm in scores.ANCHORS,
        trained=bool(spec.train) or spec.is_trained or bool(first.run or spec.run_method),
        tiny=spec.model == "tiny",
        rank=None,
        reason=reason,
        macro=None,
        scores=row_scores,
        unselected=unselected,
        settings_by_environment=tuple(
            (column.name, text)
            for column in columns
            if (text := settings_text(player_settings(line[column.name][0])))
        ),
        no_update=tuple(
            column.name
            for column in columns
            if all(map(cell_warnings.made_no_update, line[column.name]))
        ),
        walkthrough_lists=spec.env_kwargs.get("admissible_mode") == "survey",
        trained_on=tuple(
            (column.name, catalog.find(played_by.source.env).name)
            for column in columns
            if (played_by := line[column.name][0].spec).trained_on
        ),
        models=tuple(
            (column.name, model)
            for column in columns
            if (model := model_name(_find_start(line[column.name][0])))
        ),
        variants=tuple(
            (column.name, name) for column in columns if (name := variants.name(line[column.name]))
        ),
        no_search=tuple(
            (column.name, note)
            for column in columns
            if (note := variants.note_no_search(line[column.name]))
        ),
    )
    row = replace(row, families=tuple(_family_means(row, environments)))
    if reason:
        return row
    aggregate, profile = _spread(line, environments)
    return replace(
        row,
        macro=means.macro_mean(row, environments),
        task_mean=rounded(sum(score.value or 0.0 for score in row_scores) / len(row_scores)),
        aggregate=aggregate,
        profile=profile,
    )


def _find_start(cell: CellResult) -> str | None:
    """Return the model that a cell plays or trains; of a run's folder, the one that it began as."""
    return cell.run.get("model") or cell.spec._named_model


def _row_reason(
    row_scores: Sequence[Score], environments: Sequence[Environment], unselected: Sequence[str]
) -> str | None:
    """Return why a row has no macro mean: each environment it lacks, by kind of lack."""
    statuses: dict[str, str] = dict.fromkeys(unselected, "not_run")
    statuses |= {score.environment: score.status for score in row_scores}
    lacks: dict[str, list[str]] = {}
    for column in environments:
        status = statuses.get(column.name, "not planned")
        if status != "ranked":
            lacks.setdefault(status.replace("_", " "), []).append(column.short)
    return "; ".join(f"{lack}: {', '.join(names)}" for lack, names in lacks.items()) or None


def _family_means(row: Row, environments: Sequence[Environment]) -> Iterator[FamilyMean]:
    """Yield the means of the families that have several environments, all of them ranked."""
    families: dict[str, list[Environment]] = {}
    for column in environments:
        families.setdefault(column.family, []).append(column)
    for family, members in families.items():
        if len(families) > 1 and len(members) > 1 and (mean := means.macro_mean(row, members)):
            yield FamilyMean(family, mean.mean, mean.low, mean.high)


def _spread(
    line: Line, environments: Sequence[Environment]
) -> tuple[Aggregate | None, tuple[float, ...] | None]:
    """Return the IQM over seeds x environments, and the share of these runs above each threshold.

    Both are None for a suite of one environment.
    """
    runs = {
        column.name: np.nanmean(scores.matrix(line[column.name], column.metric), axis=1)
        for column in environments
    }
    if len(runs) < 2:
        return None, None
    aggregate = stats.aggregate(runs)
    iqm, low, high = map(rounded, aggregate[:3])
    profile = stats.performance_profile(runs, THRESHOLDS)
    return aggregate._replace(iqm=iqm, low=low, high=high), tuple(map(rounded, profile))


def _versions(cells: Sequence[CellResult]) -> dict[str, tuple[str, ...]]:
    """Return every version of everything that the played cells recorded, by name."""
    versions: dict[str, set[str]] = {}
    for cell in cells:
        if cell.episodes:
            for name, version in cell.versions.items():
                versions.setdefault(name, set()).add(str(version))
    return {name: tuple(sorted(versions[name], key=version_key)) for name in sorted(versions)}
