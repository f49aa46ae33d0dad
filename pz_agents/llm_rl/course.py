"""What a language model's episodes have shown, and when ``stopping.py`` ends its run.

A step of RL changes less than one of a search. So the trends count in rounds of steps, and the
policy is validated once a round.
"""

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Any, NamedTuple

from pz_agents.training import stopping
from pz_agents.training.trend import Trend
from pz_agents.types import Stop, Trajectory

ROUND = 10

_SPAN = 7
"""In rounds. Where wins are rare, the reward can stay flat for 100 steps before it rises."""


class _Outcome(NamedTuple):
    reward: float
    won: bool


class Course:
    """The evidence of a run in so many ``games``.

    Attributes:
        stop: why the run need not go on; None while it should.
    """

    def __init__(self, games: int) -> None:
        self.stop: Stop | None = None
        self._games = games
        self._training, self._validation = Trend(), Trend()
        self._round: list[_Outcome] = []

    def record(self, episodes: Sequence[Trajectory]) -> None:
        """Add a step's training episodes."""
        self._round += _list_outcomes([item for item in episodes if item.kind == "base"])

    def end_round(self, validated: Sequence[Trajectory]) -> None:
        """Add the validation episodes, and decide whether the run goes on."""
        played, self._round = self._round, []
        playing = _list_outcomes(validated)
        if not (played and playing):
            return
        self._training.add([one.reward for one in played], [one.won for one in played])
        wins = [one.won for one in playing]
        self._validation.add(list(map(float, wins)), wins)
        if stopping.wins_all(playing):
            self.stop = stopping.find_solved(playing, self._training, self._games)
        else:
            trends = self._training, self._validation
            self.stop = stopping.find_plateau(playing, trends, [_SPAN], ROUND)

    def state(self) -> dict[str, Any]:
        """Return the trends, the unfinished round and the stop, in plain values."""
        return {
            "training": asdict(self._training),
            "validation": asdict(self._validation),
            "round": list(map(list, self._round)),
            "stop": list(self.stop or ()),
        }

    def load_state(self, state: Mapping[str, Any]) -> None:
        """Go on from ``state``."""
        self._training, self._validation = Trend(**state["training"]), Trend(**state["validation"])
        self._round = [_Outcome(*one) for one in state["round"]]
        self.stop = Stop(*state["stop"]) if state["stop"] else None


def _list_outcomes(episodes: Sequence[Trajectory]) -> list[_Outcome]:
    whole = (item for item in episodes if item.status != "failed")
    return [_Outcome(round(float(item.reward), 9), bool(item.success)) for item in whole]
