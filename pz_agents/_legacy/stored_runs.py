"""Converts the ``config.json`` of earlier releases when it is read. Nothing on disk is changed.

A setting that a stored run lacks has its default, unless ``upgrade_run`` says what its absence
meant. Releases up to 0.6.0 wrote no ``origins.json``.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any

from pz_agents._legacy.run_settings import LEGACY_OPTIONS, merge_schedule_settings
from pz_agents.algorithms import TRAINERS, load_algorithm
from pz_agents.methods import trainer_name
from pz_agents.training.configure.origins import USER, Origin, SettingPath, merge_sources
from pz_agents.training.configure.presets import AUTO, list_preset_sources, split_names
from pz_envs._formats import FORMAT_KEY
from pz_envs.catalog import find, find_family
from pz_envs.errors import PzError


def upgrade_run(saved: Mapping[str, Any]) -> dict[str, Any]:
    """Return a run's stored settings, which have their format version, as today's are."""
    values = merge_schedule_settings(upgrade_rooms(saved))
    values.pop(FORMAT_KEY, None)
    algorithm = trainer_name(values)
    if isinstance(values.get("datasets"), list):
        values["datasets"] = upgrade_datasets(saved)
    if algorithm in ("priorzero", "priorzero-ppo"):
        values = {"search_prior": "trained", **values}
    if algorithm in ("planner", "priorzero-planner"):
        values["tuning"] = {"drop_partial_credit": False, **values.get("tuning", {})}
    if isinstance(values.get("options"), Mapping):
        values["options"] = _find_earlier_options(algorithm, values["options"]) | values["options"]
    return values


def upgrade_rooms(saved: Mapping[str, Any]) -> dict[str, Any]:
    """Return stored settings, with their format version, that read rooms as the run has done."""
    reads_rooms = bool(saved.get("read_room"))
    if saved.get("frontier") or saved.get("exploring"):
        with contextlib.suppress(PzError):  # a user's game may have moved
            games = (saved.get("env"), *(saved.get("envs") or ()))
            reads_rooms |= any(find_family(find(str(env)).family).has_rooms for env in games)
    is_old = reads_rooms and (saved.get(FORMAT_KEY) or 0) <= 6
    return {**saved, "old_rooms": True} if is_old else dict(saved)


def upgrade_datasets(saved: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the `datasets` of a run's stored settings.

    Up to format 2, a question was shown without its row's passage and options. A row's split
    follows from its prompt, so with them most held-out rows would be rows that were trained on.
    """
    earlier = {"join_columns": False} if (saved.get(FORMAT_KEY) or 0) <= 2 else {}
    entries = saved.get("datasets") or ()
    return [earlier | entry if isinstance(entry, dict) else entry for entry in entries]


def _find_earlier_options(algorithm: str, stored: Mapping[str, Any]) -> dict[str, Any]:
    """Return what the options that a stored run lacks were, where the default is another now."""
    if algorithm in LEGACY_OPTIONS and "defaults" not in stored:
        return {"defaults": "legacy"}
    earlier = {}
    if "teacher_model" in stored and "divergence" not in stored:  # `distill` up to 0.4.0
        earlier["divergence"] = "sampled"
    if "reflection_tokens" in stored and "outcome" not in stored:  # `r3l` up to 0.5.0
        earlier["outcome"] = "report"
    with contextlib.suppress(PzError):  # a user's algorithm need not be built on these
        return {k: v for k, v in earlier.items() if hasattr(load_algorithm(algorithm).defaults, k)}
    return {}


def guess_origins(values: Mapping[str, Any]) -> dict[SettingPath, Origin]:
    """Return what a run without ``origins.json`` has from its presets; `steps` are the user's."""
    algorithm = trainer_name(values)
    own = algorithm if algorithm in TRAINERS else ""
    presets = list_preset_sources(split_names(values.get("preset"), own), own, values)
    chosen = {(name,): Origin("preset", AUTO) for name in values.get("auto_chosen", ())}
    return {**merge_sources(presets).origins, ("steps",): USER, **chosen}
