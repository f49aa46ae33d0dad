"""The graph of a fixed game, one with a single start and no chance, kept between episodes.

It is the empirical model of all episodes. Value iteration gives untried commands an optimistic
value, as in R-max, so episodes walk to them by the best known way. Two states may look alike, and
then a value is a mean over both. So the best episode is kept as well: it can be played again.
"""

from __future__ import annotations

import statistics
import zlib
from collections import Counter
from collections.abc import Sequence
from itertools import accumulate

import numpy as np

from pz_agents.planner.graph import LOSS_DISCOUNT
from pz_agents.planner.profile import Profile
from pz_agents.planner.reader.tokens import Tokens
from pz_agents.planner.replay import Episode, View

Key = tuple[Tokens, frozenset[str], int]
"""A node: the observation, its commands, and how many gains came before it."""

Route = list[tuple[int, str]]
"""The checksum of the observation, and the command, for each turn."""

_MIN_REPEATING, _DIVERGING_EPISODES = 12, 0.02
"""So many episodes must begin as an earlier one did, and at most this share may then differ."""


def checksum(observation: str) -> int:
    """Return the number by which a route knows an observation."""
    return zlib.crc32(observation.encode(errors="replace"))


def is_fixed(episodes: Sequence[Episode]) -> bool:
    """Return whether all episodes began alike, and the same commands nearly always did the same."""
    if len({(episode.instruction, episode.observations[0]) for episode in episodes}) > 1:
        return False
    results: dict[tuple[int, str], tuple[int, str, float]] = {}
    repeating = diverging = 0
    for episode in episodes:
        node = -1
        repeating += (node, episode.commands[0]) in results
        for step in zip(episode.commands, episode.observations[1:], episode.rewards, strict=True):
            node, *result = results.setdefault((node, step[0]), (len(results), *step[1:]))
            if tuple(result) != step[1:]:
                diverging += 1
                break
    return repeating >= _MIN_REPEATING and diverging <= _DIVERGING_EPISODES * repeating


def find_best_route(episodes: Sequence[Episode]) -> Route:
    """Return the shortest of the best episodes; one that was not won, up to its last gain."""

    def count_turns(episode: Episode) -> int:
        gains = [turn for turn, reward in enumerate(episode.rewards, 1) if reward > 0]
        has_costs = min(episode.rewards[:-1], default=0) < 0
        return len(episode.commands) if episode.won or has_costs else max(gains, default=0)

    best = max(episodes, key=lambda e: (e.won, round(sum(e.rewards), 6), -count_turns(e)))
    steps = zip(map(checksum, best.observations), best.commands, strict=False)
    return list(steps)[: count_turns(best)]


class KeptGraph:
    """The Q-values of every state that the episodes have shown, at two levels of optimism.

    At level 0 an untried command is worth a usual gain; at level 1, more than any return.
    """

    def __init__(self, episodes: Sequence[Episode], view: View, profile: Profile) -> None:
        self._nodes: dict[Key, int] = {}
        self._rows: list[dict[str, int]] = []
        self._size = 0
        steps: Counter[tuple[int, float, int]] = Counter()
        for episode in episodes:
            states = episode.states(view)[: len(episode.observations) - episode.terminated]
            gains = accumulate((reward > 0 for reward in episode.rewards), initial=0)
            keys = zip(states, map(frozenset, episode.lists), gains, strict=False)
            path = [self._add((state.observation, *rest)) for state, *rest in keys] + [-1]  # type: ignore[arg-type]
            rows = [self._rows[node][c] for node, c in zip(path, episode.commands, strict=False)]
            steps.update(zip(rows, episode.rewards, path[1:], strict=False))
        usual_gain = statistics.median([reward for _, reward, _ in steps if reward > 0] or [0])
        sweeps = 2 * max(len(episode.commands) for episode in episodes)
        self._values = [
            self._iterate(steps, untried, profile.discount, sweeps)
            for untried in (usual_gain, 2 * profile.high - profile.low)
        ]

    def __len__(self) -> int:
        """Return the number of states."""
        return len(self._rows)

    def find_values(self, key: Key, level: int) -> dict[str, float] | None:
        """Return the Q-value of each command; None in a state that was never shown."""
        if key not in self._nodes:
            return None
        rows = self._rows[self._nodes[key]]
        return {command: float(self._values[level][row]) for command, row in rows.items()}

    def _add(self, key: Key) -> int:
        if key not in self._nodes:
            self._nodes[key] = len(self._rows)
            self._rows.append({name: n for n, name in enumerate(sorted(key[1]), self._size)})
            self._size += len(key[1])
        return self._nodes[key]

    def _iterate(
        self, steps: Counter[tuple[int, float, int]], untried: float, discount: float, sweeps: int
    ) -> np.ndarray:
        """Return the Q-value of every row. A step is a row, a reward and a node; -1 is the end."""
        rows, rewards, children = map(np.array, zip(*steps, strict=True))
        counts = np.array(list(steps.values()), float)
        totals = np.bincount(rows, counts, self._size)
        starts = [min(own.values()) for own in self._rows]
        values = q = np.zeros(len(self._rows) + 1)
        for _ in range(sweeps):
            ahead = values * np.where(values > 0, discount, max(discount, LOSS_DISCOUNT))
            sums = np.bincount(rows, counts * (rewards + ahead[children]), self._size)
            q = np.where(totals > 0, sums / np.maximum(totals, 1), untried)
            values = np.append(np.maximum.reduceat(q, starts), 0.0)
        return q
