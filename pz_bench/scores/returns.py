"""Columns that are measured by the return, because a share of the maximum would hide losses.

Their episodes get a new ``score_norm``: 0 for the lowest return of any episode in the column, and 1
for the highest. So every statistic works as it does for shares, a failed episode counts as the
worst, and a constant added to all returns changes nothing. Tables show the returns themselves.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from pz_agents.training.verdict.measures import is_clipped
from pz_bench.store import CellResult, EpisodeRecord
from pz_envs import catalog


class ReturnRange(NamedTuple):
    """The lowest and the highest return of a column's episodes."""

    lowest: float
    highest: float

    @property
    def width(self) -> float:
        """The highest return minus the lowest."""
        return self.highest - self.lowest

    def to_return(self, share: float) -> float:
        """Return the return that a share of this range stands for."""
        return self.lowest + share * self.width


def scale_returns(cells: Sequence[CellResult]) -> tuple[list[CellResult], ReturnRange | None]:
    """Return a column's cells with returns as shares, and their range; None if the score will do.

    The score will not do in a game without a maximum. In a user's game it also fails if it leaves
    the range from 0 to the maximum, or if it is the same in all episodes while their returns
    differ. pz's own games define what their scores below 0 mean.
    """
    played = [episode for cell in cells for episode in cell.episodes if episode.status == "ok"]
    if not played:
        return list(cells), None
    is_paid = any(episode.reward for episode in played)

    def return_of(episode: EpisodeRecord) -> float:
        return episode.reward if is_paid else episode.score

    span = ReturnRange(min(map(return_of, played)), max(map(return_of, played)))
    if any(episode.max_score for episode in played):
        is_flat = len({e.score_norm for e in played}) == 1 and span.width > 0
        if not (is_users_game(cells[0].spec.env) and (is_flat or any(map(is_clipped, played)))):
            return list(cells), None

    def scale(episode: EpisodeRecord) -> EpisodeRecord:
        share = (return_of(episode) - span.lowest) / span.width if span.width else 1.0
        return replace(episode, score_norm=round(share, 9) if episode.status == "ok" else 0.0)

    return [replace(cell, episodes=tuple(map(scale, cell.episodes))) for cell in cells], span


def is_users_game(env: str) -> bool:
    """Return whether an environment's score is defined outside pz."""
    row = catalog.find(env)
    return not (row.id.startswith("pz/") and row.entry_point.startswith("pz_envs."))
