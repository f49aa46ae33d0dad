"""The prior that guides the planner's search: the warm start, or a language model."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np

from pz_agents.acting.policy_files import find_start, read_settings
from pz_agents.acting.root_prior import GameKind
from pz_agents.models import open_model
from pz_agents.planner.guided.actor import (
    WEIGHTS_FILE,
    GuidedPlannerActor,
    LearnedPriorActor,
    build_head,
    resolve_language,
)
from pz_agents.planner.guided.fine_tuning import FineTuner
from pz_agents.planner.guided.learned_prior import LearnedPrior
from pz_agents.planner.guided.settings import GuidedPlannerSettings
from pz_agents.planner.guided.weights import ChosenWeight, PriorWeights
from pz_agents.planner.learner import PlannerLearner
from pz_agents.planner.policy import Policy
from pz_agents.planner.profile import find_common_sentences
from pz_agents.planner.reader.tokens import join_tokens
from pz_agents.planner.replay import Episode
from pz_agents.planner.warm_start.actor import WarmPrior
from pz_agents.planner.warm_start.policy import WarmPolicy
from pz_agents.priors.language import LanguagePrior, make_prior
from pz_agents.training._run_files import read_json, write_json
from pz_agents.worldmodel.texts import Texts


class PlannerPrior:
    """A prior, and how much it counts. This base class does not train it.

    Attributes:
        scorer: scores the commands at a root.
        weights: measures which weight of these scores gives the best returns.
        head: the scorer, if it is a learned head on a language model (`language.kind=learned`).
    """

    head: LearnedPrior | None = None

    def __init__(
        self,
        settings: GuidedPlannerSettings,
        scorer: LanguagePrior | LearnedPrior | WarmPrior,
        stored_weights: dict[str, Any] | None,
    ) -> None:
        self._settings, self.scorer = settings, scorer
        kind = ChosenWeight if settings.validates_prior else PriorWeights
        self.weights = kind(settings.prior_weights, stored_weights)

    @property
    def text_prior(self) -> LearnedPrior | None:
        """The head, if it reads no situation, so that imagined states may ask it too."""
        return self.head if self.head and not self.head.reads_situation else None

    def build_actor(
        self, policy: Policy, texts: Texts, *, explore: bool, weight: float | None = None
    ) -> GuidedPlannerActor:
        """Build the actor that searches with ``policy`` and this prior, or at another weight."""
        weights = self.weights if weight is None else PriorWeights((weight,))
        parts, slots = (policy, texts, self._settings, weights), self._settings.slots
        if learned := self.text_prior:
            return LearnedPriorActor(*parts, slots=slots, explore=explore, learned=learned)
        return GuidedPlannerActor(*parts, slots=slots, explore=explore, prior=self.scorer)

    def fit_head(
        self, new: Sequence[Episode], planner: PlannerLearner, rng: np.random.Generator
    ) -> dict[str, float]:
        """Fit the head, if there is one, to ``new`` episodes that the planner has not stored."""
        return {}

    def fine_tune(
        self, planner: PlannerLearner, game: GameKind, step: int, rng: np.random.Generator
    ) -> dict[str, float]:
        """Update the language model, if it learns, on the planner's replay buffer."""
        return {}

    def save(self, folder: Path) -> None:
        """Write the prior into a checkpoint."""
        write_json(folder / "policy" / WEIGHTS_FILE, self.weights.state())


class WarmStartPrior(PlannerPrior):
    """The warm start's linear policy, which its own phase trains and saves."""

    def __init__(
        self, settings: GuidedPlannerSettings, resumed: Path | None, policy: WarmPolicy
    ) -> None:
        stored = None
        if resumed:
            stored = read_json(resumed / "policy" / WEIGHTS_FILE)
        elif start := find_start(settings):
            tries_same = (
                getattr(read_settings(start), "prior_weights", ()) == settings.prior_weights
            )
            stored = read_json(start / WEIGHTS_FILE) if tries_same else None
        super().__init__(settings, WarmPrior(policy), stored)


class ModelPrior(PlannerPrior):
    """A language model that guides from the first step. With `language_learner` it is fine-tuned.

    Attributes:
        language: the settings of the prior, with the kind that `auto` has chosen.
    """

    def __init__(self, settings: GuidedPlannerSettings, resumed: Path | None) -> None:
        stored = read_json(resumed / "policy" / WEIGHTS_FILE) if resumed else None
        language = self.language = resolve_language(settings, stored)
        self._tuner: FineTuner | None = None
        if settings.language_learner:
            self._tuner = FineTuner(language.model, settings.language_learner, settings.seed)
        scorer: LanguagePrior | LearnedPrior
        if language.is_learned:
            scorer = self.head = build_head(settings, language, resumed and resumed / "policy")
            if resumed:
                self.head.load(resumed)
            elif start := find_start(settings):
                self.head.start_from(start)
        elif self._tuner and language.kind == "own":
            scorer = self._tuner.prior
        else:
            scorer = make_prior(open_model(language.model), language)
        if self._tuner and resumed:
            self._tuner.load(resumed)
        super().__init__(settings, scorer, stored)

    def fit_head(
        self, new: Sequence[Episode], planner: PlannerLearner, rng: np.random.Generator
    ) -> dict[str, float]:
        """Fit the head, if there is one, to ``new`` episodes that the planner has not stored."""
        if self.head is None or not new:
            return {}
        if self.head.reads_situation:
            return self.head.learn(new, [episode.instruction for episode in new], rng)
        view = planner.policy.view._replace(common=find_common_sentences([*planner.episodes, *new]))
        contexts = [join_tokens(view.begin(one.instruction).observe("", ())[0]) for one in new]
        return self.head.learn(new, contexts, rng)

    def fine_tune(
        self, planner: PlannerLearner, game: GameKind, step: int, rng: np.random.Generator
    ) -> dict[str, float]:
        """Update the language model, if it learns, on the planner's replay buffer."""
        if self._tuner is None or step < self._tuner.first_step:
            return {}
        return self._tuner.learn(planner.episodes, planner.policy, game, rng)

    def save(self, folder: Path) -> None:
        """Write the weights' returns, the prior's kind, and what the head and the model learned."""
        state = self.weights.state() | {"kind": self.language.kind}
        write_json(folder / "policy" / WEIGHTS_FILE, state)
        if self.head is not None:
            self.head.save(folder)
        if self._tuner is not None:
            self._tuner.save(folder)
