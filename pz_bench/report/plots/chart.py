"""One panel of a plot: its two axes, its marks and its legend, as matplotlib's plain artists.

A table has about a hundred panels, each saved in three formats. Their limits and margins are known
beforehand, so they do without ``Axes``, whose ticks and layout cost more than all the rest.
Positions are in inches from the figure's lower left corner.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.patches import Polygon
from matplotlib.ticker import EngFormatter, MaxNLocator
from matplotlib.transforms import Bbox, TransformedBbox
from numpy.typing import ArrayLike
from rich.cells import cell_len

from pz_bench.report.plots.label import Alignment, Label
from pz_bench.stats import Floats

INK = "#1f2933"
RULE = "#8a94a0"
LETTER = 0.063
"""Inches that a letter of a name takes."""
LEGEND_LINE = 0.16
"""Inches from one line of a legend to the next."""
TO_BASELINE = 0.04
"""Inches from the middle of a line of text down to its baseline."""

QUARTERS = {tick: str(tick) for tick in range(0, 101, 25)}
"""The ticks of an axis in percent."""

END_MARGIN = 1.04
"""How far an axis of episodes or steps reaches beyond the last point."""

_ROUND_STEPS = (1, 2, 2.5, 5, 10)
_TICK_GAP = 0.05
_KEY_WIDTH = 0.22

Style = Mapping[str, Any]
"""Keyword arguments of ``Line2D``."""


class Axis(NamedTuple):
    """The values at an axis' two ends, and each tick's text by its value."""

    start: float
    end: float
    ticks: Mapping[Any, str]
    label: str = ""
    is_log: bool = False

    def normalize(self, values: ArrayLike) -> Floats:
        """Return where values lie: 0 at the axis' start, and 1 at its end."""
        start, end, points = self.start, self.end, np.asarray(values, dtype=np.float64)
        if self.is_log:
            start, end, points = math.log(start), math.log(end), np.log(points)
        return (points - start) / (end - start)


def count_axis(end: float, label: str = "", intervals: int = 5) -> Axis:
    """Return an axis of whole numbers from 0, with at most ``intervals`` between its ticks."""
    end = max(end, 1.0)
    ticks = MaxNLocator(intervals, integer=True, steps=_ROUND_STEPS).tick_values(0, end)
    return Axis(0, end, {tick: f"{tick:,.0f}" for tick in ticks if 0 <= tick <= end}, label)


def value_axis(low: float, high: float, label: str = "", intervals: int = 5) -> Axis:
    """Return an axis with round ticks, and at most ``intervals`` between them."""
    ticks = np.array(MaxNLocator(intervals, steps=_ROUND_STEPS).tick_values(low, high))
    ticks[np.abs(ticks) < 1e-9 * (high - low)] = 0.0  # else 5.5e-17 stands for 0
    is_short = 0.01 < max(abs(low), abs(high)) < 1000  # longer numbers would leave the margin
    write = "{:.8g}".format if is_short else EngFormatter(sep="").format_eng
    texts = {tick: write(tick).replace("-", "−") for tick in ticks if low <= tick <= high}
    return Axis(low, high, texts, label)


class Frame(NamedTuple):
    """Where a chart's data are drawn; its title begins at ``title_left``."""

    figure: Figure
    box: Bbox
    title_left: float

    def write(self, x: float, y: float, text: str, align: Alignment = "left", **style: Any) -> None:
        """Write a line of text whose baseline is at ``y``."""
        inches = self.figure.dpi_scale_trans
        self.figure.add_artist(Label(x, y, text, ha=align, transform=inches, **style))

    def draw_line(self, x: ArrayLike, y: ArrayLike, **style: Any) -> Line2D:
        """Draw a line, with a gap at each NaN."""
        line = Line2D(x, y, transform=self.figure.dpi_scale_trans, **style)
        self.figure.add_artist(line)
        return line


class Chart:
    """A frame with axes. Its methods take data, and ``grid`` names the axes that have lines."""

    def __init__(self, frame: Frame, x: Axis, y: Axis, grid: str = "xy") -> None:
        self.frame, self._x, self._y = frame, x, y
        self._clip = TransformedBbox(frame.box.padded(0.05), frame.figure.dpi_scale_trans)
        self._draw_x_axis("x" in grid)
        self._draw_y_axis("y" in grid)

    def title(self, text: str) -> None:
        """Write the panel's heading."""
        frame = self.frame
        frame.write(frame.title_left, frame.box.y1 + 0.09, text, size=9.5, weight="bold")

    def line(self, x: ArrayLike, y: ArrayLike, **style: Any) -> None:
        """Draw a line or markers."""
        self.frame.draw_line(*self._locate(x, y), clip_box=self._clip, **style)

    def lines(self, parts: Sequence[tuple[ArrayLike, ArrayLike]], **style: Any) -> None:
        """Draw several lines of one style, each given as (x, y)."""
        self.line(*_join_parts(parts), **style)

    def level(self, y: float, **style: Any) -> None:
        """Draw a level line across the chart."""
        self.line([self._x.start, self._x.end], [y, y], **style)

    def fill(self, x: ArrayLike, low: ArrayLike, high: ArrayLike, **style: Any) -> None:
        """Fill the area between two curves, where both are known; ``style`` is ``Polygon``'s."""
        points = np.array([x, low, high], dtype=np.float64)
        at, below, above = points[:, np.isfinite(points).all(axis=0)]
        if len(at) < 2:
            return
        outline = self._locate(np.concatenate([at, at[::-1]]), np.concatenate([below, above[::-1]]))
        figure = self.frame.figure
        area = Polygon(np.transpose(outline), transform=figure.dpi_scale_trans, **style)
        area.set_clip_box(self._clip)
        figure.add_artist(area)

    def band(
        self, x: ArrayLike, low: ArrayLike, high: ArrayLike, colour: str, alpha: float
    ) -> None:
        """Shade the area between two curves."""
        self.fill(x, low, high, color=colour, alpha=alpha, linewidth=0)

    def annotate(self, x: float, y: float, text: str) -> None:
        """Write a text to the right of a point."""
        left, middle = self._locate(x, y)
        self.frame.write(float(left) + 0.07, float(middle) - TO_BASELINE, text)

    def legend(self, names: Sequence[str], styles: Sequence[Style], columns: int) -> None:
        """Write the names under the chart, each behind a piece of its line."""
        frame, lines = self.frame, math.ceil(len(names) / columns)
        width = _KEY_WIDTH + 0.25 + LETTER * max(map(cell_len, names[:lines]), default=0)
        for index, (name, style) in enumerate(zip(names, styles, strict=True)):
            column, line = divmod(index, lines)
            left = frame.title_left + 0.1 + column * width
            middle = frame.box.y0 - 0.5 - line * LEGEND_LINE
            key = [left, left + _KEY_WIDTH / 2, left + _KEY_WIDTH]
            frame.draw_line(key, [middle] * 3, markevery=[1], **style)
            frame.write(left + _KEY_WIDTH + 0.09, middle - TO_BASELINE, name, size=8)

    def _locate(self, x: ArrayLike, y: ArrayLike) -> tuple[Floats, Floats]:
        left, bottom, width, height = self.frame.box.bounds
        return left + width * self._x.normalize(x), bottom + height * self._y.normalize(y)

    def _draw_x_axis(self, has_grid: bool) -> None:
        frame, box, axis = self.frame, self.frame.box, self._x
        ticks = box.x0 + box.width * axis.normalize(list(axis.ticks))
        if has_grid:
            self._draw_grid([([x, x], box.intervaly) for x in ticks])
        frame.draw_line(box.intervalx, [box.y0, box.y0], color=RULE, linewidth=0.8)
        for x, text in zip(ticks, axis.ticks.values(), strict=True):
            frame.write(x, box.y0 - 0.14, text, "center")
        if axis.label:
            frame.write(box.x0 + box.width / 2, box.y0 - 0.31, axis.label, "center")

    def _draw_y_axis(self, has_grid: bool) -> None:
        frame, box, axis = self.frame, self.frame.box, self._y
        ticks = box.y0 + box.height * axis.normalize(list(axis.ticks))
        if has_grid:
            self._draw_grid([(box.intervalx, [y, y]) for y in ticks])
        for y, text in zip(ticks, axis.ticks.values(), strict=True):
            frame.write(box.x0 - _TICK_GAP, y - TO_BASELINE, text, "right")
        if axis.label:
            ticks_width = LETTER * max(map(len, axis.ticks.values()), default=0)
            left = max(box.x0 - 0.17 - ticks_width, frame.title_left)
            middle = box.y0 + box.height / 2
            frame.write(left, middle, axis.label, "center", rotation=90, rotation_mode="anchor")

    def _draw_grid(self, parts: Sequence[tuple[ArrayLike, ArrayLike]]) -> None:
        self.frame.draw_line(*_join_parts(parts), color=RULE, alpha=0.3, linewidth=0.7, zorder=0)


def _join_parts(parts: Sequence[tuple[ArrayLike, ArrayLike]]) -> tuple[Floats, Floats]:
    """Return the x and the y of several lines as one line with gaps."""
    gap = np.full((2, 1), np.nan)
    x, y = np.hstack([gap, *(piece for part in parts for piece in (np.array(part), gap))])
    return x, y
