"""The section `language_learner` of a run: how the prior's language model is trained."""

from typing import Any, Literal

import pydantic

from pz_agents.training.settings import WeightSettings

_UPDATER_SETTINGS = {
    *WeightSettings.model_fields,
    "max_tokens_per_microbatch",
    "warmup_updates",
    "trained_layers",
}

LEARNER_NAMES = {
    "max_new_tokens": "language.max_new_tokens",
    **{name: f"language_learner.{name}" for name in _UPDATER_SETTINGS},
}
"""The names that a run's settings have for those of its learner, where they differ."""


class LanguageLearnerSettings(WeightSettings):
    """How PriorZero's language model is trained."""

    sft_weight: float = pydantic.Field(default=0.5, ge=0)
    """Weight of the cross-entropy to the policy's target (see `targets`); 0 leaves it out."""
    rft_weight: float = pydantic.Field(default=0.3, ge=0)
    """Weight of the policy gradient on the played command's tokens; 0 leaves it out."""
    rft: Literal["reinforce", "clipped"] = "reinforce"
    """Plain policy gradient, or PPO's clipped one."""
    clip: float = pydantic.Field(default=0.2, gt=0, lt=1)
    """How far ``clipped`` lets the policy ratio move from 1, on both sides."""
    target_temperature: float = pydantic.Field(default=1.0, gt=0)
    """The cross-entropy's target is visits^(1 / target_temperature), normalised."""
    critic: Literal["reward", "world_model", "heads"] = "reward"
    """Where advantages come from. `reward`: the turn's reward; turns without one are left out (v1).
    `world_model`: its n-step target minus its value, normalised over all decisions of a call
    (v2). `heads`: the value head of `root.mode=improve`. The updates then share the new turns
    between them, and the policy gradient is that of whole commands."""
    kl: float = pydantic.Field(default=0.01, ge=0)
    """Weight of the k3 estimate of the KL to the initial model."""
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
    linear_decay: bool = False
    """Whether the learning rate falls to 0 over the run, in place of that cosine."""
    trained_layers: int = pydantic.Field(default=0, ge=0)
    """Train only so many decoder layers from the top; 0: all weights."""

    @property
    def batch(self) -> int:
        """The decisions of one optimizer step."""
        return self.microbatch * self.accumulate

    def for_updater(self) -> dict[str, Any]:
        """Return the ``TrainSettings`` that follow from these."""
        return self.model_dump(include=_UPDATER_SETTINGS) | {"options": {"beta": self.kl}}
