"""Measures how much a prior should count, by Thompson sampling over a few weights.

Each training episode plays with one weight. Older returns count less, because the best weight
changes as the player learns.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import numpy as np

from pz_agents.planner.graph import discount_for
from pz_agents.search.tree import Floats

WEIGHTS_FILE = "prior_weights.json"
"""A policy's file with the state of its ``PriorWeights``."""

_DECAY = 0.8
"""What a return still counts one training step later."""

_UNIFORM_SHARE = 0.2
"""The share of episodes that take any weight, so that each stays measured."""


def discounted_returns(rewards: Sequence[float], discount: float) -> list[float]:
    """Return [L] the return from each turn on, as the planner discounts it."""
    returns = [0.0]
    for reward in reversed(rewards):
        returns.append(reward + discount_for(returns[-1], discount) * returns[-1])
    return returns[:0:-1]


class PriorWeights:
    """The decayed count, sum and sum of squares of the returns with each of ``weights``."""

    def __init__(self, weights: Sequence[float], state: Mapping[str, Any] | None = None) -> None:
        self._weights = list(dict.fromkeys(weights))
        self._moments = np.array(state["moments"]) if state else np.zeros((len(self._weights), 3))

    @property
    def best(self) -> float:
        """The weight whose mean return less its standard error is highest; the first of equals."""
        means, errors = self._posterior()
        return self._weights[int(np.argmax(means - errors))]

    def draw(self, random: np.random.Generator) -> float:
        """Return the weight of a training episode."""
        means, errors = self._posterior()
        if random.random() < _UNIFORM_SHARE or not errors.any():
            return self._weights[int(random.integers(len(means)))]
        return self._weights[int(np.argmax(random.normal(means, errors)))]

    def observe(self, returns: Iterable[tuple[float, float]]) -> None:
        """Take in the weight and the return of each episode of a training step."""
        self._moments *= _DECAY
        for weight, value in returns:
            self._moments[self._weights.index(weight)] += (1.0, value, value * value)

    def state(self) -> dict[str, Any]:
        """Return what the constructor takes, and the best weight for readers."""
        return {"weights": self._weights, "moments": self._moments.tolist(), "best": self.best}

    def _posterior(self) -> tuple[Floats, Floats]:
        """Return each weight's mean return and its error, with one episode at the overall mean."""
        counts, sums, squares = self._moments.T
        total = counts.sum() or 1.0
        mean = sums.sum() / total
        variance = max(squares.sum() / total - mean**2, 0.0)
        return (sums + mean) / (counts + 1), np.sqrt(variance / (counts + 1))


class ChosenWeight(PriorWeights):
    """Every episode plays with ``chosen``, which a validation sets. It begins as the lowest."""

    def __init__(self, weights: Sequence[float], state: Mapping[str, Any] | None = None) -> None:
        super().__init__(weights)
        self.chosen: float = state["best"] if state else min(weights)

    @property
    def best(self) -> float:
        """The chosen weight."""
        return self.chosen

    def draw(self, random: np.random.Generator) -> float:
        """Return the chosen weight."""
        return self.chosen
