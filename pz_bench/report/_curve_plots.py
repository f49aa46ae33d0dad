"""Plots of learning curves: one panel an environment, one smoothed line a row.

A band goes from the lowest to the highest seed, and diamonds mark evaluations. Curves by sampled
tokens and by hours are in the leaderboard's JSON. A table of games shows its evaluations by
environment steps instead, because its training episodes explore.
"""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Any

import numpy as np
from matplotlib.figure import Figure
from matplotlib.ticker import FuncFormatter, MaxNLocator

from pz_bench import stats
from pz_bench.report import _canvas
from pz_bench.report._board import Curve, HeldOutCurve, Leaderboard
from pz_bench.report.tables import number_range

_MEASURES = {
    "success": "success, %",
    "reward": "reward per episode",
    "imitation": "chance of the expert's token, %",
}
_FEWEST_TO_SMOOTH = 8


def trained_environments(board: Leaderboard) -> list[str]:
    """Return the environments whose curves are drawn; those where all stay at 0 come last."""
    curves = board.held_out_curves or board.curves
    names = dict.fromkeys(curve.environment for curve in curves)
    moving = {curve.environment for curve in curves if any(curve.values)}
    return sorted(names, key=lambda name: name not in moving)[: _canvas.MOST_PANELS]


def training_panels(board: Leaderboard) -> list[_canvas.Panel]:
    """Return a panel of learning curves for each environment that has any."""
    panels = []
    for name in trained_environments(board):
        measure = "points" if board.held_out_curves else _MEASURES[_curves(board, name)[0].measure]
        alt = f"{board.short_names[name]}: {measure} by step: {', '.join(_labels(board, name))}"
        draw = functools.partial(training_figure, board, [name])
        panels.append(_canvas.panel(f"{board.suite} {name} training", alt, draw))
    return panels


def training_figure(board: Leaderboard, environments: Sequence[str]) -> Figure:
    """Return a figure with a panel for each environment."""
    figure, grid = _canvas.line_sheet([_labels(board, name) for name in environments])
    for axes, name in zip(grid, environments, strict=True):
        if board.held_out_curves:
            _draw_held_out(axes, board, name)
        else:
            _draw(axes, board, _curves(board, name))
    return figure


def _labels(board: Leaderboard, environment: str) -> list[str]:
    """Return the names in one panel's legend."""
    if not board.held_out_curves:
        return [curve.row for curve in _curves(board, environment)]
    curves = _held_out_curves(board, environment)
    return [*(curve.row for curve in curves), *_random_levels(board, environment)]


def _held_out_curves(board: Leaderboard, environment: str) -> list[HeldOutCurve]:
    """Return the held-out curves of one panel, in the order of the table."""
    curves = [curve for curve in board.held_out_curves if curve.environment == environment]
    return curves[: _canvas.MOST_ROWS]


def _random_levels(board: Leaderboard, environment: str) -> dict[str, float]:
    """Return label -> points of random play in a game."""
    results = ((row, row.score(environment)) for row in board.rows if row.algorithm == "random")
    return {row.label: score.score for row, score in results if score and score.score is not None}


def _draw_held_out(axes: Any, board: Leaderboard, environment: str) -> None:
    # A row keeps its dashes in every panel, and ranked rows get the solid lines.
    order = [row.label for row in board.rows]
    styles = _canvas.line_styles(board, order, order=order.index)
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
    axes.xaxis.set_major_locator(MaxNLocator(5, integer=True, steps=[1, 2, 2.5, 5, 10]))
    axes.xaxis.set_major_formatter(FuncFormatter(lambda steps, _: f"{steps:,.0f}"))
    axes.yaxis.set_major_locator(MaxNLocator(5, steps=[1, 2, 2.5, 5, 10]))
    axes.set_xlabel("environment steps")
    axes.set_ylabel("points in evaluation")
    _canvas.finish(axes, _canvas.name(board.short_names[environment]), grid="both")
    _canvas.legend(axes, lines, _labels(board, environment))


def _curves(board: Leaderboard, environment: str) -> list[Curve]:
    """Return the curves of one panel, best end first.

    They have one unit: curves of imitation are drawn only where there are no others.
    """
    curves = [curve for curve in board.curves if curve.environment == environment]
    measure = min((curve.measure for curve in curves), key=list(_MEASURES).index)
    alike = (curve for curve in curves if curve.measure == measure)
    return sorted(alike, key=lambda curve: (-_end(curve), curve.row))[: _canvas.MOST_ROWS]


def _end(curve: Curve) -> float:
    return curve.evaluations[-1][1] if curve.evaluations else curve.values[-1]


def _draw(axes: Any, board: Leaderboard, curves: Sequence[Curve]) -> None:
    measure, labels = curves[0].measure, [curve.row for curve in curves]
    scale = 1.0 if measure == "reward" else 100.0
    styles = _canvas.line_styles(board, labels)
    opacity = min(0.18, 0.5 / len(curves))  # many bands would hide the lines
    lines = []
    for curve in curves:
        style = styles[curve.row]
        colour, marker = style["color"], "." if len(curve.steps) == 1 else ""
        lines += axes.plot(curve.steps, scale * smooth(curve.values), marker=marker, **style)
        if curve.seeds > 1:
            band = (scale * smooth(values) for values in (curve.low, curve.high))
            axes.fill_between(curve.steps, *band, color=colour, alpha=opacity, linewidth=0)
        if curve.evaluations:
            steps, values = np.transpose(curve.evaluations)
            axes.plot(steps, scale * values, "D", color=colour, markersize=4.5, clip_on=False)
    low, high = min(axes.dataLim.y0, 0.0), max(axes.dataLim.y1, 0.0)
    room = 0.08 * (high - low) or scale
    top = high + room if measure == "reward" else min(high + room, 102.0)
    axes.set_ylim(low - 0.02 * (top - low), top)
    axes.set_xlim(left=0)
    axes.xaxis.set_major_locator(MaxNLocator(5, integer=True))
    axes.yaxis.set_major_locator(MaxNLocator(5, steps=[1, 2, 2.5, 5, 10]))
    limits = [curve.turn_limit for curve in curves if curve.turn_limit]
    cut = f" (turn limit {number_range(limits)}, less than in evaluation)" if limits else ""
    axes.set_xlabel(f"training steps{cut}")
    axes.set_ylabel(_MEASURES[measure])
    _canvas.finish(axes, _canvas.name(board.short_names[curves[0].environment]), grid="both")
    _canvas.legend(axes, lines, labels)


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
