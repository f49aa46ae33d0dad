"""Plots of the score against the simulations of a move: a panel for each environment."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

import numpy as np
from matplotlib.figure import Figure
from matplotlib.ticker import NullLocator

from pz_bench.report.content.board import Environment, Leaderboard
from pz_bench.report.content.cells import unit_name
from pz_bench.report.plots import canvas

_MOST_TICKS = 10


class _Line(NamedTuple):
    """A curve with its scores and their intervals, in 0..1."""

    name: str
    simulations: tuple[int, ...]
    values: list[float | None]
    low: list[float | None]
    high: list[float | None]
    style: Mapping[str, Any]


def list_searched_columns(board: Leaderboard) -> list[Environment]:
    """Return the columns that have a panel."""
    names = dict.fromkeys(curve.environment for curve in board.simulation_curves)
    return [board.column(name) for name in names][: canvas.MOST_PANELS]


def plot_simulations(board: Leaderboard, columns: Sequence[Environment]) -> canvas.Plot:
    """Return the plot with a panel for each of these columns."""
    panels = {column: _list_lines(board, column) for column in columns}
    return canvas.Plot(partial(_draw_figure, panels), panels)


def _list_lines(board: Leaderboard, column: Environment) -> list[_Line]:
    curves = [curve for curve in board.simulation_curves if curve.environment == column.name]
    scores = {row.label: score for row, score in board.results(column)}
    first_rows = [curve.rows[0] for curve in curves]
    styles = canvas.line_styles(board, first_rows, order=first_rows.index)
    return [
        _Line(
            name=curve.name,
            simulations=curve.simulations,
            values=[scores[row].value for row in curve.rows],
            low=[scores[row].low for row in curve.rows],
            high=[scores[row].high for row in curve.rows],
            style=styles[curve.rows[0]],
        )
        for curve in curves[: canvas.MOST_ROWS]
    ]


def _draw_figure(panels: Mapping[Environment, Sequence[_Line]]) -> Figure:
    figure, grid = canvas.line_sheet([[line.name for line in lines] for lines in panels.values()])
    for axes, (column, lines) in zip(grid, panels.items(), strict=True):
        _draw_panel(axes, column, lines)
    return figure


def _draw_panel(axes: Any, column: Environment, lines: Sequence[_Line]) -> None:
    handles = []
    for line in lines:
        values, low, high = 100 * np.array([line.values, line.low, line.high], dtype=float)
        handles += axes.plot(line.simulations, values, marker="o", markersize=3, **line.style)
        axes.fill_between(line.simulations, low, high, color=line.style["color"], alpha=0.15, lw=0)
    sizes = sorted({size for line in lines for size in line.simulations})
    ticks = sizes[:: 1 + len(sizes) // _MOST_TICKS]
    axes.set_xscale("log")
    axes.set_xticks(ticks, [f"{size:,}" for size in ticks])
    axes.xaxis.set_minor_locator(NullLocator())
    axes.set_xlabel("simulations per move")
    axes.set_ylim(-4, 104)
    canvas.set_score_ticks(axes.yaxis, column)
    canvas.finish(axes, f"{canvas.name(column.heading)}: {unit_name(column)}", grid="both")
    canvas.legend(axes, handles, [line.name for line in lines])
