"""The two phases of a run with a warm start. They share a ``WarmStart``, which has their state."""

from collections.abc import Callable, Sequence

from pz_agents.acting.actor import BaseActor
from pz_agents.acting.collector import Collector, Played
from pz_agents.acting.phases import Phase
from pz_agents.planner.warm_start.state import WarmStart
from pz_agents.training.progress import Stage
from pz_agents.types import Stop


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
        """Return why the search need not go on; see ``acting/course.py``."""
        return self._warm_start.stop if self._stop_early else None
