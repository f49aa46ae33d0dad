"""PriorZero on the planner: a frozen language model is the prior at the root of each search.

    score(a) = the planner's score(a) + w log((1 - e) softmax(s / prior_temperature)(a) + e / A)

s are the language model's scores of the A listed commands, and e is 0.05. The run measures the
weight w (``prior_weights.py``), so a prior that misleads is turned off.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, ClassVar

import numpy as np
from pydantic import Field, NonNegativeFloat

from pz_agents.acting.actor import Position
from pz_agents.acting.collector import Played
from pz_agents.acting.policy_files import policy_folder, read_settings
from pz_agents.acting.root_prior import ActionScores
from pz_agents.models import load_model
from pz_agents.planner.actor import PlannerActor
from pz_agents.planner.agent import PlannerAgent
from pz_agents.planner.policy import Policy
from pz_agents.planner.settings import PlannerSettings
from pz_agents.planner.trainer import PlannerTrainer
from pz_agents.priorzero.prior import LanguagePrior, LanguageSettings, make_prior
from pz_agents.priorzero.prior_weights import PriorWeights
from pz_agents.search.mcts import softmax
from pz_agents.training._run_files import read_json, write_json
from pz_agents.worldmodel.texts import Texts
from pz_envs.errors import ConfigError

_UNIFORM_SHARE = 0.05
"""Mixed into the prior, so that no command is ruled out."""

_WEIGHTS = "prior_weights.json"


class GuidedPlannerSettings(PlannerSettings):
    """The planner's settings, and a language model as its prior."""

    own_algorithm: ClassVar[str] = "priorzero-planner"

    trains_language: ClassVar[bool] = False

    algorithm: str = "priorzero-planner"
    """The training algorithm."""

    language: LanguageSettings = LanguageSettings(model="mini", kind="own")
    """The language model, and how it is asked. It is not trained."""

    prior_temperature: float = Field(default=2.0, gt=0, allow_inf_nan=False)
    """The prior is the softmax of the language model's scores at this temperature."""

    prior_weights: tuple[NonNegativeFloat, ...] = Field(default=(1.0, 0.0, 0.2, 5.0), min_length=1)
    """The weights of the prior's log-probs that training episodes try. The one with the best
    returns plays; before any episode, the first."""


class GuidedPlannerActor(PlannerActor):
    """Adds the weighted prior to the planner's scores. The other arguments are the planner's.

    Attributes:
        returns: the weight and the return of each training episode that has ended.
    """

    def __init__(
        self,
        policy: Policy,
        texts: Texts,
        settings: GuidedPlannerSettings,
        weights: PriorWeights,
        **kwargs: Any,
    ) -> None:
        super().__init__(policy, texts, settings, **kwargs)
        self._weights, self._temperature = weights, settings.prior_temperature
        self._drawn: dict[int, float] = {}
        self.returns: list[tuple[float, float]] = []

    def begin(self, position: Position, turns: int, stream: np.random.Generator) -> None:
        """Also draw the prior's weight in a training episode."""
        super().begin(position, turns, stream)
        self._drawn[position.slot] = self._weights.draw(stream)

    def finish(self, position: Position) -> None:
        """Also note the episode's return."""
        super().finish(position)
        self.returns.append((self._drawn[position.slot], sum(self.finished[-1].episode.rewards)))

    def ask_prior(
        self, positions: Sequence[Position], streams: Sequence[np.random.Generator]
    ) -> list[ActionScores]:
        """Return the prior's weighted log-probs. It is not asked where it could change nothing."""
        best = self._weights.best
        weights = [self._drawn.get(position.slot, best) for position in positions]
        asked = [n for n, weight in enumerate(weights) if weight and len(positions[n].commands) > 1]
        answers = super().ask_prior([positions[n] for n in asked], [streams[n] for n in asked])
        opinions = [ActionScores()] * len(positions)
        for number, answer in zip(asked, answers, strict=True):
            opinions[number] = answer
            if answer.scores is not None:
                prior = softmax(answer.scores / self._temperature)
                prior = (1 - _UNIFORM_SHARE) * prior + _UNIFORM_SHARE / len(prior)
                opinions[number] = replace(answer, scores=weights[number] * np.log(prior))
        return opinions


class GuidedPlannerAgent(PlannerAgent):
    """Plays a trained planner with its prior. The other arguments are those of ``PlannerAgent``.

    Args:
        folder: of a run of ``priorzero-planner``, or of its policy.
        prior_weight: in place of the weight that the run measured; 0 loads no language model.

    Raises:
        ConfigError: the run is of another algorithm, or the weight is negative.
    """

    def __init__(self, *, folder: str, prior_weight: float | None = None, **kwargs: Any) -> None:
        place = policy_folder(Path(folder))
        stored = read_settings(place)
        if not isinstance(stored, GuidedPlannerSettings):
            raise ConfigError(f"the run in {folder} is of {stored.algorithm}, and has no prior")
        if prior_weight is None:
            prior_weight = PriorWeights(stored.prior_weights, read_json(place / _WEIGHTS)).best
        if not 0 <= prior_weight < np.inf:
            raise ConfigError(f"prior_weight is a number from 0; got {prior_weight}")
        self._weights = PriorWeights((prior_weight,))
        self._prior = _load_prior(stored) if prior_weight else None
        super().__init__(folder=folder, **kwargs)

    def _new_actor(self, policy: Policy, settings: Any, slots: int) -> PlannerActor:
        options = {"slots": slots, "explore": False, "prior": self._prior}
        return GuidedPlannerActor(policy, self._texts, settings, self._weights, **options)


class GuidedPlannerTrainer(PlannerTrainer):
    """Trains the planner with a frozen language model as its prior."""

    Settings: ClassVar[Any] = GuidedPlannerSettings

    settings: GuidedPlannerSettings
    _collecting: list[GuidedPlannerActor]  # type: ignore[assignment]

    def __init__(self, settings: GuidedPlannerSettings, folder: Path, resumed: Path | None) -> None:
        self.prior = _load_prior(settings)
        state = read_json(resumed / "policy" / _WEIGHTS) if resumed else None
        self.weights = PriorWeights(settings.prior_weights, state)
        super().__init__(settings, folder, resumed)

    @staticmethod
    def player(folder: Path, **kwargs: Any) -> GuidedPlannerAgent:
        """Return the agent that plays what was learned, from a run's or a policy's folder."""
        return GuidedPlannerAgent(folder=str(folder), **kwargs)

    def collect(self, step: int) -> None:
        """Play the step's episodes, with a prior that is as fresh as after a resume."""
        self.prior.clear_caches()
        for actor in self._collecting:
            actor.returns.clear()
        super().collect(step)

    def save(self, folder: Path) -> None:
        """Also write what was measured of the prior's weights."""
        super().save(folder)
        write_json(folder / "policy" / _WEIGHTS, self.weights.state())

    def _new_actor(self, texts: Texts, *, explore: bool) -> GuidedPlannerActor:
        if not explore:
            self.prior.clear_caches()
        options = {"slots": self.settings.slots, "explore": explore, "prior": self.prior}
        return GuidedPlannerActor(self.policy, texts, self.settings, self.weights, **options)

    def _learn_from(self, episodes: list[Played], step: int) -> dict[str, float]:
        self.weights.observe([row for actor in self._collecting for row in actor.returns])
        return super()._learn_from(episodes, step) | {"train/prior_weight": self.weights.best}


def _load_prior(settings: GuidedPlannerSettings) -> LanguagePrior:
    return make_prior(load_model(settings.language.model), settings.language)
