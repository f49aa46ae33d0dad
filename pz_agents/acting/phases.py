"""The phases of a run that chooses from lists of commands.

A trainer has a list of phases, and a step belongs to the last one that has begun. Whether a phase
has begun follows from the state in a checkpoint, so the list itself is not stored. A plain run has
only ``Search``. The other phases are the planner's, and ``planner/trainer.py`` lists them.
"""

from collections.abc import Callable, Sequence

from pz_agents.acting.actor import BaseActor
from pz_agents.acting.collector import Collector, Played
from pz_agents.training.progress import Stage
from pz_agents.types import Stop, Trajectory


class Phase:
    """Steps that play and learn in the same way."""

    trainer_updates: bool = False
    """Whether the trainer updates its world model and prior. Otherwise only ``learn`` learns."""

    @property
    def has_begun(self) -> bool:
        """Whether the earlier phases are over."""
        return True

    @property
    def extra_episodes(self) -> list[Played]:
        """What ``collect`` played for comparisons and lessons. Only the counters include it."""
        return []

    def collect(self, games: Sequence[Collector], step: int) -> list[list[Played]]:
        """Play a step, and return each game's training episodes. No saved state changes."""
        raise NotImplementedError

    def learn(self, collected: Sequence[Sequence[Played]], step: int) -> dict[str, float]:
        """Learn from what ``collect`` returned, end the phase if it is due, and return metrics."""
        return {}

    def next_stage(self) -> Stage | None:
        """Return how the console names the phase; None if it lasts until the run ends."""
        return None

    def choose_player(self, search: BaseActor) -> BaseActor:
        """Return the actor of held-out episodes: the trainer's ``search``, or a better one."""
        return search

    def list_caveats(self) -> list[str]:
        """Return why ``choose_player`` chose another player, for the verdict."""
        return []

    def play_model_alone(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Play held-out episodes with a language model that was taught; none without one."""
        return []

    def find_stop(self) -> Stop | None:
        """Return why the run may end before it has taken its `steps`; None if it goes on."""
        return None


class Search(Phase):
    """The only phase of a run without a warm start. It ends as ``find_stop`` says."""

    trainer_updates = True

    def __init__(self, find_stop: Callable[[], Stop | None] = lambda: None) -> None:
        self._find_stop = find_stop

    def collect(self, games: Sequence[Collector], step: int) -> list[list[Played]]:
        """Let each game's own actor play."""
        return [game.collect(step) for game in games]

    def find_stop(self) -> Stop | None:
        """Return why the trainer's models have nothing more to gain."""
        return self._find_stop()
