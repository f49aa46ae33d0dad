"""The rule that ends a run with `stop_early`, whatever its method.

The run's agent plays validation tasks without exploring. They are training tasks, and nothing
learns from these episodes. The run ends

- as `solved`, once the agent wins them all and its wins get no better, or
- at a `plateau`, once neither training nor validation has gained a standard error over a span.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import asdict
from typing import Any, ClassVar, Protocol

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


class Course:
    """The trends of a run in so many ``games``. A method adds to them, and gives the spans.

    Attributes:
        training: the returns of the training episodes.
        validation: the wins of the validation episodes.
        stop: why the run need not go on; None while it should.
    """

    _TREND_KEYS: ClassVar[tuple[str, str]] = ("training", "validation")
    """The keys of the two trends in a checkpoint."""

    def __init__(self, games: int) -> None:
        self._games = games
        self.training, self.validation = Trend(), Trend()
        self.stop: Stop | None = None

    def add_validation(self, wins: Sequence[bool]) -> None:
        """Add an entry to the validation's trend: whether each of its episodes was won."""
        self.validation.add(list(map(float, wins)), wins)

    def find_solved(self, playing: Collection[Outcome]) -> Stop | None:
        """Return the stop of an agent that ``wins_all``; None while its wins may get better."""
        are_wins_equal = len({one.reward for one in playing}) <= self._games
        if are_wins_equal or self.training.has_plateau(MIN_SPAN):
            return Stop("solved", f"it wins all {len(playing)} validation tasks")
        return None

    def find_plateau(
        self, playing: Collection[Outcome], spans: Collection[int], steps: int = 1
    ) -> Stop | None:
        """Return the stop if no trend rises over any span. An entry has so many ``steps``."""
        # Exploration can hide a gain from the returns of training, so validation counts too.
        trends = [self.training, self.validation] if playing else [self.training]
        if any(trend.is_rising(span) for trend in trends for span in spans):
            return None
        evidence = f"the last {max(spans) * steps} steps were no better than those before"
        return stop_at_plateau(playing, evidence)

    def state(self) -> dict[str, Any]:
        """Return what ``load_state`` takes, in plain values."""
        training, validation = self._TREND_KEYS
        trends = {training: asdict(self.training), validation: asdict(self.validation)}
        return trends | self._own_state() | {"stop": self.stop and list(self.stop)}

    def _own_state(self) -> dict[str, Any]:
        """Return what a method's subclass stores beside the trends."""
        return {}

    def load_state(self, state: Mapping[str, Any]) -> None:
        """Go on from ``state``."""
        self.training, self.validation = (Trend(**state[key]) for key in self._TREND_KEYS)
        self.stop = Stop(*state["stop"]) if state["stop"] else None


def wins_all(playing: Collection[Outcome]) -> bool:
    """Return whether every validation task was played and won."""
    return len(playing) >= TASKS and all(one.won for one in playing)


def stop_at_plateau(playing: Collection[Outcome], evidence: str) -> Stop:
    """Return the stop of a run that is not solved, with the ``evidence`` and its wins."""
    text = f"a gain has become unlikely: {evidence}"
    if wins := sum(one.won for one in playing):
        text += f". It wins {wins} of {len(playing)} validation tasks"
    return Stop("plateau", text)
