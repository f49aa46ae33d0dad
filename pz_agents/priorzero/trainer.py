"""PriorZero's training step: UniZero's, and the language model's updates when they are due."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

from pz_agents.acting.actor import PriorActor
from pz_agents.latent.trainer import LatentTrainer
from pz_agents.learner.ranks import Team
from pz_agents.models import load_model, starting_model
from pz_agents.policy_records.play import write_play_record
from pz_agents.priorzero.agent import PriorZeroAgent
from pz_agents.priorzero.learned_prior import LearnedPrior, episode_of
from pz_agents.priorzero.model_files import FOLDER, copy_policy, first_model
from pz_agents.priorzero.phases import Phases
from pz_agents.priorzero.prior import LanguagePrior, OwnPromptPrior
from pz_agents.priorzero.prior_trainer import PriorTrainer, SearchPriorTrainer
from pz_agents.priorzero.replay_view import ReplayView
from pz_agents.priorzero.ruin_check import RuinCheck
from pz_agents.priorzero.settings import GuidedSettings, PriorZeroSettings
from pz_agents.runtime import open_runtime
from pz_agents.training._run_files import read_json, write_json
from pz_agents.training.settings import RankSettings, TrainSettings
from pz_agents.types import Trajectory
from pz_agents.worldmodel.texts import Texts
from pz_envs.seeding import generator

_RUIN_CHECK = "ruin_check.json"

_logger = logging.getLogger(__name__)


class PriorZeroTrainer(LatentTrainer):
    """Trains PriorZero: UniZero with a language model at the root of every search."""

    Settings: ClassVar[Any] = PriorZeroSettings

    settings: GuidedSettings
    prior_trainer: PriorTrainer | None = None

    @staticmethod
    def may_restart(settings: Any, **parts: Any) -> bool:
        """Return whether there are learner ranks, which a run replaces when one is lost."""
        return isinstance(settings, GuidedSettings) and settings.sharded

    @staticmethod
    def player(folder: Path, **kwargs: Any) -> PriorZeroAgent:
        """Return the agent that plays what was learned, from a run's or a policy's folder."""
        return PriorZeroAgent(folder=str(folder), **kwargs)

    copy_policy = staticmethod(copy_policy)

    def collect(self, step: int) -> None:
        """Play the step's episodes, unless only the language model learns in this step."""
        self.played = []
        if isinstance(self.prior, LearnedPrior):
            self.prior.clear_caches()  # as after a resume
        if self.schedule.collects:
            super().collect(step)

    def play_held_out(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Play as UniZero does. Scores of other batches are rounded otherwise, so none is kept."""
        try:
            return super().play_held_out(numbers)
        finally:
            if isinstance(self.prior, LanguagePrior | LearnedPrior):
                self.prior.clear_caches()

    def _update(self, step: int) -> dict[str, float]:
        """Take both models' updates that are due in ``step`` and return their mean metrics."""
        settings, trainer = self.settings, self.prior_trainer
        due = self.schedule.due(step)
        learns = due.language > 0 and self.method.can_teach(has_begun=self._ruin_check.has_begun)
        if trainer is None or not learns:
            metrics = self._learn_world(step, due.world)
        else:
            if not self._ruin_check.has_begun:
                starts = {segment.observations[0] for segment in self.replay.segments}
                self._ruin_check.begin(len(starts))
            random = generator(settings.seed, "language", step)
            view = ReplayView(
                self.replay,
                self.texts,
                read_instruction=settings.read_instruction,
                newest=self.schedule.llm_turns if settings.tasks else 0,
            )
            draw = partial(trainer.draw_examples, view, due.language, self.learner, random)
            # In `parallel` the examples are drawn before the world model changes.
            examples = draw() if settings.phase == "parallel" else None
            metrics = self._learn_world(step, due.world)
            metrics |= trainer.learn(draw() if examples is None else examples)
        self.schedule.record(due)
        if isinstance(self.prior, LearnedPrior):
            new = [episode_of(one) for _, played in self.played for one in played if one.choices]
            contexts = [episode.instruction for episode in new]
            metrics |= self.prior.learn(new, contexts, generator(settings.seed, "prior", step))
        if trainer is not None:
            self._ruin_check.after_step(learned=learns, is_last=step == settings.steps)
            self._warn_if_never_taught(step)
        return metrics

    def _warn_if_never_taught(self, step: int) -> None:
        settings = self.settings
        waited = settings.tasks and settings.trains_language and not self._ruin_check.has_begun
        if waited and step == settings.steps:
            _logger.warning(
                "the language model was not trained: it learns every %d steps (`llm_every`), once "
                "the search plays clearly better than in its first episodes. Train for more steps",
                settings.llm_every,
            )

    def _play_language_alone(self, episodes: int) -> list[float]:
        """Return the scores of held-out episodes of each game; the run's texts stay as they are."""
        settings, scores = self.settings, []
        for game in self.games:
            actor = PriorActor(Texts(), settings, settings.slots, self.lone_prior or self.prior)
            scores += [played.score for played in game.play_held_out(actor, episodes)]
        return scores

    def save(self, folder: Path) -> None:
        """Write UniZero's state and the language model."""
        super().save(folder)
        if isinstance(self.prior, LearnedPrior):
            self.prior.save(folder)
        if self.prior_trainer is not None:
            self.prior_trainer.save(folder)
            if self._ruin_check.has_begun:
                write_json(folder / _RUIN_CHECK, self._ruin_check.state())
            if isinstance(self.prior, OwnPromptPrior) and (folder / FOLDER).is_dir():
                write_play_record(folder / FOLDER / "model", self.prior.writer.record)

    def _load(self, resumed: Path) -> Mapping[str, Sequence[int]]:
        commands = super()._load(resumed)
        if isinstance(self.prior, LearnedPrior):
            self.prior.load(resumed)
        if self.prior_trainer is not None:
            self.prior_trainer.load(resumed)
            if (resumed / _RUIN_CHECK).is_file():
                self._ruin_check.load_state(read_json(resumed / _RUIN_CHECK))
        return commands

    def _start_prior(
        self, stack: contextlib.ExitStack, start: Path | None, *, resumed: bool
    ) -> None:
        settings = self.settings
        if settings.language is None:
            return
        self.counters["failed_priors"] = 0
        if settings.language.is_learned:
            self.prior = learned = LearnedPrior(settings.language)
            self.searches_with_prior = settings.root.mode != "off"
            if start and not resumed:
                learned.start_from(start)
            return
        spec = settings.language.model
        spec = starting_model(spec) if settings.trains_language else spec
        source = first_model(spec, start, self.folder, resumed=resumed)
        trainer = self.prior_trainer = self._make_prior_trainer(source)
        stack.callback(trainer.close)
        if settings.sharded and settings.trains_language:
            trainer.hand_to(self._start_ranks(settings, stack))
        self.prior, self.searches_with_prior = trainer.prior, trainer.asked
        if settings.has_frozen_copy and trainer.asked:
            self.lone_prior = trainer.prior
            self.prior = settings.prior(load_model(settings.language.model))
        self.schedule = Phases(settings)
        self._ruin_check = RuinCheck(self._play_language_alone, trainer.rate_setting)

    def _make_prior_trainer(self, source: str) -> PriorTrainer:
        """Return what holds and trains the language model ``source``."""
        assert isinstance(self.settings, PriorZeroSettings)
        kind = SearchPriorTrainer if self.settings.language_learner else PriorTrainer
        return kind(self.settings, source)

    def _start_ranks(self, settings: GuidedSettings, stack: contextlib.ExitStack) -> Team:
        """Return the language model's learner ranks, which end with ``stack``."""
        ranks = settings.model_dump(include=set(RankSettings.model_fields))
        placed = TrainSettings(env=settings.env, steps=settings.steps, **ranks)
        runtime = open_runtime("local", logs=self.folder / "logs")
        stack.callback(runtime.close)
        return Team(placed, runtime, self.folder)
