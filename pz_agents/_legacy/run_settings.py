"""Translates training settings that earlier releases had under another name or in another place."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pz_agents.algorithms import load_algorithm
from pz_envs.errors import ConfigError

LOSS_SETTINGS = (
    *("latent_weight", "reward_weight", "policy_weight", "value_weight", "entropy_weight"),
    *("discount", "td_steps"),
)
"""Settings of `learner` that release 85e0d64 had in the section `learner.loss`."""

_GUIDANCE = {"guidance": "system"}

LEGACY_OPTIONS: Mapping[str, Mapping[str, Any]] = {
    "r3l": {**_GUIDANCE, "meta_weight": 0.1, "reflection_temperature": 0.7},
    "r3l-trinity-fork": _GUIDANCE,
    "r3l-trinity-release": _GUIDANCE,
}
"""By algorithm, the defaults of releases 85e0d64 and bd5dc47 that `options.defaults=legacy` names.

Those releases put guidance into the first system message, and believed a report's outcome. `r3l`
also took the weight of meta rows and the temperature of reflections from a draft of the paper.
"""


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


def fill_legacy_defaults(algorithm: str, options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options that a user gave, over the earlier defaults if they name those."""
    if options.get("defaults") != "legacy" or algorithm not in LEGACY_OPTIONS:
        return dict(options)
    return {**LEGACY_OPTIONS[algorithm], "outcome": "report", **options}


def options_for_id(algorithm: str, options: Mapping[str, Any], max_turns: int) -> dict[str, Any]:
    """Return a user's options as a cell's id has them: as changes to the earlier defaults."""
    if algorithm == "distill" and options.get("divergence") != "reverse":
        # The exact loss is marked as a correction; see ``pz_bench.cell.changes``.
        return {name: value for name, value in options.items() if name != "divergence"}
    if algorithm not in LEGACY_OPTIONS:
        return dict(options)
    values = dict(options)
    if values.pop("defaults", None) != "legacy":
        changed = set(LEGACY_OPTIONS[algorithm])
        if values.get("reflector") == "expert":
            changed.discard("reflection_temperature")
        if "meta" in values:  # it decides the weight where none is given
            changed.discard("meta_weight")
        values = load_algorithm(algorithm).defaults.model_dump(include=changed) | values
    # In an episode of one turn every pivot is 0.
    if values.get("guidance") == "system" or max_turns == 1:
        values.pop("guidance", None)
    if values.get("report") == "auto":
        del values["report"]
    if values.get("outcome") == "report":  # `game` as a default is marked as a correction
        del values["outcome"]
    return values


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
