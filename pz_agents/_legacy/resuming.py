"""Lets a run of an earlier release resume where its command now gives other settings."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pz_agents._legacy.data_files import keep_stored_prompts
from pz_agents._legacy.preset_rates import keep_stored_rate
from pz_agents._legacy.r3l_defaults import keep_stored_defaults
from pz_agents._legacy.run_settings import keep_partial_credit, keep_trained_prior
from pz_agents._legacy.stored_play import keep_stored_play


def keep_earlier_defaults(saved: Mapping[str, Any], settings: Any) -> Any:
    """Return ``settings`` with the defaults that the stored run ``saved`` began with."""
    settings = keep_stored_prompts(saved, keep_trained_prior(saved, settings))
    if not hasattr(settings, "options"):
        return keep_partial_credit(saved, settings)
    settings = keep_stored_play(saved, keep_stored_rate(saved, settings))
    options = keep_stored_defaults(saved, settings.options)
    is_same = options == settings.options
    return settings if is_same else settings.model_copy(update={"options": options})
