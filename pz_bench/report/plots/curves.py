"""Plots of learning curves: one panel an environment, or a small one a row where they crowd.

A panel has one protocol: training episodes, or the evaluations during training. Its axis is the
episodes played, since a step means something else in each method. A band goes from the lowest to
the highest seed. Percentages all have one scale, and so have rewards up to 1. A table of games
shows its evaluations by environment steps, because its training episodes explore.
"""

import functools
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
from matplotlib.figure import Figure

from pz_bench import stats
from pz_bench.report.content.board import Curve, HeldOutCurve, Leaderboard
from pz_bench.report.content.curves import MEASURES
from pz_bench.report.plots import canvas
from pz_bench.texttable import number_range

_LEAST_SPAN = 0.2
"""The shortest axis, as a share of the full score. On a shorter one noise looks like a gain."""

_FEWEST_TO_SMOOTH = 8
_MOST_IN_A_PANEL = 6
_MOST_SMALL_PANELS = 28


def trained_environments(board: Leaderboard) -> list[str]:
    """Return the environments whose curves are drawn; those where all stay at 0 come last.

    Of more than fit, those that the written answer names are drawn alone, in its order.
    """
    curves = board.held_out_curves or board.curves
    names = dict.fromkeys(curve.environment for curve in curves)
    named = [name for name in board.answer_columns if name in names]
    if named and len(names) > canvas.MOST_PANELS:
        return named[: canvas.MOST_PANELS]
    moving = {curve.environment for curve in curves if any(curve.values)}
    return sorted(names, key=lambda name: name not in moving)[: canvas.MOST_PANELS]


def training_sheets(board: Leaderboard) -> list[list[str]]:
    """Return the environments of each figure of curves; the first is the one that opens a page.

    A crowded environment has a figure to itself, and the others share one.
    """
    # A further test set has no curves: they are in the column that its environment was trained in.
    ids = {column.name: column.id for column in board.environments}
    named = [
        name
        for column in board.answer_columns
        for name in (column, *ids)
        if ids[name] == ids[column]
    ]
    names = trained_environments(board)
    crowded = [name for name in names if is_crowded(board, name)]
    sheets = [[name] for name in crowded] + [[name for name in names if name not in crowded]]

    def weight(sheet: list[str]) -> tuple[int, int]:
        first = min((named.index(name) for name in sheet if name in named), default=len(named))
        return first, -sum(curve.environment in sheet for curve in board.curves)

    return sorted(filter(None, sheets), key=weight)


def is_crowded(board: Leaderboard, environment: str) -> bool:
    """Return whether an environment has too many curves for one panel."""
    return not board.held_out_curves and len(_curves(board, environment)) > _MOST_IN_A_PANEL


def plot_curves(
    draw: Callable[[Leaderboard, Sequence[str]], Figure],
    board: Leaderboard,
    environments: Sequence[str],
) -> canvas.Plot:
    """Return the plot that ``draw`` makes of the curves in these environments."""
    every = board.held_out_curves or board.curves
    curves = [curve for curve in every if curve.environment in environments]
    # The dashes of a held-out curve depend on all rows.
    labels = board.row_names if board.held_out_curves else {curve.row for curve in curves}
    columns = [(board.short_names[name], _random_levels(board, name)) for name in environments]
    content = columns, curves, canvas.describe_rows(board, labels)
    return canvas.Plot(functools.partial(draw, board, environments), content)


def name_sheets(board: Leaderboard) -> dict[str, list[str]]:
    """Return ``training_sheets`` by the names that their files have behind the suite's."""
    sheets = enumerate(training_sheets(board), start=1)
    return {"training" if number == 1 else f"training-{number}": sheet for number, sheet in sheets}


def training_figure(board: Leaderboard, environments: Sequence[str]) -> Figure:
    """Return a figure with a panel for each environment; a crowded one must come alone."""
    if is_crowded(board, environments[0]):
        return _small_panels(board, environments[0])
    figure, grid = canvas.line_sheet([_labels(board, name) for name in environments])
    for axes, name in zip(grid, environments, strict=True):
        if board.held_out_curves:
            _draw_held_out(axes, board, name)
        else:
            _draw(axes, board, _curves(board, name))
    return figure


def evaluated_environments(board: Leaderboard) -> list[str]:
    """Return the environments on which a row was evaluated several times during its training."""
    names = [] if board.held_out_curves else trained_environments(board)
    return [name for name in names if _evaluated(board, name)]


def evaluation_figure(board: Leaderboard, environments: Sequence[str]) -> Figure:
    """Return a figure with a panel of the evaluations during training for each environment."""
    panels = [_evaluated(board, name) for name in environments]
    figure, grid = canvas.line_sheet([[board.row_names[c.row] for c in own] for own in panels])
    for axes, curves in zip(grid, panels, strict=True):
        labels, scale = [curve.row for curve in curves], _scale(curves)
        styles, lines = canvas.line_styles(board, labels), []
        # Steps are the usual axis, and a fair one where a step is as long in every row.
        by_episodes = _by_episodes(curves) and len({c.episodes[0] / c.steps[0] for c in curves}) > 1
        for curve in curves:
            at, values, low, high = _list_evaluations(curve, by_episodes=by_episodes)
            style = styles[curve.row]
            lines += axes.plot(at, scale * values, marker="o", markersize=3, **style)
            axes.fill_between(at, scale * low, scale * high, color=style["color"], alpha=0.13, lw=0)
        _finish(axes, board, curves, "evaluation")
        axes.set_xlabel("training episodes" if by_episodes else "training steps")
        canvas.legend(axes, lines, canvas.row_names(board, labels))
    return figure


def _list_evaluations(curve: Curve, *, by_episodes: bool) -> stats.Floats:
    """Return [4, N]: each evaluation's position, mean, lowest and highest seed, from step 0."""
    steps, values = zip(*curve.evaluations, strict=True)
    bands = curve.evaluation_bands or zip(values, values, strict=True)
    at = curve.evaluation_episodes if by_episodes else steps
    points = [(x, value, *band) for x, value, band in zip(at, values, bands, strict=True)]
    start = curve.evaluation_start
    return np.transpose(points if start is None else [(0.0, start, start, start), *points])


def _evaluated(board: Leaderboard, environment: str) -> list[Curve]:
    curves = [curve for curve in _curves(board, environment) if curve.is_evaluated]
    controls = {row.label for row in board.rows if row.control}
    return [c for n, c in enumerate(curves) if n < canvas.MOST_ROWS or c.row in controls]


def _labels(board: Leaderboard, environment: str) -> list[str]:
    """Return the names in one panel's legend."""
    if not board.held_out_curves:
        return [board.row_names[curve.row] for curve in _curves(board, environment)]
    curves = _held_out_curves(board, environment)
    return [*(board.row_names[curve.row] for curve in curves), *_random_levels(board, environment)]


def _held_out_curves(board: Leaderboard, environment: str) -> list[HeldOutCurve]:
    """Return the held-out curves of one panel, in the order of the table."""
    curves = [curve for curve in board.held_out_curves if curve.environment == environment]
    return curves[: canvas.MOST_ROWS]


def _random_levels(board: Leaderboard, environment: str) -> dict[str, float]:
    """Return label -> points of random play in a game."""
    results = ((row, row.score(environment)) for row in board.rows if row.algorithm == "random")
    return {row.label: score.score for row, score in results if score and score.score is not None}


def _draw_held_out(axes: Any, board: Leaderboard, environment: str) -> None:
    # A row keeps its dashes in every panel, and ranked rows get the solid lines.
    order = [row.label for row in board.rows]
    styles = canvas.line_styles(board, order, order=order.index)
    lines = []
    for curve in _held_out_curves(board, environment):
        style, steps = styles[curve.row], curve.env_steps
        lines += axes.plot(steps, curve.values, **style)
        axes.fill_between(steps, curve.low, curve.high, color=style["color"], alpha=0.13, lw=0)
        axes.plot(steps[-1], curve.values[-1], "o", color=style["color"], ms=4, clip_on=False)
    for label, level in _random_levels(board, environment).items():
        lines.append(axes.axhline(level, **styles[label] | {"linewidth": 1.0, "zorder": 1}))
    low, high = min(axes.dataLim.y0, 0.0), max(axes.dataLim.y1, 1.0)
    axes.set_ylim(low - 0.03 * (high - low), high + 0.06 * (high - low))
    axes.set_xlim(left=0)
    canvas.set_curve_ticks(axes)
    axes.set_xlabel("environment steps")
    axes.set_ylabel("points in evaluation")
    canvas.finish(axes, canvas.name(board.short_names[environment]), grid="both")
    canvas.legend(axes, lines, _labels(board, environment))


def _curves(board: Leaderboard, environment: str) -> list[Curve]:
    """Return the curves of one environment, best end first: of the best rows and the controls.

    They have one unit: curves of imitation are drawn only where there are no others.
    """
    curves = [curve for curve in board.curves if curve.environment == environment]
    measure = min((curve.measure for curve in curves), key=list(MEASURES).index)
    alike = (curve for curve in curves if curve.measure == measure)
    ordered = sorted(alike, key=lambda curve: (-smooth(curve.values)[-1], curve.row))
    controls = {row.label for row in board.rows if row.control}
    return [c for n, c in enumerate(ordered) if n < _MOST_SMALL_PANELS or c.row in controls]


def _small_panels(board: Leaderboard, environment: str) -> Figure:
    """Return a figure with a small panel for each row, in the table's order, on common axes."""
    rows = {row.label: row for row in board.rows}
    curves = sorted(_curves(board, environment), key=lambda curve: list(rows).index(curve.row))
    scale, ink, by_episodes = _scale(curves), canvas.colours(board), _by_episodes(curves)
    lines = [(c.episodes if by_episodes else c.steps, scale * smooth(c.values)) for c in curves]
    bands = [[scale * smooth(end or c.values) for end in (c.low, c.high)] for c in curves]
    low, high = min(band[0].min() for band in bands), max(band[1].max() for band in bands)
    room = 0.08 * (high - low) or 1.0
    measure = MEASURES[curves[0].measure].format("training")
    unit = "episodes" if by_episodes else "steps"
    title = f"{canvas.name(board.short_names[environment])}: {measure}, by training {unit}"
    if limits := [curve.turn_limit for curve in curves if curve.turn_limit]:
        title += f" (turn limit {number_range(limits)})"
    figure, grid = canvas.small_sheet(len(curves), title)
    for axes, curve, (at, values), band in zip(grid, curves, lines, bands, strict=True):
        for other in lines:
            axes.plot(*other, color=canvas.RULE, linewidth=0.5, alpha=0.35)
        axes.fill_between(at, *band, color=ink[curve.row], alpha=0.2, linewidth=0)
        axes.plot(at, values, color=ink[curve.row], linewidth=1.8, marker="." * (len(at) == 1))
        axes.set_xlim(0, max(at[-1] for at, _ in lines))
        axes.set_ylim(low - room, high + room)
        canvas.set_curve_ticks(axes, x_intervals=3, y_intervals=4)
        axes.set_title(
            canvas.name(rows[curve.row].name, 28), loc="left", y=1.0, fontsize=8.5, pad=3
        )
        axes.grid(axis="y")
        axes.patch.set_alpha(0)
    return figure


def _scale(curves: Sequence[Curve]) -> float:
    return 1.0 if curves[0].measure == "reward" else 100.0


def _by_episodes(curves: Sequence[Curve]) -> bool:
    return all(curve.episodes for curve in curves)


def _draw(axes: Any, board: Leaderboard, curves: Sequence[Curve]) -> None:
    labels, scale = [curve.row for curve in curves], _scale(curves)
    styles = canvas.line_styles(board, labels)
    opacity = min(0.18, 0.5 / len(curves))  # many bands would hide the lines
    lines = []
    for curve in curves:
        style, at = styles[curve.row], curve.episodes if _by_episodes(curves) else curve.steps
        marker = "." if len(at) == 1 else ""
        lines += axes.plot(at, scale * smooth(curve.values), marker=marker, **style)
        if curve.seeds > 1:
            band = (scale * smooth(values) for values in (curve.low, curve.high))
            axes.fill_between(at, *band, color=style["color"], alpha=opacity, linewidth=0)
    _finish(axes, board, curves, "training")
    if limits := [curve.turn_limit for curve in curves if curve.turn_limit]:
        axes.set_xlabel(f"{axes.get_xlabel()} (turn limit {number_range(limits)})")
    canvas.legend(axes, lines, canvas.row_names(board, labels))


def _finish(axes: Any, board: Leaderboard, curves: Sequence[Curve], protocol: str) -> None:
    """Give a panel of curves its limits, its ticks and its names."""
    measure = curves[0].measure
    low, high = min(axes.dataLim.y0, 0.0), axes.dataLim.y1
    whole = _scale(curves)  # rewards up to 1 are shares too
    top = 1.02 * whole if high <= 1.001 * whole else high + 0.08 * (high - low)
    drawn = {curve.row for curve in curves}
    if canvas.list_further_arms(row for row in board.rows if row.label in drawn):
        # The arms of an ablation lie close together, so the axis fits them.
        least = _LEAST_SPAN * whole
        low = min(axes.dataLim.y0, max(high - least, 0.0))
        top = low + 1.04 * max(high - low, least)
    axes.set_ylim(low - 0.02 * (top - low), top)
    axes.set_xlim(left=0)
    canvas.set_curve_ticks(axes)
    axes.set_xlabel("training episodes" if _by_episodes(curves) else "training steps")
    axes.set_ylabel(MEASURES[measure].format(protocol))
    canvas.finish(axes, canvas.name(board.short_names[curves[0].environment]), grid="both")


def smooth(values: Sequence[float]) -> stats.Floats:
    """Return a centred moving average over about a fifth of the points; few points stay as is."""
    points = np.asarray(values, dtype=np.float64)
    if len(points) < _FEWEST_TO_SMOOTH:
        return points
    window = np.ones(2 * max(1, len(points) // 10) + 1)
    smoothed: stats.Floats = np.convolve(points, window, "same") / np.convolve(
        np.ones_like(points), window, "same"
    )
    return smoothed
