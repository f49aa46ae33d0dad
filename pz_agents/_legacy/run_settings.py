"""Translates training settings that earlier releases had under another name or in another place."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pz_envs.errors import ConfigError

LOSS_SETTINGS = (
    *("latent_weight", "reward_weight", "policy_weight", "value_weight", "entropy_weight"),
    *("discount", "td_steps"),
)
"""Settings of `learner` that release 85e0d64 had in the section `learner.loss`."""

MERGED_SETTINGS = frozenset({"plateau_patience", "kl_horizon"})
"""Settings of release 85e0d64 that are now a part of `schedule` and `kl_target`."""


def merge_schedule_settings(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``values`` with `plateau_patience` in `schedule` and `kl_horizon` in `kl_target`."""
    merged = dict(values)
    patience, horizon = merged.pop("plateau_patience", 20), merged.pop("kl_horizon", 10_000)
    if isinstance(merged.get("kl_target"), int | float):
        merged["kl_target"] = (merged["kl_target"], horizon)
    if merged.get("schedule") == "plateau":
        merged["schedule"] = patience
    return merged


def flatten_loss_section(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``values`` with the settings of `learner.loss` moved into `learner`.

    Raises:
        ConfigError: a setting has two different values in its two places.
    """
    learner = values.get("learner")
    loss = learner.get("loss") if isinstance(learner, Mapping) else None
    if not isinstance(learner, Mapping) or not isinstance(loss, Mapping):
        return dict(values)
    rest = {name: value for name, value in learner.items() if name != "loss"}
    for name in sorted(loss.keys() & rest.keys()):
        if loss[name] != rest[name]:
            raise ConfigError(
                f"`learner.loss.{name}` ({loss[name]!r}) and `learner.{name}` ({rest[name]!r}) are "
                "one setting and differ; leave one out"
            )
    return {**values, "learner": {**rest, **loss}}


def spell_options_as_stored(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return an algorithm's options in the form that runs and cells of release bd5dc47 have.

    That release stored DAPO's `overlong_factor` 0 as a limit that no rollout reaches. Both forms
    train alike, and using one of them lets those runs resume.
    """
    spelled = dict(options)
    if spelled.get("overlong_factor") == 0:
        del spelled["overlong_factor"]
        spelled["overlong_limit"] = 1_000_000_000
    return spelled


def merge_reasoning_into_kind(values: Any) -> Any:
    """Return a prior's settings with `reasoning: true` and kind `score` as kind `reason`."""
    if not isinstance(values, Mapping) or "reasoning" not in values:
        return values
    others = {key: value for key, value in values.items() if key != "reasoning"}
    kind, reasoning = others.get("kind", "score"), values["reasoning"]
    if reasoning is True and kind == "score":
        return {**others, "kind": "reason"}
    if reasoning is not (kind == "reason") and kind != "generate":
        raise ValueError(
            f"`reasoning` is {reasoning!r} and `kind` {kind}; leave `reasoning` out: the kind "
            "`reason` is `score` behind the model's thoughts"
        )
    return others


def split_reasoning_from_kind(language: dict[str, Any]) -> None:
    """Rewrite a prior's settings in place as cell ids have them: `reason` is `score` and a flag."""
    language["reasoning"] = language["kind"] == "reason"
    if language["reasoning"]:
        language["kind"] = "score"


def spell_ppo_as_stored(
    values: Mapping[str, Any], renamed: Mapping[str, str], settings: Any
) -> dict[str, Any]:
    """Return the ``values`` of priorzero-ppo's ``settings`` under the names that cell ids have.

    ``renamed`` maps each of those names to the setting's name today.
    """
    stored = dict(values)
    for old, new in renamed.items():
        stored[old] = stored.pop(new)
    if settings.max_grad_norm == 1.0:
        del stored["max_grad_norm"]
    return stored | {
        "wm_training_mode": settings.phase,
        "use_llm_prior_in_mcts": settings.root.mode != "off",
        "llm_prior_weight": settings.root.llm_prior_weight,
    }


def keep_trained_prior(saved: Mapping[str, Any], settings: Any) -> Any:
    """Return ``settings`` for a run that is older than `search_prior`: its prior is trained."""
    if "search_prior" in saved or not hasattr(settings, "search_prior"):
        return settings
    return settings.model_copy(update={"search_prior": "trained"})


def keep_partial_credit(saved: Mapping[str, Any], settings: Any) -> Any:
    """Return ``settings`` for a planner that is older than `tuning.drop_partial_credit`."""
    name, tuning = "drop_partial_credit", getattr(settings, "tuning", None)
    if tuning is None or not hasattr(tuning, name):
        return settings
    if name in saved.get("tuning", {}) and (
        saved["tuning"][name] or name in tuning.model_fields_set
    ):
        return settings
    return settings.model_copy(update={"tuning": tuning.model_copy(update={name: False})})
