"""The phases of a run that chooses from lists of commands.

A trainer has a list of phases, and a step belongs to the last one that has begun. Whether a phase
has begun follows from the state in a checkpoint, so the list itself is not stored. A plain run has
only ``Search``. One with a warm start has ``WarmUp`` and then ``SearchAfterWarmUp``.
``priorzero/text/`` has PriorZero's search, and the phases of a model that the warm start teaches.
"""

from collections.abc import Callable, Sequence

from pz_agents.acting.actor import BaseActor
from pz_agents.acting.collector import Collector, Played
from pz_agents.acting.warm_start.phase import WarmStart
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


class WarmUp(Phase):
    """The warm start, a linear policy, plays every episode and learns from the rewards."""

    def __init__(self, warm_start: WarmStart) -> None:
        self._warm_start = warm_start

    def collect(self, games: Sequence[Collector], step: int) -> list[list[Played]]:
        """Sample episodes from the linear policy."""
        return self._warm_start.collect_alone(games, step)

    def learn(self, collected: Sequence[Sequence[Played]], step: int) -> dict[str, float]:
        """Update the linear policy, and freeze it once it has stopped gaining."""
        return self._warm_start.learn(collected, step)

    def next_stage(self) -> Stage | None:
        """Return the stage "warm start", if the run goes on after it."""
        return self._warm_start.next_stage()

    def choose_player(self, search: BaseActor) -> BaseActor:
        """Return the linear policy's actor, once it has learned."""
        return self._warm_start.choose_player(search)

    def list_caveats(self) -> list[str]:
        """Say that the search has not begun."""
        return self._warm_start.list_caveats()


class SearchAfterWarmUp(Phase):
    """The search learns with the frozen warm start as its prior, and is compared with it.

    Args:
        build_search: builds the actor that searches in a game without exploring.
        stop_early: whether the run may end once the search has stopped gaining.
        is_memorized: returns whether the search may win training tasks that its networks cannot.
    """

    trainer_updates = True

    def __init__(
        self,
        warm_start: WarmStart,
        build_search: Callable[[Collector], BaseActor],
        *,
        stop_early: bool,
        is_memorized: Callable[[], bool] = lambda: False,
    ) -> None:
        self._warm_start, self._build_search = warm_start, build_search
        self._stop_early, self._is_memorized = stop_early, is_memorized

    @property
    def has_begun(self) -> bool:
        """Whether the warm start is frozen."""
        return not self._warm_start.is_learning

    @property
    def extra_episodes(self) -> list[Played]:
        """The episodes in which the search and the warm start were compared."""
        return self._warm_start.validated

    def collect(self, games: Sequence[Collector], step: int) -> list[list[Played]]:
        """Let both play a few validation tasks, and the games' own actors the other episodes."""
        return self._warm_start.collect_with_search(games, step, self._build_search)

    def learn(self, collected: Sequence[Sequence[Played]], step: int) -> dict[str, float]:
        """Decide which of the two plays, and whether the search still gains."""
        return self._warm_start.judge_search(collected, is_memorized=self._is_memorized())

    def choose_player(self, search: BaseActor) -> BaseActor:
        """Return ``search`` if it has won the comparison, and else the warm start's actor."""
        return self._warm_start.choose_player(search)

    def list_caveats(self) -> list[str]:
        """Say so if the warm start plays in place of the search."""
        return self._warm_start.list_caveats()

    def find_stop(self) -> Stop | None:
        """Return why the search need not go on; see ``course.py``."""
        return self._warm_start.stop if self._stop_early else None
