"""The learning curves of two runs on common axes, for a terminal and as a picture."""

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from pz_bench.report.content.curves import PLAYED, Training
from pz_bench.report.plots import canvas
from pz_bench.report.plots.curves import smooth
from pz_bench.report.plots.fonts import choose_fonts

_AXES = {"env_steps": "environment steps", PLAYED: "training episodes", "step": "training steps"}
"""The first that both runs have counted is taken: a step means something else in each method."""

_PANELS = {
    "reward in training": ("reward",),
    "success in training": ("success",),
    "reward in evaluation": ("eval_reward", "evaluator_step/reward_mean"),
    "success in evaluation": ("eval_success", "evaluator_step/success"),
    "loss on demonstrations": ("imitation_loss",),
    "loss in evaluation": ("eval_loss",),
}
_BLOCKS = "▁▂▃▄▅▆▇█"
_COLUMNS = 40

Points = list[tuple[float, float]]


class Panel(NamedTuple):
    """One measure over ``axis``. ``points`` has each run's (x, y); a run may have none."""

    title: str
    axis: str
    points: Mapping[str, Points]


def list_panels(runs: Mapping[str, Training]) -> list[Panel]:
    """Return the curves of runs, by their names. A success that tells nothing more is left out."""
    lines = [line for steps in runs.values() for line in steps]
    axis = next(name for name in _AXES if all(_is_finite(line.get(name)) for line in lines))
    panels: list[Panel] = []
    for title, names in _PANELS.items():
        points = {
            run: [
                (line[axis], line[name])
                for line in steps
                for name in names
                if _is_finite(line.get(name))
            ]
            for run, steps in runs.items()
        }
        values = [y for curve in points.values() for _, y in curve]
        is_plain = not any(values) or any(points == panel.points for panel in panels)
        if values and not (title.startswith("success") and is_plain):
            panels.append(Panel(title, _AXES[axis], points))
    return panels


def _is_finite(value: float | None) -> bool:
    return value is not None and math.isfinite(value)


def describe_panel(panel: Panel) -> Iterator[str]:
    """Yield a heading, and for each run a line of blocks on the panel's one scale."""
    xs, ys = np.transpose([point for curve in panel.points.values() for point in curve])
    low, high, end = min(ys.min(), 0.0), ys.max(), xs.max()
    yield f"{panel.title.capitalize()} ({low:z.3g} to {high:z.3g}) over {end:,.0f} {panel.axis}:"
    for run, curve in panel.points.items():
        if not curve:
            yield f"  {run}  not measured"
            continue
        at, values = np.transpose(curve)
        columns = np.ceil(at / (end or 1) * _COLUMNS).clip(1) - 1
        known = np.unique(columns)
        means = [values[columns == column].mean() for column in known]
        line = np.interp(np.arange(known[0], known[-1] + 1), known, means)
        heights = (line - low) / (high - low or 1)
        blocks = "".join(_BLOCKS[round(height * (len(_BLOCKS) - 1))] for height in heights)
        yield f"  {run}  {' ' * int(known[0]) + blocks:<{_COLUMNS}}  last {values[-1]:z.3g}"


def draw_panels(panels: Sequence[Panel], labels: Sequence[str]) -> bytes:
    """Return the panels as a PNG. Thin lines are the steps, and thick ones their moving average."""
    with canvas.style("runs", choose_fonts("".join(labels)).families):
        figure, grid = canvas.line_sheet([labels] * len(panels))
        for axes, panel in zip(grid, panels, strict=True):
            lines = []
            for number, curve in enumerate(panel.points.values()):
                at, values = [x for x, _ in curve], [y for _, y in curve]
                style = {"color": f"C{number}", "linestyle": ("solid", "dashed")[number]}
                axes.plot(at, values, color=style["color"], linewidth=0.7, alpha=0.4)
                lines += axes.plot(at, smooth(values), marker="o" * (len(at) < 8), ms=3, **style)
            axes.update_datalim([(0, 0)])
            axes.autoscale_view()
            axes.set_xlim(left=0)
            canvas.set_curve_ticks(axes)
            axes.set_xlabel(panel.axis)
            canvas.finish(axes, panel.title, grid="both")
            canvas.legend(axes, lines, labels)
        return canvas.png(figure)
