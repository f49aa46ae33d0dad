"""The prior that guides the planner's search, the warm start or a language model, in training."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from pz_agents.acting.policy_files import find_start, read_settings
from pz_agents.acting.root_prior import GameKind
from pz_agents.planner.actor import PlannerActor
from pz_agents.planner.guided.learned_prior import LearnedPrior
from pz_agents.planner.guided.settings import GuidedPlannerSettings
from pz_agents.planner.guided.weights import WEIGHTS_FILE, ChosenWeight, PriorWeights
from pz_agents.planner.learner import PlannerLearner
from pz_agents.planner.players import build_search
from pz_agents.planner.policy import Policy
from pz_agents.planner.profile import find_common_sentences
from pz_agents.planner.reader.tokens import join_tokens
from pz_agents.planner.replay import Episode
from pz_agents.training._run_files import read_json, write_json
from pz_agents.worldmodel.texts import Texts

if TYPE_CHECKING:
    from pz_agents.priors.guide import Guide


class PlannerPrior:
    """A prior, and how much it counts.

    Args:
        scorer: scores the commands at a root.
        guide: the language model behind ``scorer``; None if that is the warm start.

    Attributes:
        weights: measures which weight of the scores gives the best returns.
        head: the scorer, if it is a learned head on a language model (`language.kind=learned`).
    """

    def __init__(
        self,
        settings: GuidedPlannerSettings,
        resumed: Path | None,
        scorer: Any,
        guide: Guide | None = None,
    ) -> None:
        self._settings, self.scorer, self._guide = settings, scorer, guide
        self.head = scorer if isinstance(scorer, LearnedPrior) else None
        kind = ChosenWeight if settings.validates_prior else PriorWeights
        self.weights = kind(settings.prior_weights, _read_weights(settings, resumed))

    def build_actor(
        self, policy: Policy, texts: Texts, *, explore: bool, weight: float | None = None
    ) -> PlannerActor:
        """Build the actor that searches with ``policy`` and this prior, or at another weight."""
        settings, weights = self._settings, self.weights
        if weight is not None:
            weights = PriorWeights((weight,))
        return build_search(
            policy, texts, settings, self.scorer, weights, slots=settings.slots, explore=explore
        )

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
        options = self._settings.language_learner
        if self._guide is None or options is None or step < options.first_step:
            return {}
        tuner: Any = self._guide.trainer
        return self._guide.learn(tuner.draw_decisions(planner.episodes, planner.policy, game, rng))

    def save(self, folder: Path) -> None:
        """Write the weights' returns, the prior's kind, and what the head and the model learned."""
        state = self.weights.state()
        if self._guide is not None:
            assert self._guide.settings.language is not None
            state["kind"] = self._guide.settings.language.kind
        write_json(folder / "policy" / WEIGHTS_FILE, state)
        for part in (self.head, self._guide):
            if part is not None:
                part.save(folder)


def _read_weights(settings: GuidedPlannerSettings, resumed: Path | None) -> dict[str, Any] | None:
    """Return the weights' stored state. A warm start also takes over that of `start_from`."""
    if resumed:
        return read_json(resumed / "policy" / WEIGHTS_FILE)
    if settings.warm_start and (start := find_start(settings)):
        tries_same = getattr(read_settings(start), "prior_weights", ()) == settings.prior_weights
        return read_json(start / WEIGHTS_FILE) if tries_same else None
    return None
