"""The trainer of `planner`: the world model of text and its search, without a prior."""

from pathlib import Path
from typing import Any, ClassVar

from pz_agents.acting.actor import BaseActor
from pz_agents.acting.collector import Played
from pz_agents.acting.phases import Search
from pz_agents.acting.trainer import ActingTrainer
from pz_agents.planner.actor import PlannerActor
from pz_agents.planner.agent import PlannerAgent
from pz_agents.planner.checks import check_environment
from pz_agents.planner.learner import PlannerLearner
from pz_agents.planner.settings import PlannerSettings
from pz_agents.worldmodel.texts import Texts


class PlannerTrainer(ActingTrainer):
    """Plays with the planner's actors, and lets a ``PlannerLearner`` learn from them."""

    Settings: ClassVar[Any] = PlannerSettings

    EVALUATION_CHANGES_STATE: ClassVar[bool] = False

    settings: PlannerSettings

    def __init__(self, settings: PlannerSettings, folder: Path, resumed: Path | None) -> None:
        self.planner = PlannerLearner(settings, resumed)
        self._explorers: list[PlannerActor] = []
        super().__init__(settings, folder, resumed, Texts())
        self.phases = [Search(self.planner.find_stop)]

    @staticmethod
    def check(settings: Any, *, plays: bool = True) -> None:
        """Also raise where an environment lists no commands, or may not be searched."""
        ActingTrainer.check(settings, plays=plays)
        if plays:
            for env in settings.games:
                check_environment(env, settings)

    @staticmethod
    def player(folder: Path, **kwargs: Any) -> PlannerAgent:
        """Return the agent that plays what was learned, from a run's or a policy's folder."""
        return PlannerAgent(folder=str(folder), **kwargs)

    def collect(self, step: int) -> None:
        """Play the step's episodes."""
        self.planner.prepare(self._explorers)
        super().collect(step)

    def _learn_from(self, episodes: list[Played], step: int) -> dict[str, float]:
        return self.planner.learn(self._explorers, episodes, step)

    def save(self, folder: Path) -> None:
        """Also write the planner."""
        super().save(folder)
        self.planner.save(folder)

    def _actor(self, *, explore: bool, **unused: Any) -> BaseActor:
        settings, policy = self.settings, self.planner.policy
        texts = self.texts if explore else Texts()  # an evaluation changes nothing that is saved
        actor = PlannerActor(policy, texts, settings, slots=settings.slots, explore=explore)
        if explore:
            self._explorers.append(actor)
        return actor
