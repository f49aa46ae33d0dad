"""Writes the `train` commands with the preset `recommended` that hints and refusals advise.

Where the preset would ask for a model, the command downloads one and names it. No game is played
to find that out, since its turns may cost money.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from pz_agents.algorithms import TRAINERS
from pz_agents.config.differences import spell_setting
from pz_agents.methods import select_trainer
from pz_agents.training.configure.env_probe import GameTraits, declared_traits
from pz_agents.training.configure.origins import (
    USER,
    SettingPath,
    Source,
    flatten_settings,
    merge_sources,
)
from pz_agents.training.configure.presets import RECOMMENDED, list_preset_sources, preset_names
from pz_agents.training.configure.recommended import lacks_model
from pz_agents.training.settings import RunSettings

_FREE_TEXT_MODEL = "smollm2"

_FLAGS = {
    ("algorithm",): "--algorithm",
    ("env",): "--env",
    ("model",): "--model",
    ("language", "model"): "--model",
    ("agent",): "--agent",
    ("steps",): "--steps",
    ("seed",): "--seed",
}


def advise_command(
    given: Mapping[str, Any], flags: Sequence[str] = (), *, has_no_list: bool = False
) -> list[str]:
    """Return the words of the command for the settings ``given``, followed by ``flags``.

    A `preset` among the settings must include `recommended`. ``has_no_list`` says that the game
    was seen without admissible commands.
    """
    values = {"algorithm": "grpo", **given}
    preset = values.pop("preset", RECOMMENDED)
    words = ["pz-agents", "train"]
    for path, value in flatten_settings(values):
        words += _spell_option(path, value)
    words += ["--preset", preset]
    if _needs_model({**values, "preset": preset}, has_no_list):
        words += ["--model", _FREE_TEXT_MODEL]
    return [*words, *flags]


def select_tasks(settings: RunSettings) -> dict[str, Any]:
    """Return a run's games and their arguments, and the turn limit if the user gave it."""
    values = settings.resolved()
    names = ["env", "env_kwargs", "envs"]
    if settings.origin_of("max_turns").kind == "user":
        names.append("max_turns")
    return {name: values[name] for name in names if values.get(name)}


def select_model(settings: RunSettings) -> dict[str, str]:
    """Return the language model that the user gave as the setting `model`, unless it is `tiny`."""
    language = getattr(settings, "language", None)
    path = ("language", "model") if language else ("model",)
    model = getattr(language or settings, "model", None)
    if model and model != "tiny" and settings.origin_of(*path).kind == "user":
        return {"model": model}
    return {}


def _spell_option(path: SettingPath, value: Any) -> list[str]:
    if path in _FLAGS:
        return [_FLAGS[path], str(value)]
    match path, value:
        case ("datasets",), [{"path": file, "split": "both", **rest}] if not rest:
            return ["--data", str(file)]
    return ["--set", spell_setting(".".join(path), value)]


def _needs_model(given: Mapping[str, Any], has_no_list: bool) -> bool:
    def find_traits(env: str, env_kwargs: Mapping[str, Any]) -> GameTraits:
        traits = declared_traits(env)
        is_hidden = env_kwargs.get("admissible_commands") is False
        return replace(traits, lists_commands=False) if has_no_list or is_hidden else traits

    if given.get("model"):
        return False
    with contextlib.suppress(Exception):  # a hint must not end a run
        given = select_trainer(given)
        trainer = given["algorithm"] if given["algorithm"] in TRAINERS else ""
        presets = list_preset_sources(preset_names(given["preset"], trainer), trainer, given)
        named = [preset for preset in presets if preset.origin.kind == "preset"]
        return lacks_model(
            merge_sources([*named, Source(USER, given)]).values, trainer, find_traits
        )
    return False
