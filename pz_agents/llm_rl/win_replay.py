"""`replay_wins`: while most episodes are lost, each step trains again on rows of earlier wins.

A win is otherwise one row of one update, and the costs of all defeats outweigh it. This is
self-imitation (Oh et al., 2018), weighted by the advantage that the credit rule gave the win.
"""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np

from pz_agents.algorithms.rows import TrainRow
from pz_agents.learner.packing import pack_rows, split_array, unpack_rows
from pz_agents.types import Trajectory
from pz_envs.seeding import generator

_DRAWN_SHARE, _KEPT_SHARE = 0.5, 4
"""The rows that a step replays, and that a run keeps, for each episode of a step."""


class WinReplay:
    """The latest rows of wins that had an advantage, in a run with so many ``episodes`` a step."""

    def __init__(self, episodes: int, seed: int) -> None:
        self._episodes, self._seed = episodes, seed
        self._rows: list[TrainRow] = []

    def draw(self, step: int, episodes: Sequence[Trajectory]) -> list[TrainRow]:
        """Return the rows to replay beside the step's ``episodes``; none if half of them won."""
        wins = [bool(item.success) for item in episodes if item.kind == "base"]
        if 2 * sum(wins) >= len(wins):
            return []
        order = generator(self._seed, "replay", step).permutation(len(self._rows))
        return [self._rows[index] for index in order[: max(int(_DRAWN_SHARE * self._episodes), 1)]]

    def add(self, episodes: Sequence[Trajectory], rows: Sequence[TrainRow]) -> None:
        """Keep those of a step's ``rows`` that the credit rule has rewarded for a win."""
        won = {item.key for item in episodes if item.success}
        rewarded = (row for row in rows if row.trajectory_id in won and row.advantages.sum() > 0)
        self._rows = [*self._rows, *map(_quote, rewarded)][-_KEPT_SHARE * self._episodes :]

    def save(self, path: Path) -> None:
        """Write the rows into a file."""
        turns = np.concatenate([np.empty(0, np.int32), *(row.turns for row in self._rows)])
        keys = np.array([row.trajectory_id for row in self._rows], np.str_)
        path.write_bytes(pack_rows(self._rows, turns=turns, keys=keys))

    def load(self, path: Path) -> None:
        """Go on with what ``save`` wrote."""
        rows, arrays = unpack_rows(path.read_bytes())
        turns = split_array(arrays["turns"], np.array([len(row.ids) for row in rows]))
        self._rows = [
            replace(row, turns=own, trajectory_id=str(key), group_id=str(key))
            for row, own, key in zip(rows, turns, arrays["keys"], strict=True)
        ]


def _quote(row: TrainRow) -> TrainRow:
    """Return a row without an importance ratio, whose clipping would soon end the learning."""
    return replace(row, quoted=row.mask, stale=None, group_id=row.trajectory_id)
