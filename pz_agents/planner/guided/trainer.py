"""One step of PriorZero with the world model of text, from top to bottom.

The trainer holds a planner (world model, critic and replay buffer), a prior, and a list of phases:

    the run has              its prior         its phases
    a language model         that model        search; in PriorZero with a validation
    a warm start             the warm start    warm start, search
    both                     the warm start    warm start, search, teaching, guided search

A step is ``collect`` and then ``learn``. In the phase "search", the planner's actor
(``planner/actor.py``) asks the prior, searches, and chooses a command by both (``on_planner.py``).
``_learn_from`` then has the updates. Every other phase plays and learns by itself, and
``_list_phases`` says what it does.
"""

import contextlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any, ClassVar

from pz_agents.acting.actor import BaseActor
from pz_agents.acting.collector import Collector, Played
from pz_agents.acting.phases import Phase, Search
from pz_agents.acting.policy_files import find_start, policy_folder, read_settings
from pz_agents.acting.trainer import ActingTrainer
from pz_agents.planner.distill.phases import GuidedSearch, Teaching, WithoutModel
from pz_agents.planner.distill.student import STATE_FILE, Student
from pz_agents.planner.guided.actor import GuidedPlannerActor, GuidedPlannerAgent
from pz_agents.planner.guided.from_rewards import WarmPlannerAgent
from pz_agents.planner.guided.prior import ModelPrior, PlannerPrior, WarmStartPrior
from pz_agents.planner.guided.settings import GuidedPlannerSettings
from pz_agents.planner.guided.validated_search import ValidatedSearch
from pz_agents.planner.guided.with_model import load_taught_player
from pz_agents.planner.learner import PlannerLearner
from pz_agents.planner.trainer import PlannerTrainer
from pz_agents.planner.warm_start.phases import SearchAfterWarmUp, WarmUp
from pz_agents.planner.warm_start.state import WarmStart
from pz_agents.policy_records.trained_tasks import write_trained
from pz_agents.priors.failures import PriorFailures
from pz_agents.priors.language import get_sampled_tokens
from pz_agents.priors.model_files import FOLDER, copy_policy
from pz_agents.priors.training.trainer import reserve_runtime
from pz_agents.runtime import Runtime
from pz_agents.types import Trajectory
from pz_agents.worldmodel.texts import Texts
from pz_envs.seeding import generator


class TextTrainer(ActingTrainer):
    """Trains PriorZero with `world_model=text`.

    Engines and learner ranks live on ``runtime``, which is left open; None: that of the settings.
    """

    Settings: ClassVar[Any] = GuidedPlannerSettings

    EVALUATION_CHANGES_STATE: ClassVar[bool] = False

    settings: GuidedPlannerSettings
    warm_start: WarmStart | None
    prior: PlannerPrior

    def __init__(
        self,
        settings: GuidedPlannerSettings,
        folder: Path,
        resumed: Path | None,
        *,
        runtime: Runtime | None = None,
    ) -> None:
        self._explorers: list[GuidedPlannerActor] = []  # play the search's training episodes
        self._collected_tokens = 0
        self._failures = PriorFailures(settings.prior_settings) if settings.language else None
        with contextlib.ExitStack() as stack:
            runtime = reserve_runtime(settings, folder, runtime, stack)
            if settings.warm_start:
                own_steps = settings.model_copy(update={"steps": settings.steps_without_model})
                start = None if resumed else find_start(settings)
                self.warm_start = WarmStart(own_steps, settings.warm_start, resumed, start)
                self.prior = WarmStartPrior(settings, resumed, self.warm_start.policy)
            else:
                self.prior = ModelPrior(settings, resumed)
            self.planner = PlannerLearner(settings, resumed, self.prior.text_prior)
            super().__init__(settings, folder, resumed, Texts())
            stack.callback(super().close)
            student = None
            if self.warm_start and settings.language:
                student = Student(
                    settings,
                    folder,
                    resumed,
                    game=self.games[0],
                    policy=self.planner.policy,
                    warm_start=self.warm_start,
                    runtime=runtime,
                    stack=stack,
                )
            validated = None
            if settings.validates_prior:
                validated = ValidatedSearch(settings, self.planner, self.prior, resumed)
            self.phases = [validated] if validated else self._list_phases(student)
            parts = self.planner, self.prior, self.warm_start, student, validated
            self._saved_parts = [part for part in parts if part is not None]
            self._opened = stack.pop_all()

    def _list_phases(self, student: Student | None) -> list[Phase]:
        """Return the run's phases. ``student`` is the language model that follows a warm start."""
        settings, planner = self.settings, self.planner
        if self.warm_start is None:
            # A model that is being fine-tuned gets all steps, however well the planner plays.
            return [Search(lambda: None if settings.trains_language else planner.find_stop())]
        phases = [
            # A linear policy learns from rewards, and is then frozen.
            WarmUp(self.warm_start),
            # It is the prior of the search. The better of the two is the run's agent.
            SearchAfterWarmUp(
                self.warm_start,
                self._build_search,
                stop_early=settings.stop_early,
                is_memorized=planner.is_memorized,
            ),
        ]
        if student is None:
            return phases
        return [
            *(WithoutModel(phase, student) for phase in phases),
            # That agent is distilled into the language model.
            Teaching(student, self._build_search, self.counters),
            # The frozen model is the prior of the search, and the planner learns on.
            GuidedSearch(student, planner),
        ]

    def collect(self, step: int) -> None:
        """Let the step's phase play its episodes."""
        self.prior.scorer.clear_caches()  # so that a resumed run is bit-identical
        self.planner.prepare(self._explorers)
        for actor in self._explorers:
            actor.returns.clear()
        tokens_before = get_sampled_tokens(self.prior.scorer)
        super().collect(step)
        self._collected_tokens = get_sampled_tokens(self.prior.scorer) - tokens_before
        if self._failures:
            self._failures.observe(self._played + self.phase.extra_episodes)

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
        new = [play.episode for actor in actors for play in actor.finished]
        rng = generator(self.settings.seed, "prior", step)
        metrics = {"sampled_tokens": float(self._collected_tokens)}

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
        actor = self.prior.build_actor(self.planner.policy, self.texts, explore=True)
        self._explorers.append(actor)
        return actor

    def _build_search(self, game: Collector) -> BaseActor:
        """Build the actor that searches without exploring. It changes nothing that is saved."""
        self.prior.scorer.clear_caches()
        return self.prior.build_actor(self.planner.policy, Texts(), explore=False)

    def play_model_alone(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Let a taught model write its commands in held-out episodes."""
        return self.phase.play_model_alone(numbers)

    def save(self, folder: Path) -> None:
        """Write the counters, and every part that the run has."""
        super().save(folder)
        for part in self._saved_parts:
            part.save(folder)

    def close(self) -> None:
        """End the environments, the engines and the ranks."""
        self._opened.close()

    @staticmethod
    def check(settings: Any, *, plays: bool = True) -> None:
        """Raise where the planner cannot play the run's games."""
        PlannerTrainer.check(settings, plays=plays)

    @staticmethod
    def player(folder: Path, **kwargs: Any) -> Any:
        """Return the agent that plays what was learned, from a run's or a policy's folder."""
        stored = read_settings(policy_folder(folder))
        if not isinstance(stored, GuidedPlannerSettings) or not stored.warm_start:
            # This agent also refuses the runs of other methods.
            return GuidedPlannerAgent(folder=str(folder), **kwargs)
        if stored.language:
            return load_taught_player(folder, **kwargs)
        return WarmPlannerAgent(folder=str(folder), **kwargs)

    @staticmethod
    def copy_policy(newest: Path, target: Path) -> None:
        """Also give a taught model's folder the record of trained tasks, so that it travels."""
        copy_policy(newest, target)
        if (target / STATE_FILE).is_file() and (target / FOLDER).is_dir():
            write_trained(target / FOLDER, (), start=target)

    @staticmethod
    def may_restart(settings: Any, **parts: Any) -> bool:
        """Return whether there are learner ranks, which a run replaces when one is lost."""
        return bool(settings.sharded)
