"""Trains PriorZero's language model on what the searches of the latent world model find."""

from typing import TYPE_CHECKING, Any

import numpy as np

from pz_agents.cluster.pooled_model import PooledModel
from pz_agents.models.protocol import LanguageModel
from pz_agents.priors.training.engine_probe import EngineProbe
from pz_agents.priors.training.loss import LanguageLearner
from pz_agents.priors.training.replay_view import ReplayView
from pz_agents.priors.training.targets import (
    ReplyExample,
    load_target,
    make_decisions,
    make_examples,
)
from pz_agents.priors.training.trainer import UpdatedPriorTrainer
from pz_agents.priorzero.schedule import plan_updates
from pz_agents.priorzero.settings import (
    GuidedSettings,
    PriorZeroSettings,
)
from pz_agents.training.schedules import Schedule
from pz_agents.worldmodel.learner import WorldModelLearner

if TYPE_CHECKING:
    from pz_agents.learner.sharding import Shards


class SearchPriorTrainer(UpdatedPriorTrainer):
    """Trains the language model on what the searches find."""

    settings: GuidedSettings

    def __init__(self, settings: GuidedSettings, source: str, engines: PooledModel | None) -> None:
        super().__init__(settings, source, engines, make_learners)
        self._target = load_target(settings.targets)
        self.learns_beside_search = engines is not None and not settings.colocate_all
        # With `overlap` another thread uses the caches of `prior`.
        self._writer = settings.prior(self.model) if settings.overlap else self.prior

    def draw_examples(
        self,
        memory: ReplayView,
        updates: int,
        world: WorldModelLearner,
        rng: np.random.Generator,
    ) -> list[Any]:
        """Draw the decisions of ``updates`` optimizer steps; for new tasks, by episodes."""
        if self.settings.learns_on_policy:
            return self._split_new_turns(memory, updates)
        settings = self._learner.options
        draw = memory.draw_episodes if self.settings.tasks else memory.draw
        drawn = draw(updates * settings.batch, rng)
        estimates = world if settings.critic == "world_model" else None
        return make_decisions(memory, drawn, self._writer, estimates, self._target)

    def _split_new_turns(self, memory: ReplayView, updates: int) -> list[list[ReplyExample]]:
        """Return up to ``updates`` batches of whole episodes, whose turns share their prompts."""
        episodes = memory.episodes()
        batches: list[list[ReplyExample]] = [[] for _ in range(updates)]
        for number, segment in enumerate(episodes):
            batches[number % updates] += make_examples(memory, segment, self._writer, self._target)
        return [batch for batch in batches if batch]

    def learn(self, examples: list[Any]) -> dict[str, float]:
        """Learn from what ``draw_examples`` returned; returns what to log."""
        if not examples:
            return {}
        with self._updating():
            if self.settings.learns_on_policy:
                metrics, last = self._learner.learn_replies(examples), examples[-1][-1]
            else:
                metrics, last = self._learner.learn(examples), examples[-1]
            if self.engines:
                ids = np.append(last.prefix_ids, last.candidates[last.played])
                self._probe = EngineProbe(self._learner, ids, self.settings.engines)
        return {f"train/{name}": value for name, value in metrics.items()}


def make_learners(
    settings: PriorZeroSettings, model: LanguageModel, shards: Shards | None = None
) -> list[LanguageLearner]:
    """Return what trains ``model``, in the process of the run or, with ``shards``, in a rank."""
    assert settings.language_learner is not None
    learner = LanguageLearner(
        model,
        settings.language_learner,
        seed=settings.seed,
        reduction=settings.prior_settings.reduction,
        temperature=settings.root.temperature,
        training=settings.training(),
        shards=shards,
    )
    if settings.language_learner.linear_decay:
        updates = sum(due.language for due in plan_updates(settings))
        learner.schedule = Schedule("linear", settings.language_learner.warmup_updates, updates)
    return [learner]
