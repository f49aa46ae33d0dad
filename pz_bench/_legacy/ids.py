"""Keeps the cell ids of release bd5dc47 valid in later releases.

An id is a hash of the cell's training settings and of package versions. Neither a new release of pz
nor a new setting at its default may change it. ``id_settings.json`` lists, by trainer, the settings
that ids had in that release. Never add to that list.
"""

from __future__ import annotations

import functools
import json
from pathlib import Path
from typing import Any

import pydantic

ID_VERSION = "0.1.0"
"""Stands for the version of pz's own packages in every id. Changing it makes all cells new."""

_LATER = {
    "language": ("propose", "proposals", "keep_replies", "template"),
    "language_learner": ("linear_decay", "trained_layers"),
    "warm_start": ("random_play", "clear_lead", "adaptive_stop"),
    "teaching": ("fair_trial", "stop_early", "hindsight_episodes"),
    "tuning": ("recurring_states", "seek_wins", "vary_arguments", "imitate_above_mean"),
    "frontier": (
        "grow_to",
        "direct_returns",
        "undo_weight",
        "ignore_counters",
        "adventure_rules",
        "stall_turns",
    ),
}
"""Later settings in sections that trainers have too which ``id_settings.json`` does not list."""


def drop_new_defaults(values: dict[str, Any], settings: Any) -> None:
    """Remove from ``values`` each setting that is newer than bd5dc47 and has its default.

    Args:
        values: what ``settings.identity()`` returned.
        settings: the training settings of a cell.
    """
    if (known := _known_settings().get(settings.own_algorithm)) is not None:
        _drop(values, settings, frozenset(known), "")
    for section, names in _LATER.items():
        part: Any = getattr(settings, section, None)
        for name in names if part is not None else ():
            if getattr(part, name) == type(part).model_fields[name].default:
                values.get(section, {}).pop(name, None)
    if values.get("tuning", {}).get("drop_partial_credit") is False:  # as planners were up to 0.5.0
        del values["tuning"]["drop_partial_credit"]


def _drop(values: Any, section: Any, known: frozenset[str], prefix: str) -> None:
    if isinstance(section, tuple | list) and isinstance(values, list):
        for item_values, item in zip(values, section, strict=False):
            _drop(item_values, item, known, prefix)
    if not (isinstance(section, pydantic.BaseModel) and isinstance(values, dict)):
        return
    for name, field in type(section).model_fields.items():
        value = getattr(section, name)
        if prefix + name not in known and value == field.get_default(call_default_factory=True):
            values.pop(name, None)
        else:
            _drop(values.get(name), value, known, f"{prefix}{name}.")


@functools.cache
def _known_settings() -> dict[str, list[str]]:
    path = Path(__file__).with_name("id_settings.json")
    known: dict[str, list[str]] = json.loads(path.read_bytes())
    return known
