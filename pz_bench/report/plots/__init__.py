"""Plots of a leaderboard: scores, performance profiles, learning curves.

Bars are of the macro mean, of families and of environments, sorted; what is not ranked is hatched.
A profile shows, for each score, the share of runs (seed x environment) above it: Agarwal et al.
2021. HTML draws its own bars, and holds the SVG file of every other plot.
A panel shows the references and the best rows; the tables hold all.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from matplotlib.figure import Figure
from matplotlib.ticker import FixedLocator

from pz_bench.report.content.board import Environment, Leaderboard, Row
from pz_bench.report.content.cells import points_text, unit_name, write_share
from pz_bench.report.content.headline import headline_columns
from pz_bench.report.drawings import draw_once
from pz_bench.report.plots import canvas
from pz_bench.report.plots.canvas import INK, MOST_PANELS, MOST_ROWS, Plot, colours, finish
from pz_bench.report.plots.curves import (
    evaluated_environments,
    evaluation_figure,
    name_sheets,
    plot_curves,
    training_figure,
)
from pz_bench.stats import ENOUGH_SEEDS
from pz_bench.texttable import percent

_FORMATS = {"svg": canvas.svg, "png": canvas.png, "pdf": canvas.pdf}
_BAR_LINE = 0.24
"""Inches from one bar to the next."""

Group = Environment | str | None
"""What a panel of bars is of: an environment, a family's name, or the macro mean."""


def files(
    board: Leaderboard, is_wanted: Callable[[str], bool] = lambda name: True
) -> dict[str, bytes]:
    """Return file name -> bytes of every plot, as SVG, PNG and PDF, if that name is wanted."""
    contents: dict[str, bytes] = {}
    fonts = canvas.fonts_of(board).families
    with canvas.style(board.suite, fonts):
        for name, plot in _list_plots(board):
            names = [f"{board.suite}-{name}.{suffix}" for suffix in _FORMATS]
            names = list(filter(is_wanted, names))
            saved = draw_once((names, fonts, plot.content), partial(_save, plot, names), len(names))
            contents.update(zip(names, saved, strict=True))
    return contents


def _save(plot: Plot, names: Sequence[str]) -> list[bytes]:
    figure = plot.draw()
    return [_FORMATS[name.rpartition(".")[2]](figure) for name in names]


def _list_plots(board: Leaderboard) -> Iterator[tuple[str, Plot]]:
    has_many = len(board.environments) > MOST_PANELS
    columns = headline_columns(board) if has_many else board.environments
    groups: list[Group] = [None] if board.has_percent_mean(board.shared) else []
    groups += [*board.averaged_families, *columns]
    if scored := [group for group in groups if _bars(board, group)]:
        yield "scores", _plot_bars(board, scored)
    if _profiled(board):
        yield "profiles", _plot_profiles(board)
    for name, sheet in name_sheets(board).items():
        yield name, plot_curves(training_figure, board, sheet)
    if evaluated := evaluated_environments(board):
        yield "evaluations", plot_curves(evaluation_figure, board, evaluated)


def _plot_bars(board: Leaderboard, groups: Sequence[Group]) -> Plot:
    """Return the plot of the scores in these groups."""
    panels = [(group, _title(board, group), _bars(board, group)) for group in groups]
    labels = {bar.label for *_, bars in panels for bar in bars}
    return Plot(partial(_bars_figure, board, groups), (panels, canvas.describe_rows(board, labels)))


def _plot_profiles(board: Leaderboard) -> Plot:
    rows = _profiled(board)
    profiles = {row.label: row.profile for row in rows}
    content = _profile_title(rows), profiles, canvas.describe_rows(board, profiles)
    return Plot(partial(_profile_figure, board), content)


@dataclass(frozen=True, slots=True)
class _Bar:
    label: str
    value: float
    low: float | None
    high: float | None
    anchor: bool
    ranked: bool
    text: str


def _bars(board: Leaderboard, group: Group) -> list[_Bar]:
    """Return the bars of a panel, longest first."""
    bars = (bar for row in board.rows if (bar := _bar(row, group)) is not None)
    return sorted(bars, key=lambda bar: (-bar.value, bar.label))


def _best(bars: Sequence[_Bar]) -> list[_Bar]:
    """Return the references and the first ``MOST_ROWS`` others."""
    others = [bar for bar in bars if not bar.anchor]
    kept = {bar.label for bar in others[:MOST_ROWS]}
    return [bar for bar in bars if bar.anchor or bar.label in kept]


def _bar(row: Row, group: Group) -> _Bar | None:
    if isinstance(group, Environment):
        score = row.score(group.name)
        if score is None or score.value is None:
            return None
        ranked = score.status == "ranked" and not row.earlier_tasks and not row.too_few
        text = (
            points_text(score.score or 0.0) if group.max_points else write_share(group, score.value)
        )
        return _Bar(row.label, score.value, score.low, score.high, row.anchor, ranked, text)
    families = {mean.family: mean for mean in row.families}
    mean = row.shared_mean if group is None else families.get(group)
    if mean is None:
        return None
    ranked = not row.earlier_tasks and not row.too_few
    return _Bar(row.label, mean.mean, mean.low, mean.high, row.anchor, ranked, percent(mean.mean))


def _bars_figure(board: Leaderboard, groups: Sequence[Group]) -> Figure:
    """Return a figure with a panel of bars for each group."""
    panels = [_best(_bars(board, group)) for group in groups]
    left = 0.15 + canvas.text_width([board.row_names[bar.label] for bars in panels for bar in bars])
    height = 0.8 + _BAR_LINE * max(map(len, panels))
    columns = min(len(groups), 2 if len(groups) <= 4 else 3)
    figure, grid = canvas.sheet(len(groups), columns, height, left=left, right=0.12, bottom=0.4)
    for axes, group in zip(grid, groups, strict=True):
        _draw_bars(axes, board, group)
    return figure


def _title(board: Leaderboard, group: Group) -> str:
    if group is None:
        return f"Macro mean over {len(board.shared)} environments, %"
    if isinstance(group, str):
        titles = {column.family: column.family_title for column in board.environments}
        return f"{titles[group]}: mean, %"
    return f"{canvas.name(group.heading)}: {unit_name(group)}"


def _draw_bars(axes: Any, board: Leaderboard, group: Group) -> None:
    every = _bars(board, group)
    bars = _best(every)
    ink = colours(board)
    lines, values = range(len(bars)), [100 * bar.value for bar in bars]
    drawn = axes.barh(lines, values, height=0.62, linewidth=0.8)
    for bar, patch in zip(bars, drawn, strict=True):
        patch.set_edgecolor(ink[bar.label])
        patch.set_facecolor(ink[bar.label] if bar.ranked else "none")
        patch.set_hatch(None if bar.ranked else "////")
    axes.errorbar(
        values, lines, xerr=_sides(bars), fmt="none", ecolor=INK, elinewidth=1.1, capsize=2.5
    )
    for line, bar in enumerate(bars):
        end = 100 * max(0.0, bar.value if bar.high is None else bar.high)
        axes.annotate(bar.text, (end, line), (5, 0), textcoords="offset points", va="center")
    axes.set_yticks(lines, [canvas.name(board.row_names[bar.label]) for bar in bars])
    # Every panel has room for the longest list, so that all bars are equally thick.
    room = axes.get_position().height * axes.figure.get_size_inches()[1] / _BAR_LINE
    axes.set_ylim(room - 0.55, -0.55)
    axes.set_xlim(0, 122)
    canvas.set_score_ticks(axes.xaxis, group if isinstance(group, Environment) else None)
    if len(bars) < len(every):
        text = f"the best {len(bars)} of {len(every)}; all are in the table"
        axes.set_xlabel(text, loc="right", fontsize=8, labelpad=2)
    finish(axes, _title(board, group), grid="x")


def _sides(bars: Sequence[_Bar]) -> list[list[float]]:
    """Return how far the intervals reach down and up, in percent; 0 where there is none."""
    return [
        [0.0 if bar.low is None else 100 * max(0.0, bar.value - bar.low) for bar in bars],
        [0.0 if bar.high is None else 100 * max(0.0, bar.high - bar.value) for bar in bars],
    ]


def _profiled(board: Leaderboard) -> list[Row]:
    """Return the anchors and the best rows that have a profile."""
    rows = [row for row in board.rows if row.profile is not None and not row.earlier_tasks]
    kept = [row.label for row in rows if not row.anchor][:MOST_ROWS]
    return [row for row in rows if row.anchor or row.label in kept]


def _profile_title(rows: Sequence[Row]) -> str:
    few = any(row.aggregate is not None and row.aggregate.provisional for row in rows)
    return f"Profiles (provisional: under {ENOUGH_SEEDS} seeds)" if few else "Performance profiles"


def _profile_figure(board: Leaderboard) -> Figure:
    rows = _profiled(board)
    labels = [row.label for row in rows]
    figure, (axes,) = canvas.line_sheet([canvas.row_names(board, labels)])
    styles, lines = canvas.line_styles(board, labels), []
    thresholds = [100 * threshold for threshold in board.thresholds]
    for row in rows:
        shares = [100 * share for share in row.profile or ()]
        lines += axes.step(thresholds, shares, where="post", **styles[row.label])
    axes.set_xlim(0, 100)
    axes.set_ylim(-2, 102)
    for axis in (axes.xaxis, axes.yaxis):
        axis.set_major_locator(FixedLocator([0, 25, 50, 75, 100]))
    axes.set_xlabel("score, percent")
    axes.set_ylabel("runs above it, percent")
    finish(axes, _profile_title(rows), grid="both")
    canvas.legend(axes, lines, canvas.row_names(board, labels))
    return figure
