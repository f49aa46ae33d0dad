"""The planner's training step: play, test the world model, measure the game, update both networks.

A run begins without memory. It takes to memory for good once the observation fails to explain the
game: the same command had different results in the same observation, or the world model stopped
improving while still poor. From then on only the critic learns and plays.
"""

from __future__ import annotations

import dataclasses
import logging
from pathlib import Path
from typing import Any, ClassVar

import torch

from pz_agents.acting.trainer import ActingTrainer
from pz_agents.cpu.heap import keep_freed_memory
from pz_agents.planner.actor import PlannerActor
from pz_agents.planner.agent import PlannerAgent
from pz_agents.planner.checks import check_environment
from pz_agents.planner.critic_learner import CriticLearner
from pz_agents.planner.model_learner import ModelLearner, Record
from pz_agents.planner.policy import Policy
from pz_agents.planner.replay import (
    Episode,
    Steps,
    find_common_sentences,
    find_steps,
    measure_profile,
)
from pz_agents.planner.settings import PlannerSettings
from pz_agents.training._run_files import read_json, read_tensors, write_json, write_tensors
from pz_agents.worldmodel.replay import Segment
from pz_agents.worldmodel.texts import Texts
from pz_envs.seeding import generator

_MIN_CONTRADICTIONS = 3

_logger = logging.getLogger(__name__)


class PlannerTrainer(ActingTrainer):
    """Trains the planner, on the CPU."""

    Settings: ClassVar[Any] = PlannerSettings

    EVALUATION_CHANGES_STATE: ClassVar[bool] = False

    settings: PlannerSettings

    def __init__(self, settings: PlannerSettings, folder: Path, resumed: Path | None) -> None:
        torch.set_num_threads(settings.threads)
        keep_freed_memory()
        self.policy = Policy(settings)
        self.critic_learner = CriticLearner(self.policy, settings)
        self.model_learner = ModelLearner(self.policy, settings)
        self.episodes: list[Episode] = []
        if resumed:
            self._load(resumed)
        super().__init__(settings, folder, resumed, Texts())

    @staticmethod
    def check(settings: Any, *, plays: bool = True) -> None:
        """Also raise where the environment lists no commands, or may not be searched."""
        ActingTrainer.check(settings, plays=plays)
        if plays:
            check_environment(settings)

    @staticmethod
    def player(folder: Path, **kwargs: Any) -> PlannerAgent:
        """Return the agent that plays what was learned, from a run's or a policy's folder."""
        return PlannerAgent(folder=str(folder), **kwargs)

    def collect(self, step: int) -> None:
        """Play the step's episodes."""
        self._collecting.finished.clear()
        super().collect(step)

    def save(self, folder: Path) -> None:
        """Also write the policy, both learners and the replay."""
        super().save(folder)
        self.policy.save(folder / "policy")
        learners = {"critic": self.critic_learner.tensors(), "model": self.model_learner.tensors()}
        write_tensors(folder / "learner.pt", learners)
        replay = {
            "episodes": [episode.plain() for episode in self.episodes],
            "imagined": self.critic_learner.plain_examples(),
            "record": dataclasses.asdict(self.model_learner.record),
        }
        write_json(folder / "replay.json", replay, separators=(",", ":"))

    def _load(self, resumed: Path) -> None:
        self.policy.load(resumed / "policy")
        learners, replay = read_tensors(resumed / "learner.pt"), read_json(resumed / "replay.json")
        self.critic_learner.load_tensors(learners["critic"])
        self.model_learner.load_tensors(learners["model"])
        self.episodes = [Episode(**plain) for plain in replay["episodes"]]
        self.critic_learner.load_examples(replay["imagined"])
        self.model_learner.record = Record(**replay["record"])

    def _actor(self, *, explore: bool, **unused: Any) -> PlannerActor:
        settings = self.settings
        texts = self.texts if explore else Texts()  # an evaluation changes nothing that is saved
        actor = PlannerActor(self.policy, texts, settings, slots=settings.slots, explore=explore)
        if explore:
            self._collecting = actor
        return actor

    def _learn_from(self, segments: list[Segment], step: int) -> dict[str, float]:
        settings, policy, plays = self.settings, self.policy, self._collecting.finished
        new = [play.episode for play in plays][-settings.capacity :]
        if not new:
            return {}
        random = generator(settings.seed, "learn", step)
        self.critic_learner.add_searches(play.graph for play in plays)
        self.episodes = [*self.episodes, *new][-settings.capacity :]
        common, remembers = find_common_sentences(self.episodes), policy.profile.remembers
        metrics: dict[str, float] = {}
        steps, timeouts = None, set()
        if not remembers and any(len(episode.commands) > 1 for episode in self.episodes):
            steps = find_steps(self.episodes, common)
            metrics |= self._test_model(steps, new)
            remembers = self._needs_memory(steps, step)
        policy.words.add(episode.words() for episode in new)
        policy.profile = measure_profile(self.episodes, common, remembers=remembers)
        if steps is not None and not remembers:
            metrics |= self.model_learner.learn(steps, random)
            timeouts = set(filter(steps.is_timeout, self.episodes))
        metrics |= self.critic_learner.learn(self.episodes, len(new), timeouts, random)
        updates = self.critic_learner.updates + self.model_learner.updates
        return metrics | {"train/updates": float(updates), "train/memory": float(remembers)}

    def _test_model(self, steps: Steps, new: list[Episode]) -> dict[str, float]:
        """Test the world model on the distinct steps of the ``new`` episodes."""
        fresh = set(new)
        pairs = zip(steps.transitions, steps.places, strict=True)
        return self.model_learner.test([step for step, (episode, _) in pairs if episode in fresh])

    def _needs_memory(self, steps: Steps, step: int) -> bool:
        """Return whether the observation has failed to explain the game, and log why."""
        if self.settings.memory != "auto" or self.settings.search == "environment":
            return False
        if steps.contradictions >= _MIN_CONTRADICTIONS:
            reason = "the same command had different results in the same observation"
        elif self.model_learner.record.has_failed:
            reason = "the world model cannot predict the game from its observations"
        else:
            return False
        _logger.info("step %d: %s, so the planner uses memory and does not search", step, reason)
        return True
