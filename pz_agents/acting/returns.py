"""Which rewards a method learns from, and how returns are compared."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray


def learned_reward(reward: float, score_gain: float) -> float:
    """Return a step's reward or, where that is 0, its gain in score: some games give only one."""
    return float(reward or score_gain)


class RewardScore:
    """Replaces the score in one episode's ``info`` by the sum of its ``learned_reward``s."""

    def __init__(self, info: Mapping[str, Any]) -> None:
        self._score = self._total = float(info["score"])

    def add(self, reward: float, info: Mapping[str, Any]) -> Mapping[str, Any]:
        """Add a turn, and return its ``info`` with the new sum."""
        self._total += learned_reward(reward, info["score"] - self._score)
        self._score = info["score"]
        return {**info, "score": self._total}


def lead_z(first: NDArray[np.float64], second: NDArray[np.float64]) -> float:
    """Return the difference of two means in standard errors, with the pooled variance."""
    variance = np.concatenate([first, second]).var() * (1 / len(first) + 1 / len(second))
    return float(first.mean() - second.mean()) / math.sqrt(variance + 1e-18)
