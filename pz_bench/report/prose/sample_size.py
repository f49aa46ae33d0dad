"""Says where rows are not clearly apart because they have few episodes, and how many would do.

The estimate is for wins and losses, the shares that vary most. It leaves out how training seeds
differ, so nothing is said of a single game, where only the seeds are samples.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from pz_agents.training.verdict.samples import count_needed_episodes
from pz_bench.report.content.board import Leaderboard, PartRow, Row
from pz_bench.report.content.means import finished
from pz_bench.scores import Score

_MIN_GAP = 0.2
"""A table should be able to show this difference. A smaller one is not worth more episodes."""
_MANY_EPISODES = 64
"""From here on, a tie is more often due to the seeds."""


class Shortage(NamedTuple):
    """The ``episodes`` of a cell that would show a difference of ``gap``, a share."""

    episodes: int
    gap: float


def describe_shortage(shortages: Iterable[Shortage | None]) -> str:
    """Return a clause about the gap that needs the fewest episodes; empty if there is none."""
    if not (first := min(filter(None, shortages), default=None)):
        return ""
    return f"too few episodes; about {first.episodes} would show a gap of {100 * first.gap:.0f} %"


def describe_ties(board: Leaderboard) -> str:
    """Return the clause for all tied rows of a page; empty if they have enough episodes."""
    tables: list[tuple[Sequence[Row | PartRow], Collection[str]]]
    tables = [(part.rows, part.columns) for part in board.parts]
    return describe_shortage(
        find_shortage(board, row.label, rival, columns, count_rank_tests(row))
        for rows, columns in tables or [(board.rows, board.short_names)]
        for row in rows
        for rival in row.ties
    )


def count_rank_tests(row: Row | PartRow) -> int:
    """Return the number of pairs among a row and its rivals."""
    return math.comb(row.rivals + 1, 2)


def find_shortage(
    board: Leaderboard, label: str, rival: str, columns: Collection[str], tests: int
) -> Shortage | None:
    """Return the episodes that two rows need, as one of ``tests`` pairs; None if they have them."""
    left, right = (finished(row) for row in board.rows if row.label in (label, rival))
    pairs = [(left[name], right[name]) for name in columns if name in left and name in right]
    if not pairs or not all(_has_few_episodes(score) for pair in pairs for score in pair):
        return None
    gap = abs(statistics.fmean((a.value or 0.0) - (b.value or 0.0) for a, b in pairs))
    margin = math.hypot(*(_half_width(score) for pair in pairs for score in pair)) / len(pairs)
    if not gap or gap + margin < _MIN_GAP:
        return None
    gap = max(gap, _MIN_GAP)
    # The difference of two wins or losses has a variance of 1/2 at most.
    needed = count_needed_episodes(gap * math.sqrt(2 * len(pairs)), tests)
    planned = min(score.planned for pair in pairs for score in pair)
    return Shortage(needed, gap) if needed > planned else None


def _has_few_episodes(score: Score) -> bool:
    """Return whether a score has few episodes, and more of them would bring new tasks."""
    return score.tasks > 1 and score.planned < min(_MANY_EPISODES, 2 * score.tasks)


def _half_width(score: Score) -> float:
    return 1.0 if score.low is None or score.high is None else (score.high - score.low) / 2
