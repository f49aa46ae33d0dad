"""One step of the planner, from top to bottom. With MCTS and a ``Guide`` it is PriorZero's.

The trainer holds the networks with their replay buffer, maybe a prior, and a list of phases:

    the run has              its prior         its phases
    neither                  none              search
    a language model         that model        search; in PriorZero with a validation
    a warm start             the warm start    warm start, search
    both                     the warm start    warm start, search, teaching, guided search

A step is ``collect`` and then ``learn``. In the phase "search", the actor (``actor.py``) asks the
prior, searches, and chooses a command by both (``guided/actor.py``). ``_learn_from`` then has the
updates. Every other phase plays and learns by itself.
"""

import contextlib
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar

from pz_agents.acting.actor import BaseActor
from pz_agents.acting.collector import Collector, Played
from pz_agents.acting.phases import Search
from pz_agents.acting.policy_files import find_start
from pz_agents.acting.trainer import ActingTrainer
from pz_agents.planner.agent import load_planner
from pz_agents.planner.checks import check_environment
from pz_agents.planner.distill.state import STATE_FILE
from pz_agents.planner.guided.learned_prior import as_text_prior
from pz_agents.planner.guided.prior import PlannerPrior
from pz_agents.planner.guided.settings import GuidedPlannerSettings
from pz_agents.planner.guided.validated_search import ValidatedSearch
from pz_agents.planner.learner import PlannerLearner
from pz_agents.planner.players import build_search
from pz_agents.planner.settings import PlannerSettings
from pz_agents.planner.warm_start.actor import WarmPrior
from pz_agents.planner.warm_start.phases import SearchAfterWarmUp, WarmUp
from pz_agents.planner.warm_start.state import WarmStart
from pz_agents.policy_records.trained_tasks import write_trained
from pz_agents.priors.model_files import FOLDER, copy_policy
from pz_agents.runtime import Runtime
from pz_agents.types import Trajectory
from pz_agents.worldmodel.texts import Texts
from pz_envs.seeding import generator

if TYPE_CHECKING:  # only a run with a language model imports engines and learner ranks
    from pz_agents.priors.guide import Guide


class PlannerTrainer(ActingTrainer):
    """Trains the world model of text and its critic on the episodes that their search plays.

    Engines and learner ranks live on ``runtime``, which is left open; None: that of the settings.

    Attributes:
        guide: the run's language model, if it has one.
        prior: guides the search, if the run has a warm start or a language model.
    """

    Settings: ClassVar[Any] = PlannerSettings

    EVALUATION_CHANGES_STATE: ClassVar[bool] = False

    settings: PlannerSettings
    warm_start: WarmStart | None
    guide: Guide | None = None
    prior: PlannerPrior | None = None

    def __init__(
        self,
        settings: PlannerSettings,
        folder: Path,
        resumed: Path | None,
        *,
        runtime: Runtime | None = None,
    ) -> None:
        self._explorers: list[Any] = []  # the actors of the search's training episodes
        with contextlib.ExitStack() as stack:
            if isinstance(settings, GuidedPlannerSettings):
                self._open_prior(settings, folder, resumed, runtime, stack)
            text_prior = as_text_prior(self.prior and self.prior.scorer)
            self.planner = PlannerLearner(settings, resumed, text_prior)
            super().__init__(settings, folder, resumed, Texts())
            stack.callback(super().close)
            self.phases = [Search(self.planner.find_stop)]
            self._saved_parts: list[Any] = [self.planner, self.prior, self.warm_start]
            if isinstance(settings, GuidedPlannerSettings):
                self._choose_phases(settings, resumed)
            self._opened = stack.pop_all()

    def _open_prior(
        self,
        settings: GuidedPlannerSettings,
        folder: Path,
        resumed: Path | None,
        runtime: Runtime | None,
        stack: contextlib.ExitStack,
    ) -> None:
        """Open the language model and the warm start, as far as the run has them."""
        if settings.language:
            from pz_agents.planner.guided.opening import open_guide

            self.guide = open_guide(settings, folder, resumed, runtime)
            stack.callback(self.guide.close)
        if settings.warm_start:
            own_steps = settings.model_copy(update={"steps": settings.steps_without_model})
            start = None if resumed else find_start(settings)
            self.warm_start = WarmStart(own_steps, settings.warm_start, resumed, start)
            self.prior = PlannerPrior(settings, resumed, WarmPrior(self.warm_start.policy))
        elif self.guide is not None:
            self.prior = PlannerPrior(settings, resumed, self.guide.prior, self.guide)

    def _choose_phases(self, settings: GuidedPlannerSettings, resumed: Path | None) -> None:
        """Give a run with a prior the phases of the table at the top."""
        planner, warm_start = self.planner, self.warm_start
        if warm_start is not None:
            search = SearchAfterWarmUp(
                warm_start,
                self._build_search,
                stop_early=settings.stop_early,
                is_memorized=planner.is_memorized,
            )
            self.phases = [WarmUp(warm_start), search]
        elif settings.validates_prior:
            assert self.prior is not None
            self.phases = [ValidatedSearch(settings, planner, self.prior, resumed)]
            self._saved_parts += self.phases
        elif settings.trains_language:  # the model gets all steps, however well the planner plays
            self.phases = [Search()]
        if warm_start is not None and self.guide is not None:
            from pz_agents.planner.distill.phases import list_phases
            from pz_agents.planner.distill.student import Student

            student = Student(
                settings,
                resumed,
                guide=self.guide,
                game=self.games[0],
                policy=planner.policy,
                warm_start=warm_start,
            )
            self._saved_parts.append(student)
            self.phases = list_phases(
                student, self.phases, planner, self._build_search, self.counters
            )

    def collect(self, step: int) -> None:
        """Let the step's phase play its episodes."""
        self.planner.prepare(self._explorers)
        if self.prior is not None:
            self.prior.scorer.clear_caches()  # so that a resumed run is bit-identical
            for actor in self._explorers:
                actor.returns.clear()
        if self.guide is not None:
            self.guide.begin_collection()
        super().collect(step)
        if self.guide is not None:
            self.guide.end_collection(self._played + self.phase.extra_episodes)

    def learn(self, step: int) -> dict[str, float]:
        """Count the episodes, take the search's updates in its phase, and let the phase learn."""
        phase = self.phase
        whole, metrics = self._count_collection(step)
        if phase.trainer_updates:
            metrics |= self._learn_from(whole, step)
        metrics |= phase.learn(self._played_by_game, step)
        self._whole_texts = len(self.texts)
        return {**self.counters, **metrics}

    def _learn_from(self, episodes: list[Played], step: int) -> dict[str, float]:
        """Update the prior and the planner from the episodes that the search has played."""
        prior, planner, actors = self.prior, self.planner, self._explorers
        if prior is None:
            return planner.learn(actors, episodes, step)
        new = [play.episode for actor in actors for play in actor.finished]
        rng = generator(self.settings.seed, "prior", step)
        metrics = self.guide.take_metrics() if self.guide else {"sampled_tokens": 0.0}

        # 1. Each episode has tried one weight of the prior. Record what it returned.
        prior.weights.observe([row for actor in actors for row in actor.returns])

        # 2. Fit a learned prior first, so that the policy head learns only what it leaves open.
        metrics |= prior.fit_head(new, planner, rng)

        # 3. Store the episodes, update the world model and then the critic with its policy head.
        metrics |= planner.learn(actors, episodes, step)

        # 4. Fine-tune the language model on the replay buffer, if the prior is one that learns.
        if new:
            metrics |= prior.fine_tune(planner, actors[0].game, step, rng)
        return metrics | {"train/prior_weight": prior.weights.best}

    def _actor(self, *, explore: bool, **unused: Any) -> BaseActor:
        """Build a game's actor for training or, without ``explore``, the best player's."""
        if not explore:
            return self.phase.choose_player(self._build_search(self.games[0]))
        explorer = self._build_actor(self.texts, explore=True)
        self._explorers.append(explorer)
        return explorer

    def _build_search(self, game: Collector) -> BaseActor:
        """Build the actor that searches without exploring. It changes nothing that is saved."""
        if self.prior is not None:
            self.prior.scorer.clear_caches()
        return self._build_actor(Texts(), explore=False)

    def _build_actor(self, texts: Texts, *, explore: bool) -> BaseActor:
        policy, settings = self.planner.policy, self.settings
        if self.prior is not None:
            return self.prior.build_actor(policy, texts, explore=explore)
        slots = settings.slots
        return build_search(policy, texts, settings, None, None, slots=slots, explore=explore)

    def play_model_alone(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Let a taught model write its commands in held-out episodes."""
        return self.phase.play_model_alone(numbers)

    def save(self, folder: Path) -> None:
        """Write the counters, and every part that the run has."""
        super().save(folder)
        for part in self._saved_parts:
            if part is not None:
                part.save(folder)

    def close(self) -> None:
        """End the environments, and the guide's engines and ranks."""
        self._opened.close()

    @staticmethod
    def check(settings: Any, *, plays: bool = True) -> None:
        """Also raise where an environment lists no commands, or may not be searched."""
        ActingTrainer.check(settings, plays=plays)
        if plays:
            for env in settings.games:
                check_environment(env, settings)

    @staticmethod
    def player(folder: Path, **kwargs: Any) -> Any:
        """Return the agent that plays what was learned, from a run's or a policy's folder."""
        return load_planner(folder=str(folder), **kwargs)

    @staticmethod
    def copy_policy(newest: Path, target: Path) -> None:
        """Also give a taught model's folder the record of trained tasks, so that it travels."""
        copy_policy(newest, target)
        if (target / STATE_FILE).is_file() and (target / FOLDER).is_dir():
            write_trained(target / FOLDER, (), start=target)

    @staticmethod
    def may_restart(settings: Any, **parts: Any) -> bool:
        """Return whether there are learner ranks, which a run replaces when one is lost."""
        return isinstance(settings, GuidedPlannerSettings) and settings.sharded


class GuidedPlannerTrainer(PlannerTrainer):
    """The same trainer, under the name whose settings also have those of a prior."""

    Settings: ClassVar[Any] = GuidedPlannerSettings
