"""Lets runs resume that began when their presets gave other settings.

Up to release bd5dc47, `gpu-lora`, `gpu-8gb` and `gpu-16gb` left the rate to the other presets. Up
to release 707f390, the rate of `sft` did not depend on the model's size. Up to release 0f67a45, a
run from Python or a matrix took no preset that matches, and all environments had one turn limit.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any

from pz_agents.training.configure.presets import layers, merge_presets, preset_names

_ADAPTER_PRESETS = frozenset({"gpu-lora", "gpu-8gb", "gpu-16gb"})

_logger = logging.getLogger(__name__)


def keep_stored_rate(saved: Mapping[str, Any], settings: Any) -> Any:
    """Return ``settings`` with the rate in ``saved`` if only the preset's new rate differs."""
    if settings.own_algorithm:
        return settings
    settings = _keep_unmatched(saved, settings)
    names = set(preset_names(settings.preset))
    given = {"model": settings.model, "lora_rank": settings.lora_rank}
    default = type(settings).model_fields["learning_rate"].default
    earlier_rates = []
    if merge_presets(names & _ADAPTER_PRESETS).get("learning_rate") == settings.learning_rate:
        earlier_rates.append(merge_presets(names - _ADAPTER_PRESETS).get("learning_rate", default))
    if (
        "sft" in names
        and merge_presets(names, given=given)["learning_rate"] == settings.learning_rate
    ):
        earlier_rates.append(merge_presets(names - _ADAPTER_PRESETS)["learning_rate"])
    earlier = saved.get("learning_rate")
    if earlier == settings.learning_rate or earlier not in earlier_rates:
        return settings
    _logger.warning(
        "the run goes on with the `learning_rate` that it began with, %g; new runs with these "
        "presets have %g",
        earlier,
        settings.learning_rate,
    )
    return settings.model_copy(update={"learning_rate": earlier})


def _keep_unmatched(saved: Mapping[str, Any], settings: Any) -> Any:
    """Return ``settings`` without what presets that the stored run did not take have changed."""
    if not isinstance(saved.get("preset"), str):
        return settings
    then, now = preset_names(saved["preset"]), preset_names(settings.preset)
    given = {"model": settings.model, "lora_rank": settings.lora_rank}
    before, after = (merge_presets(names, given=given) for names in (then, now))
    fields = type(settings).model_fields
    matching = {name for layer in layers().values() for name in layer if "match" in layer[name]}
    added = merge_presets(matching & {*now} - {*then}).keys() - settings.free
    kept = {
        name: saved[name]
        for name in added & saved.keys() - {"steps", "env", "model", "algorithm"}
        if getattr(settings, name) == after[name] != saved[name]
        if saved[name] == before.get(name, fields[name].default)
    }
    stored = saved.get("envs") or ()
    if len(stored) == len(settings.envs):
        shares = tuple(
            share if old.get("max_turns") else share.model_copy(update={"max_turns": None})
            for old, share in zip(stored, settings.envs, strict=True)
        )
        if shares != settings.envs:
            kept["envs"] = shares
    if kept:
        _logger.warning(
            "the run goes on with the %s that it began with; a new run would have other values",
            ", ".join(f"`{name}`" for name in sorted(kept)),
        )
    return settings.model_copy(update=kept)
