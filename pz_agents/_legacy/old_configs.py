"""Completes the ``config.json`` of an earlier release, when a new run is to repeat it.

The file has every setting of its release. Later settings take their defaults, which are the earlier
behaviour. Left open, they would be chosen by today's `recommended`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pz_agents.algorithms import find_trainer
from pz_agents.config import merge_settings, nest_model, parse_settings
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION
from pz_envs.errors import PzError

IN_EVERY_STORED_RUN = frozenset(
    ("seed", "steps", "max_turns", "save_every", "keep_checkpoints", "eval_metrics", "monitor")
)
"""Values with all of these were written out by a run, so `recommended` adds nothing to them."""

WITHOUT_RECIPE = {"preset_gpus": "cpu"}
"""Keeps the recipes for GPUs from a run of 0.8.0, which had none."""


def complete_old_config(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return an older run's settings with the defaults that they lack; others as they are."""
    is_older = values.get(FORMAT_KEY) in range(FORMAT_VERSION)
    if not (is_older and values.keys() >= IN_EVERY_STORED_RUN):
        return dict(values)
    try:
        kind = find_trainer(values).Settings
        settings = parse_settings(kind, nest_model(kind, {**values, "preset": ""}), "")
    except PzError:  # reported later, unless the command corrects it
        return dict(values)
    return merge_settings(settings.resolved() | WITHOUT_RECIPE, values)
