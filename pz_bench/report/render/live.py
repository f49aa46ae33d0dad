"""The page of a matrix that is still running: its progress, its running cells, its table so far.

It draws with no library, since it is written every few seconds. It reloads itself unless the run
has stopped, and a page that is no longer renewed says that its run is gone.
"""

import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from pz_bench.report.content import headline
from pz_bench.report.content.board import Curve, Leaderboard
from pz_bench.report.content.curves import MEASURES
from pz_bench.report.prose import footnotes
from pz_bench.report.prose.left_out import Lack, list_lacks
from pz_bench.report.render.html import render
from pz_bench.texttable import Bar

RELOAD_SECONDS = 2.0


@dataclass(frozen=True, slots=True)
class RunningCell:
    """A cell that is being measured; ``phase`` says in words what ``progress`` shows."""

    title: str
    phase: str
    progress: Bar
    curve: Curve | None


@dataclass(frozen=True, slots=True)
class TableSoFar:
    """The first tables of an unfinished leaderboard, as they were at ``time``."""

    sections: Sequence[headline.Section]
    legend: str
    lacks: Sequence[Lack]
    time: str


@dataclass(frozen=True, slots=True)
class LivePage:
    """What the page shows. ``stopped`` says what to do next, once the run has ended."""

    title: str
    question: str
    cells: int
    done: int
    outlook: str
    running: Sequence[RunningCell]
    failures: Sequence[Lack]
    table: TableSoFar | None
    stopped: str = ""


class _Line(NamedTuple):
    """A curve in a square of 100 by 100, with the labels of its axis."""

    points: str
    top: str
    bottom: str
    measure: str


def table_so_far(board: Leaderboard) -> TableSoFar:
    """Return what the live page shows of a leaderboard; its episodes have no page yet."""
    board = replace(board, origin=None, answer="", answer_columns=())
    legend = footnotes.legend(board, headline.headline_columns(board))
    lacks = list_lacks(board, statuses=["not_run"])
    return TableSoFar(headline.first_tables(board), legend, lacks, time.strftime("%H:%M:%S"))


def to_live_html(page: LivePage, silent_seconds: float) -> str:
    """Return the page; once it is ``silent_seconds`` old, it says that the run is gone."""
    return render(
        "live.html.j2",
        page=page,
        progress=Bar(page.done / max(page.cells, 1)),
        draw=_draw,
        now=time.time(),
        silent_seconds=silent_seconds,
        reload_seconds=RELOAD_SECONDS,
    )


def _draw(curve: Curve) -> _Line:
    low, high, scale = 0.0, 1.0, 100.0
    if curve.measure == "reward":
        low, high, scale = min(0.0, *curve.values), max(0.0, *curve.values), 1.0
        high += high == low
    points = [
        f"{100 * step / (curve.steps[-1] or 1):.1f},{100 * (high - value) / (high - low):.1f}"
        for step, value in zip(curve.steps, curve.values, strict=True)
    ]
    measure = MEASURES[curve.measure].format("training")
    # With the last point twice, a single one is drawn too.
    return _Line(
        " ".join([*points, points[-1]]), f"{scale * high:.3g}", f"{scale * low:.3g}", measure
    )
