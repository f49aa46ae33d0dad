"""The settings of a planner with a prior: a warm start, a language model, or both."""

from typing import Annotated, ClassVar, Literal, Self

from pydantic import BeforeValidator, Field, NonNegativeFloat, model_validator

from pz_agents.acting.warm_start_settings import OptionalWarmStart
from pz_agents.learner.workload import USED_TURNS, Workload
from pz_agents.models import KINDS, untrainable
from pz_agents.planner.distill.settings import (
    TeachingPhases,
    TeachingSettings,
)
from pz_agents.planner.distill.trial import MAX_TASKS, TASKS
from pz_agents.planner.settings import PlannerSettings
from pz_agents.priors.guide_settings import WithGuide, check_engines, place_learner
from pz_agents.priors.language import (
    AUTO,
    LanguageSettings,
)
from pz_agents.priors.training.settings import LEARNER_NAMES
from pz_agents.training.settings import TrainSettings
from pz_envs.errors import ConfigError


class GuidedPlannerSettings(WithGuide, PlannerSettings):
    """The planner's settings, and a language model as its prior."""

    own_algorithm: ClassVar[str] = "priorzero-planner"

    reads_hidden_states: ClassVar[bool] = False

    algorithm: str = "priorzero-planner"
    """The training algorithm."""

    variant: Literal["plain", "text"] = "plain"
    """`text`: the defaults are those of `priorzero` for new tasks that its model does not know."""

    world_model: Literal["text"] = "text"
    """The planner's world model of `text`. With `latent`, `priorzero` takes UniZero's."""

    language: Annotated[
        LanguageSettings | None, BeforeValidator(lambda value: None if value == "none" else value)
    ] = LanguageSettings(model="mini", kind="own")
    """The language model, and how it is asked; `none`: the warm start is the prior."""

    warm_start: OptionalWarmStart = None
    """A prior that learns from rewards in the first steps. A language model then waits, and is
    taught at the end of the run."""

    teaching: TeachingPhases = TeachingPhases()
    """The language model's steps in a run with a `warm_start`."""

    max_env_steps: int = Field(default=0, ge=0)
    """End the run after the step in which `env_steps` reaches this; 0: only `steps` ends it."""

    prior_temperature: float = Field(default=2.0, gt=0, allow_inf_nan=False)
    """The prior is the softmax of the language model's scores at this temperature."""

    prior_weights: tuple[NonNegativeFloat, ...] = Field(default=(1.0, 0.0, 0.2, 5.0), min_length=1)
    """The weights of the prior's log-probs that training episodes try. The one with the best
    discounted returns plays; before any episode, the first. With `variant=text` the lowest plays,
    unless another clearly leads it in validation tasks."""

    language_learner: TeachingSettings | None = None
    """How the language model is fine-tuned on the planner's episodes; None: it stays as it is."""

    @property
    def trains_language(self) -> bool:
        """Whether the language model learns at all."""
        return self.language_learner is not None

    @property
    def has_both_priors(self) -> bool:
        """Whether a language model follows a warm start; see ``distill/phases.py``."""
        return self.warm_start is not None and self.language is not None

    @property
    def has_frozen_copy(self) -> bool:
        """Whether the search asks `language.model`, while a copy is fine-tuned to play alone."""
        is_fine_tuned = self.trains_language and self.warm_start is None
        return is_fine_tuned and self.language is not None and self.language.kind != "own"

    def uses_own_prompt(self, *, is_trained: bool, alone: bool) -> bool:
        """Return whether a stored run's model is asked as ``zeroshot`` asks it."""
        return is_trained or (alone and self.warm_start is None)

    @property
    def validates_prior(self) -> bool:
        """Whether validation tasks decide the prior's weight; see ``validated_search.py``."""
        return self.variant == "text" and self.warm_start is None

    @property
    def seeks_wins(self) -> bool:
        """Whether rare wins are sought: by a run with a warm start, and by PriorZero's MCTS."""
        return self.warm_start is not None or self.search == "mcts"

    @property
    def steps_without_model(self) -> int:
        """The most steps that the warm start and its search get."""
        if not self.has_both_priors:
            return self.steps
        teaching = self.teaching.steps if self.trains_language else 1
        return max(self.steps - teaching - self.teaching.guided_steps, 0)

    def training(self) -> TrainSettings:
        """Return the settings of the language model's learner and engines."""
        learner = self.language_learner.for_updater() if self.language_learner else {}
        return place_learner(self, learner, keeps_weights=not self.trains_language)

    def workload(self) -> Workload | None:
        """Return the model's workload; None unless a local model follows a warm start."""
        if not self._has_local_model:
            return None
        return Workload(
            self.training().model_copy(update={"max_turns": self.max_turns}),  # a row is an episode
            is_frozen=not self.trains_language,
            names=LEARNER_NAMES,
            slots=min(self.slots, self.teaching.guided_episodes),
            keeps_rounded=True,
        )

    @property
    def model_turns(self) -> float:
        """The assumed turns of a model that follows a warm start, if no phase ends early."""
        phases = self.teaching
        episodes = TASKS * phases.trial + phases.guided_steps * phases.guided_episodes
        if not self.smoke_run and (phases.trial or self.trains_language):
            episodes += MAX_TASKS
        return episodes * max(USED_TURNS * self.max_turns, 1)

    @property
    def _has_local_model(self) -> bool:
        return self.has_both_priors and self.prior_settings.model.partition(":")[0] not in KINDS

    @model_validator(mode="after")
    def _check_prior(self) -> Self:
        if self.language_learner and not self.language:
            raise ConfigError("`language_learner` needs a language model. Name one with --model")
        if not (self.warm_start or self.language):
            raise ConfigError(
                "this run has neither a language model nor a `warm_start`. For the world model of "
                "text without a prior, take --algorithm planner with warm_start=none"
            )
        return self

    @model_validator(mode="after")
    def _check_both_priors(self) -> Self:
        if not self.has_both_priors:
            if self.engines or self.sharded or self.teaching != TeachingPhases():
                raise ConfigError(
                    "with the world model of text, `teaching`, engines and learner ranks need both "
                    "a language model and a `warm_start`"
                )
        elif self.prior_settings.is_learned or self.prior_settings.kind == AUTO:
            raise ConfigError(f"language.kind={self.prior_settings.kind} needs warm_start=none")
        elif len(self.games) > 1:
            raise ConfigError("a warm start teaches a language model one game. Leave `envs` out")
        elif self.trains_language and not self._has_local_model:
            raise ConfigError(
                f"{untrainable(self.prior_settings.model)}, or set language_learner=null"
            )
        elif self.language_learner and not self.language_learner.sft_weight:
            raise ConfigError(
                "a warm start teaches by SFT. Set language_learner.sft_weight above 0"
            )
        elif self.teaching.random_weights and (self.teaching.trial or not self.trains_language):
            raise ConfigError(
                "`teaching.random_weights` needs a `language_learner` and teaching.trial=false"
            )
        check_engines(self, has_local_model=self._has_local_model)
        return self

    @model_validator(mode="after")
    def _check_teaching(self) -> Self:
        if self.trains_language and len(self.games) > 1:
            raise ConfigError("`language_learner` teaches one game. Leave `envs` out")
        if self.language and self.language.propose == "always":
            raise ConfigError("the planner takes no proposals. Take --algorithm priorzero")
        return self
