"""Whether the returns of a phase still rise: its latest steps against as many before them."""

import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from statistics import fmean

import numpy as np
from numpy.typing import NDArray

MAX_SPAN = 40

_MIN_SIGNAL = 20
"""A plateau needs so many episodes with another return than the usual one: wins may be rare."""

_SIGNAL_STEPS = 30
_SOLVED_EPISODES, _SOLVED_SHARE = 120, 0.99


@dataclass(slots=True)
class Trend:
    """The returns of a phase's latest steps, and the wins of its last episodes."""

    returns: list[list[float]] = field(default_factory=list)
    wins: list[bool] = field(default_factory=list)

    def add(self, returns: list[float], wins: Sequence[bool]) -> None:
        """Add a step's episodes."""
        self.returns = [*self.returns, returns][-2 * MAX_SPAN :]
        self.wins = [*self.wins, *wins][-_SOLVED_EPISODES:]

    def is_rising(self, span: int) -> bool:
        """Return whether the last ``span`` steps gained a standard error, or are too few."""
        if len(self.returns) < 2 * span:
            return True
        before = np.concatenate(self.returns[-2 * span : -span])
        return lead_z(np.concatenate(self.returns[-span:]), before) >= 1

    def has_plateau(self, span: int) -> bool:
        """Return whether the returns have stopped rising, and differ enough to show that."""
        if self.is_rising(span):
            return False
        returns = np.concatenate(self.returns[-_SIGNAL_STEPS:])
        unusual = int(np.count_nonzero(returns != np.median(returns)))
        return unusual >= _MIN_SIGNAL or fmean(self.wins) > 0.5

    @property
    def is_solved(self) -> bool:
        """Whether nearly every episode is won, and the wins get no better."""
        return sum(self.wins) >= _SOLVED_SHARE * _SOLVED_EPISODES and not self.is_rising(2)


def lead_z(first: NDArray[np.float64], second: NDArray[np.float64]) -> float:
    """Return the difference of two means in standard errors, with the pooled variance."""
    variance = np.concatenate([first, second]).var() * (1 / len(first) + 1 / len(second))
    return float(first.mean() - second.mean()) / math.sqrt(variance + 1e-18)
