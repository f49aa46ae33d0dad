"""Which rewards a method learns from, and how returns are compared."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any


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


def ends_with_prize(rewards: Sequence[float]) -> bool:
    """Return whether an episode's last turn pays more than 0 and than its mean turn."""
    return bool(rewards[-1] > max(sum(rewards) / len(rewards), 0) + 1e-9)


@dataclass(slots=True)
class BestReturns:
    """The highest return of a game's wins, and of its other episodes; None without one.

    has_prize: whether some win ``ends_with_prize``.
    """

    win: float | None = None
    other: float | None = None
    has_prize: bool = False

    def add(self, rewards: Sequence[float], *, won: bool) -> None:
        """Add an episode."""
        total = round(sum(rewards), 9)
        if won:
            self.win = total if self.win is None else max(self.win, total)
            self.has_prize |= ends_with_prize(rewards)
        else:
            self.other = total if self.other is None else max(self.other, total)

    @property
    def wins_pay(self) -> bool:
        """Whether to seek wins. It is false where the rewards, say negated ones, punish them."""
        return self.has_prize or self.win is None or self.other is None or self.win >= self.other
