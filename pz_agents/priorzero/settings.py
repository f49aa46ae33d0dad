"""Settings of PriorZero. The values of its paper are in ``training/presets.toml``."""

from __future__ import annotations

from typing import Annotated, Any, ClassVar, Literal, Self

import pydantic

from pz_agents._legacy.run_settings import (
    split_reasoning_from_kind,
)
from pz_agents.latent.settings import LatentSettings
from pz_agents.models.protocol import LanguageModel
from pz_agents.priorzero.prior import AUTO, LanguagePrior, LanguageSettings, make_prior
from pz_agents.training.settings import RankSettings, TrainSettings, WeightSettings
from pz_envs.errors import ConfigError


class GuidedSettings(RankSettings, LatentSettings):
    """UniZero's settings, a language model that guides the search, and when which half learns."""

    language: Annotated[
        LanguageSettings | None,
        pydantic.BeforeValidator(lambda value: None if value == "none" else value),
    ] = LanguageSettings()
    """The language model, and how it is asked; `none`: pure UniZero."""

    phase: Literal["parallel", "sequential", "alternating"] = "alternating"
    """The order in which the two models learn. ``parallel``: both learn in a step, from what they
    were at its beginning; ``sequential``: the world model first, and the language model by what
    that has become; ``alternating``: the language model stays frozen for ``phase_updates`` updates
    of the world model, and then has a step to itself, in which nothing is collected."""

    phase_updates: int = pydantic.Field(default=2000, ge=1)
    """World-model updates per phase of `alternating`, in whole steps."""

    wm_llm_ratio: float = pydantic.Field(default=0.5, gt=0, le=1)
    """The world model's share of all updates."""

    llm_every: int = pydantic.Field(default=1, ge=1)
    """The language model learns every N steps, with the updates of all N. Not in phase
    ``alternating``."""

    search_prior: Literal["trained", "frozen"] = "trained"
    """Which weights of the language model guide the search. ``trained``: the newest, as in the
    paper. ``frozen``: those of `language.model`; a second copy is trained, and only plays alone."""

    @pydantic.model_validator(mode="after")
    def _check_llm_every(self) -> Self:
        if self.phase == "alternating" and self.llm_every != 1:
            raise ConfigError(
                f"`llm_every` is {self.llm_every}, but in phase `alternating` the language model "
                "learns after `phase_updates`. Set it to 1, or `phase` to parallel or "
                "sequential"
            )
        return self

    @pydantic.model_validator(mode="after")
    def _check_kind(self) -> Self:
        if self.language and self.language.kind == AUTO:
            raise ConfigError("language.kind=auto is the planner's. Take `own` or `learned`")
        return self

    def identity(self) -> dict[str, Any]:
        """Return what weights depend on; ids have ``reason`` as ``score`` with `reasoning`."""
        values = super().identity()
        if language := values["language"]:
            split_reasoning_from_kind(language)
        if not (self.trains_language or self.start_from):
            del values["search_prior"]  # both kinds are the same weights
        return values

    @property
    def trains_language(self) -> bool:
        """Whether the language model learns at all."""
        return self.language is not None and not self.language.is_learned and self.wm_llm_ratio < 1

    @property
    def has_frozen_copy(self) -> bool:
        """Whether the search asks `language.model`, and the run holds other weights beside it."""
        return self.search_prior == "frozen" and (self.trains_language or bool(self.start_from))

    @property
    def updates_per_rollout(self) -> int:
        """Updates that the language model takes at once; 0: as many as are due, at least one."""
        return 0

    @property
    def guide(self) -> LanguageSettings:
        """How the language model is asked, in runs that have one."""
        assert self.language is not None
        return self.language.as_asked()

    def prior(self, model: LanguageModel) -> LanguagePrior:
        """Return what asks ``model`` for its opinion."""
        return make_prior(model, self.guide)


class LanguageLearnerSettings(WeightSettings):
    """How PriorZero's language model is trained."""

    sft_weight: float = pydantic.Field(default=0.5, ge=0)
    """Weight of the cross-entropy to the visits; 0 leaves it out."""
    rft_weight: float = pydantic.Field(default=0.3, ge=0)
    """Weight of the policy gradient on the played command's tokens; 0 leaves it out."""
    rft: Literal["reinforce", "clipped"] = "reinforce"
    """Plain policy gradient, or PPO's clipped one."""
    clip: float = pydantic.Field(default=0.2, gt=0, lt=1)
    """How far ``clipped`` lets the policy ratio move from 1, on both sides."""
    target_temperature: float = pydantic.Field(default=1.0, gt=0)
    """The cross-entropy's target is visits^(1 / target_temperature), normalised."""
    critic: Literal["reward", "world_model"] = "reward"
    """Where advantages come from. `reward`: the turn's reward; turns without one are left out (v1).
    `world_model`: its n-step target minus its value, normalised over all decisions of a call
    (v2)."""
    kl: float = pydantic.Field(default=0.01, ge=0)
    """Weight of the k3 estimate of the KL to the model as it was at the start."""
    weight_decay: float = pydantic.Field(default=0.0, ge=0)
    """Weight decay of AdamW."""
    microbatch: int = pydantic.Field(default=4, ge=1)
    """Times `accumulate`: the decisions of one optimizer step."""
    accumulate: int = pydantic.Field(default=8, ge=1)
    """Times `microbatch`: the decisions of one optimizer step."""
    max_tokens_per_microbatch: int = pydantic.Field(default=4096, ge=0)
    """Token limit of one pass through the network (0: none); halved when memory runs out."""
    thought_weight: float = pydantic.Field(default=0.0, ge=0, allow_inf_nan=False)
    """With `language.kind=reason`, the advantage of a thought's tokens relative to that of the
    command's; 0: thoughts are not trained."""
    format_weight: float = pydantic.Field(default=0.0, ge=0, lt=1)
    """The advantage A becomes (1 - w) A + w for a well-formed reply, else (1 - w) A."""
    warmup_updates: int = pydantic.Field(default=0, ge=0)
    """Updates over which the learning rate rises."""
    cosine_updates: int = pydantic.Field(default=0, ge=0)
    """The update at which a cosine has lowered the learning rate to a tenth; 0: a constant rate."""

    @property
    def batch(self) -> int:
        """The decisions of one optimizer step."""
        return self.microbatch * self.accumulate

    def for_updater(self) -> dict[str, Any]:
        """Return the ``TrainSettings`` that follow from these."""
        names = {*WeightSettings.model_fields, "max_tokens_per_microbatch", "warmup_updates"}
        return self.model_dump(include=names) | {"options": {"beta": self.kl}}


class PriorZeroSettings(GuidedSettings):
    """A world model guided by a language model, which is trained on what the searches find."""

    own_algorithm: ClassVar[str] = "priorzero"

    language_learner: LanguageLearnerSettings | None = LanguageLearnerSettings()
    """How the language model is trained; None: it stays as it is."""

    @property
    def trains_language(self) -> bool:
        """Whether the language model learns at all."""
        return super().trains_language and self.language_learner is not None

    def training(self) -> TrainSettings:
        """Return the settings of the language model's learner."""
        assert self.language_learner is not None
        values = self.model_dump(include={"env", "steps", "seed", *RankSettings.model_fields})
        return TrainSettings(
            model=self.guide.model, **values, **self.language_learner.for_updater()
        )
