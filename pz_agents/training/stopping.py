"""The rule that ends a run with `stop_early`, whatever its method.

The run's agent plays validation tasks without exploring. They are training tasks, and nothing
learns from these episodes. The run ends

- as `solved`, once the agent wins them all and its wins get no better, or
- at a `plateau`, once neither training nor validation has gained a standard error over a span.
"""

from collections.abc import Collection, Iterable
from typing import Protocol

from pz_agents.training.trend import Trend
from pz_agents.types import Stop

TASKS = 48
"""The validation tasks of each game."""

MIN_SPAN = 3


class Outcome(Protocol):
    """The latest episode in a validation task."""

    @property
    def reward(self) -> float:
        """Its return, rounded."""

    @property
    def won(self) -> bool:
        """Whether it was won."""


def wins_all(playing: Collection[Outcome]) -> bool:
    """Return whether every validation task was played and won."""
    return len(playing) >= TASKS and all(one.won for one in playing)


def find_solved(playing: Collection[Outcome], training: Trend, games: int) -> Stop | None:
    """Return the stop of an agent that ``wins_all``; None while its wins may get better."""
    are_wins_equal = len({one.reward for one in playing}) <= games
    if are_wins_equal or training.has_plateau(MIN_SPAN):
        return Stop("solved", f"it wins all {len(playing)} validation tasks")
    return None


def find_plateau(
    playing: Collection[Outcome], trends: Iterable[Trend], spans: Collection[int], steps: int = 1
) -> Stop | None:
    """Return the stop if no trend rises over any span. A trend's entry has so many ``steps``."""
    if any(trend.is_rising(span) for trend in trends for span in spans):
        return None
    evidence = f"the last {max(spans) * steps} steps were no better than those before"
    return stop_at_plateau(playing, evidence)


def stop_at_plateau(playing: Collection[Outcome], evidence: str) -> Stop:
    """Return the stop of a run that is not solved, with the ``evidence`` and its wins."""
    text = f"a gain has become unlikely: {evidence}"
    if wins := sum(one.won for one in playing):
        text += f". It wins {wins} of {len(playing)} validation tasks"
    return Stop("plateau", text)
