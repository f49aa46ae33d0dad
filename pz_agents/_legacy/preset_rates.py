"""Lets runs resume that began when the presets with an adapter set no learning rate.

Up to release bd5dc47, `gpu-lora`, `gpu-8gb` and `gpu-16gb` left the rate to the other presets.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any

from pz_agents.training.presets import merge_presets, preset_names

_ADAPTER_PRESETS = frozenset({"gpu-lora", "gpu-8gb", "gpu-16gb"})

_logger = logging.getLogger(__name__)


def keep_stored_rate(saved: Mapping[str, Any], settings: Any) -> Any:
    """Return ``settings`` with the rate in ``saved`` if only the preset's new rate differs."""
    if settings.own_algorithm:
        return settings
    names = set(preset_names(settings.preset))
    if merge_presets(names & _ADAPTER_PRESETS).get("learning_rate") != settings.learning_rate:
        return settings
    default = type(settings).model_fields["learning_rate"].default
    earlier = merge_presets(names - _ADAPTER_PRESETS).get("learning_rate", default)
    if saved.get("learning_rate") != earlier:
        return settings
    _logger.warning(
        "the run goes on with the `learning_rate` that it began with, %g; new runs with these "
        "presets have %g",
        earlier,
        settings.learning_rate,
    )
    return settings.model_copy(update={"learning_rate": earlier})
