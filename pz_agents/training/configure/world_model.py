"""Chooses PriorZero's world model under `recommended`, and so its trainer.

The model of text goes with the warm start. A setting or a preset that only one of the two trainers
has selects that trainer. A stored run keeps its own: see ``../resuming.py``.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pz_agents.algorithms import load_trainer
from pz_agents.config import accept_names
from pz_agents.methods import TEXT_PRIORZERO
from pz_agents.policy_records.runs import read_run_settings
from pz_agents.training.configure.cases import find_model, narrow_tasks
from pz_agents.training.configure.origins import Origin, Source
from pz_agents.training.configure.presets import RECOMMENDED, layers, preset_names
from pz_agents.training.configure.warm_start import explain_no_teaching, explain_no_warm_start
from pz_agents.training.settings import FleetSettings, RankSettings

_LATENT_PRIORZERO = "priorzero"


def choose_world_model(given: Mapping[str, Any], *, chooses_tasks: bool = True) -> Source:
    """Return `world_model` with its reason, given the settings of the user and of ``--from``.

    ``chooses_tasks``: the preset may narrow the game's tasks, as it may not in a matrix.
    """
    given = accept_names(_LATENT_PRIORZERO, given)
    if chooses_tasks and (tasks := narrow_tasks(given, find_model(given, _LATENT_PRIORZERO))):
        given = {**given, "env_kwargs": tasks}
    name, reason = _choose(given)
    return Source(Origin("preset", RECOMMENDED, reason=reason), {"world_model": name})


def _choose(given: Mapping[str, Any]) -> tuple[str, str]:
    for preset in preset_names(str(given["preset"]), _LATENT_PRIORZERO):
        if preset not in layers(TEXT_PRIORZERO)["length"]:
            return "latent", f"the preset {preset} is for it"
    latent, text = (
        set(load_trainer(name).Settings.model_fields)
        for name in (_LATENT_PRIORZERO, TEXT_PRIORZERO)
    )
    # `search` is a section of one, and a word of the other.
    (latent if isinstance(given.get("search"), str) else text).remove("search")
    text.remove("max_env_steps")  # both take it, but it selects the latent model
    model = find_model(given, _LATENT_PRIORZERO)
    if not model:  # the model of text has these only for a language model
        text -= {*FleetSettings.model_fields, *RankSettings.model_fields}
    for name, own in ("latent", latent - text), ("text", text - latent):
        if keys := own & given.keys():
            return name, f"the setting `{min(keys)}` selects it"
    before = read_run_settings(str(given["start_from"])) if given.get("start_from") else None
    reason = explain_no_teaching(given) if model and "warm_start" not in given else ""
    reason = reason or explain_no_warm_start(given, TEXT_PRIORZERO if model else _LATENT_PRIORZERO)
    if before and not (reason and before.get("warm_start")):
        return before.get("world_model", "latent"), "the run that it starts from has it"
    if reason:
        return "latent", reason
    if given.get("envs"):
        return "latent", "the model of text is for one kind of game"
    if model:
        return "text", "it learns without the language model first, and then teaches it"
    return "text", "it learns to read new tasks without a language model"
