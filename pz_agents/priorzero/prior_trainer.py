"""The language model's side of a PriorZero run: load it, draw examples, train it and save it."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from pz_agents.models import load_model
from pz_agents.models.protocol import LanguageModel
from pz_agents.priorzero.language import LanguageLearner
from pz_agents.priorzero.model_files import FOLDER
from pz_agents.priorzero.prior import Decision
from pz_agents.priorzero.replay_view import ReplayView
from pz_agents.priorzero.settings import (
    GuidedSettings,
    PriorZeroSettings,
)
from pz_agents.worldmodel.learner import WorldModelLearner

if TYPE_CHECKING:
    from pz_agents.learner.ranks import Team
    from pz_agents.learner.sharding import Shards


class PriorTrainer:
    """Holds a run's language model and its prior. Subclasses train it; this class keeps it frozen.

    Attributes:
        prior: scores commands with the current weights.
        asked: whether the search uses the prior (mode ``off`` does not).
    """

    rate_setting = LanguageLearner.rate_setting
    """The setting that is the language model's learning rate."""

    def __init__(self, settings: GuidedSettings, source: str) -> None:
        self.source = source
        self.model = load_model(source)
        self.prior = settings.prior(self.model)
        self.asked = settings.root.mode != "off"

    def draw_examples(
        self,
        memory: ReplayView,
        updates: int,
        world: WorldModelLearner,
        random: np.random.Generator,
    ) -> list[Any]:
        """Draw what ``updates`` optimizer steps need; in ``parallel``, before the world learns."""
        return []

    def learn(self, examples: list[Any]) -> dict[str, float]:
        """Learn from what ``draw_examples`` returned; returns what to log."""
        return {}

    def hand_to(self, team: Team) -> None:
        """Let learner ranks do the learning."""

    def save(self, folder: Path) -> None:
        """Write what is trained into a checkpoint's folder."""

    def load(self, folder: Path) -> None:
        """Go on from ``save``."""

    def close(self) -> None:
        """End what was started."""


class SearchPriorTrainer(PriorTrainer):
    """Trains the language model on what the searches find."""

    def __init__(self, settings: PriorZeroSettings, source: str) -> None:
        super().__init__(settings, source)
        self._settings = settings
        (self._learner,) = make_learners(settings, self.model)

    def hand_to(self, team: Team) -> None:
        """Let learner ranks do the learning."""
        team.build(make_learners, self._settings, self.source, [self._learner])

    def draw_examples(
        self,
        memory: ReplayView,
        updates: int,
        world: WorldModelLearner,
        random: np.random.Generator,
    ) -> list[Decision]:
        """Draw the decisions of ``updates`` optimizer steps; for new tasks, by episodes."""
        settings = self._learner.options
        draw = memory.draw_episodes if self._settings.tasks else memory.draw
        drawn = draw(updates * settings.batch, random)
        estimates = world if settings.critic == "world_model" else None
        return memory.decisions(drawn, self.prior, estimates)

    def learn(self, examples: list[Decision]) -> dict[str, float]:
        """Learn from the decisions; returns what to log."""
        return {f"train/{name}": value for name, value in self._learner.learn(examples).items()}

    def save(self, folder: Path) -> None:
        """Write what is trained into a checkpoint's folder."""
        (folder / FOLDER).mkdir()
        self._learner.save(folder / FOLDER)

    def load(self, folder: Path) -> None:
        """Go on from ``save``."""
        self._learner.load(folder / FOLDER)


def make_learners(
    settings: PriorZeroSettings, model: LanguageModel, shards: Shards | None = None
) -> list[LanguageLearner]:
    """Return what trains ``model``, in the process of the run or, with ``shards``, in a rank."""
    assert settings.language_learner is not None
    learner = LanguageLearner(
        model,
        settings.language_learner,
        seed=settings.seed,
        reduction=settings.guide.reduction,
        temperature=settings.root.temperature,
        training=settings.training(),
        shards=shards,
    )
    return [learner]
