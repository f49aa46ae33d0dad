"""Measures the world model on episodes that it has not learned from, and the player's progress.

The search counts in proportion to the correlation of its predictions with the real returns. A
language model begins to learn once the player is clearly ahead of its start, which was the prior.
"""

import math
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from pz_agents.acting.collector import Played

_FULL_TRUST = 0.4
"""The correlation from which the search counts in full."""

_START_EPISODES = 32
"""The first episodes of a run, which stand for the prior."""

_RECENT_EPISODES = 64
"""The latest episodes, on which predictions and progress are measured."""

_MIN_EPISODES = 16
"""Fewer episodes than these are no evidence."""

_Z = 1.645

_MIN_SPREAD = 1e-4
"""Numbers with a smaller standard deviation count as constant."""


class Trust:
    """Keeps the discounted returns of the first and the latest episodes, and their predictions."""

    def __init__(self, discount: float) -> None:
        self._discount = discount
        self._start: list[float] = []
        self._since_start: list[float] = []
        self._returns: list[list[float]] = []
        self._predicted: list[list[float]] = []

    def observe(self, episodes: Sequence[Played]) -> None:
        """Take in a step's episodes; failed ones are left out."""
        for episode in episodes:
            if episode.error is not None:
                continue
            returns = list(episode.rewards)
            for turn in reversed(range(len(returns) - 1)):
                returns[turn] += self._discount * returns[turn + 1]
            is_start = len(self._start) < _START_EPISODES
            (self._start if is_start else self._since_start).append(returns[0])
            self._returns.append(returns)
            self._predicted.append(list(episode.values))
        for latest in (self._since_start, self._returns, self._predicted):
            del latest[:-_RECENT_EPISODES]

    @property
    def spread(self) -> float:
        """The standard deviation of the latest returns, over turns."""
        return float(np.concatenate(self._returns).std()) if self._returns else 0.0

    @property
    def level(self) -> float:
        """How much the search counts, from 0 to 1."""
        if len(self._returns) < _MIN_EPISODES:
            return 0.0
        returns, predicted = np.concatenate(self._returns), np.concatenate(self._predicted)
        if min(returns.std(), predicted.std()) < _MIN_SPREAD:
            return 0.0
        return float(np.clip(np.corrcoef(returns, predicted)[0, 1] / _FULL_TRUST, 0.0, 1.0))

    @property
    def is_stuck(self) -> bool:
        """Whether none of the latest episodes had a reward."""
        return len(self._returns) >= _MIN_EPISODES and not any(map(any, self._returns))

    def nats_per_value(self, value_per_nat: float) -> float:
        """Return the factor from advantages to logits; ``value_per_nat`` is in ``spread``."""
        return self.level / (value_per_nat * self.spread) if self.level else 0.0

    def can_teach(self, *, has_begun: bool = False) -> bool:
        """Return whether values predict returns, and returns are above those of the start.

        To begin, they must be above them by a one-sided test at 5 %.
        """
        start, latest = np.array(self._start), np.array(self._since_start)
        if len(latest) < _MIN_EPISODES or not self.level:
            return False
        error = math.sqrt(start.var(ddof=1) / len(start) + latest.var(ddof=1) / len(latest))
        return bool(latest.mean() - start.mean() > (0.0 if has_begun else _Z * error))

    def state(self) -> dict[str, Any]:
        """Return everything that is kept, as plain values."""
        return {
            "start": self._start,
            "since_start": self._since_start,
            "returns": self._returns,
            "predicted": self._predicted,
        }

    def load_state(self, state: Mapping[str, Any]) -> None:
        """Take over what ``state`` returned."""
        self._start, self._since_start = state["start"], state["since_start"]
        self._returns, self._predicted = state["returns"], state["predicted"]
