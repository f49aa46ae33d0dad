"""What a language model's episodes have shown, and when ``stopping.py`` ends its run.

A step of RL changes less than one of a search. So the trends count in rounds of steps, and the
policy is validated once a round.
"""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from pz_agents.training import stopping
from pz_agents.types import Trajectory

ROUND = 10

_SPAN = 7
"""In rounds. Where wins are rare, the reward can stay flat for 100 steps before it rises."""


class _Outcome(NamedTuple):
    reward: float
    won: bool


class RoundCourse(stopping.Course):
    """The course of a language model's run. An entry of its trends is a round."""

    def __init__(self, games: int) -> None:
        super().__init__(games)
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
        self.training.add([one.reward for one in played], [one.won for one in played])
        self.add_validation([one.won for one in playing])
        if stopping.wins_all(playing):
            self.stop = self.find_solved(playing)
        else:
            self.stop = self.find_plateau(playing, [_SPAN], ROUND)

    def _own_state(self) -> dict[str, Any]:
        return {"round": list(map(list, self._round))}

    def load_state(self, state: Mapping[str, Any]) -> None:
        """Go on from ``state``."""
        super().load_state(state)
        self._round = [_Outcome(*one) for one in state["round"]]


def _list_outcomes(episodes: Sequence[Trajectory]) -> list[_Outcome]:
    whole = (item for item in episodes if item.status != "failed")
    return [_Outcome(round(float(item.reward), 9), bool(item.success)) for item in whole]
