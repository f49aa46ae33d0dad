"""What pz tells the user about a run's settings: where they come from, and what may surprise."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

from pz_agents.config.differences import spell_setting
from pz_agents.data import QUESTIONS_ENV
from pz_agents.methods import method_name
from pz_agents.models.bundled_tasks import describe_unfit_model
from pz_agents.training.configure.auto import describe_choices
from pz_agents.training.configure.cases import list_games
from pz_agents.training.configure.default_rate import count_parameters, reinforcement_rate
from pz_agents.training.configure.ignored import list_ignored
from pz_agents.training.configure.origins import DEFAULT, flatten_settings
from pz_agents.training.configure.presets import (
    CPU,
    RECOMMENDED,
    find_family,
    layers,
    names_auto,
    names_recommended,
    preset_names,
)
from pz_agents.training.resuming import StoredRun, read_stored_run
from pz_agents.training.settings import RunSettings, TrainSettings
from pz_envs.errors import PzError

_CPU_WIDTH = 64
"""Width of the latent world model in the preset `cpu`."""

TRIAL_STEPS = 3
"""A run of so few steps, like one of `smoke` or `debug`, only shows that everything works."""

_METHOD_SETTINGS = (("phase",), ("language", "kind"), ("root", "mode"), ("language_learner", "rft"))
"""The settings that tell the variants of PriorZero apart."""


def explain_settings(settings: RunSettings, folder: Path) -> Iterator[str]:
    """Yield a line for each setting, with its value and its origin.

    A value that the run in ``folder`` has stored also says how that run got it, if it has a record.
    """
    stored = _read_run(folder)
    has_record = stored is not None and bool(stored.origins)
    values = settings.resolved() | {"preset": name_presets(settings, folder)}
    for path, value in flatten_settings(values, in_lists=True):
        is_word = isinstance(value, str) and value and value.isprintable()
        text = value if is_word else json.dumps(value)
        origin = settings.origin_of(*path)
        first = f": {origin._replace(is_stored=False)}" if origin.is_stored and has_record else ""
        yield f"{'.'.join(path)} = {text} ({origin}{first})"


def name_presets(settings: RunSettings, folder: Path) -> str:
    """Return a run's presets, also where its settings were read from ``folder`` without them."""
    if settings.preset or not settings.origin_of("preset").is_stored:
        return settings.preset
    if (stored := _read_run(folder)) and (names := stored.values.get("preset")):
        return str(names)
    # After a resume by its folder alone, only its origins name them.
    return ",".join(dict.fromkeys(o.name for o in settings.origins.values() if o.is_preset))


def _read_run(folder: Path) -> StoredRun | None:
    try:
        return read_stored_run(folder / "config.json", folder)
    except PzError:  # a new run has no such file
        return None


def describe_language_model(settings: RunSettings) -> str:
    """Return the name of a run's language model, and whether the run trains it."""
    values = settings.resolved()
    if not (model := (values.get("language") or values).get("model")):
        return "language model none" + (", warm start" if values.get("warm_start") else "")
    is_trained = getattr(settings, "trains_language", isinstance(settings, TrainSettings))
    return f"language model {model}, {'trained' if is_trained else 'frozen'}"


def list_remarks(settings: RunSettings) -> list[str]:
    """Return what to tell the user about settings that they did not give."""
    values = settings.resolved()
    if names_recommended(settings.preset):
        lines = [_describe_recommended(settings)]
    elif isinstance(settings, TrainSettings):
        lines = [describe_choices(settings), describe_low_rate(settings)]
    elif method_name(values) in ("unizero", "priorzero") and values.get("world_model") != "text":
        lines = [_describe_mcts_size(settings), _advise_on_jericho(settings)]
    else:
        is_auto = names_auto(settings.preset)
        lines = [f"preset auto chose: algorithm={settings.algorithm}, with its defaults"] * is_auto
    lines.append(settings.origin_of("world_model").warning)
    lines += [_describe_long_warm_start(settings), _describe_override(settings)]
    lines += list_ignored(settings)
    return list(filter(None, [*_list_unfit_models(settings), *lines, describe_toy(settings)]))


def _list_unfit_models(settings: RunSettings) -> list[str]:
    """Return a warning for each game that the run's bundled model cannot read."""
    values = settings.resolved()
    model = (values.get("language") or values).get("model") or ""
    trainer = "" if isinstance(settings, TrainSettings) else settings.algorithm
    games = list_games(values, trainer) or [(QUESTIONS_ENV, {})]
    texts = (describe_unfit_model(model, env, kwargs) for env, kwargs in games)
    return [f"warning: {text}" for text in dict.fromkeys(texts) if text]


def _describe_recommended(settings: RunSettings) -> str:
    """Return a line with the choices of `recommended` that decide who plays which tasks."""
    words = [
        spell_setting(".".join(path), value)
        for path, value in flatten_settings(settings.resolved())
        if path[0] in ("env_kwargs", "max_turns", "world_model") or path[-1] == "model"
        if settings.origin_of(*path).name == RECOMMENDED and value
    ]
    return f"preset {RECOMMENDED} chose: {' '.join(words)}" if words else ""


def _describe_long_warm_start(settings: RunSettings) -> str:
    """Return a line if the warm start may take all steps of the run."""
    warm_start = getattr(settings, "warm_start", None)
    if warm_start is None or warm_start.steps < settings.steps:
        return ""
    return (
        f"`steps` is {settings.steps} and `warm_start.steps` is {warm_start.steps}, so the world "
        "model may stay untrained. For a search, lower `warm_start.steps`"
    )


def describe_toy(settings: RunSettings) -> str:
    """Return a line if a run that is no trial has `tiny`, and nobody has asked for that."""
    path = ("model",) if isinstance(settings, TrainSettings) else ("language", "model")
    origin = settings.origin_of(*path)
    is_asked = origin.is_stored or origin.kind in ("user", "preset")
    model = dict(flatten_settings(settings.resolved())).get(path)
    if is_asked or model != "tiny" or settings.steps <= TRIAL_STEPS:
        return ""
    return (
        "no model is named, so the language model is `tiny`, a toy for trials. Name one with "
        f"--model (`pz-agents models` lists them), or take the preset `{RECOMMENDED}`"
    )


def _describe_override(settings: RunSettings) -> str:
    """Return a line if a later preset has changed what makes the method of an earlier one."""
    methods = layers(settings.own_algorithm).get("method", {})
    values = dict(flatten_settings(settings.resolved()))
    for name in methods.keys() & preset_names(settings.preset, settings.own_algorithm):
        changes = [
            f"`{'.'.join(path)}` is {values[path]} ({origin}), not {meant}"
            for path, meant in flatten_settings(methods[name])
            if path in _METHOD_SETTINGS and values.get(path, meant) != meant
            if (origin := settings.origin_of(*path)).kind == "preset"
        ]
        if changes:
            return f"this is no longer the method of the preset {name}: {'; '.join(changes)}"
    return ""


def describe_low_rate(settings: TrainSettings) -> str:
    """Return a line if nothing has set the rate of a model that hardly learns at the default."""
    if settings.origin_of("learning_rate") != DEFAULT:
        return ""
    parameters = count_parameters(settings.model)
    usual = reinforcement_rate(parameters, adapter=bool(settings.lora_rank))
    if not parameters or usual <= 10 * settings.learning_rate:
        return ""
    return (
        f"`learning_rate` is its default, {settings.learning_rate:g}, at which {settings.model} "
        f"hardly learns. Set it, e.g. to {usual:g}, or take the preset `{RECOMMENDED}`"
    )


def _describe_mcts_size(settings: RunSettings) -> str:
    """Return a line on the sizes of a latent MCTS that has `cpu`, or is too large for a CPU."""
    import torch

    names, values = set(preset_names(settings.preset, settings.own_algorithm)), settings.resolved()
    if CPU in names:
        return f"preset {CPU}: small sizes for a CPU. For sizes by the game: --preset {RECOMMENDED}"
    has_gpu = values["device"] != "cpu" and torch.cuda.device_count()
    is_large = values["network"]["embed"] > _CPU_WIDTH
    sentences = []
    if is_large and not settings.preset and not settings.origin_of("network", "embed").is_stored:
        sentences.append(
            f"--steps without --preset chose the paper's sizes and loss (the preset standard), "
            f"not the default {CPU}"
        )
    if is_large and not has_gpu:
        sentences.append(
            f"{settings.algorithm} learns slowly without a GPU in these sizes. "
            f"Take --preset {RECOMMENDED}"
        )
    return ". ".join(sentences)


def _advise_on_jericho(settings: RunSettings) -> str:
    """Return a line that names `recommended`, or the fast lists, to a run in Jericho."""
    values = settings.resolved()
    if "jericho" not in map(find_family, (settings.env, *values["envs"])):
        return ""
    if not values["exploring"] and CPU in preset_names(settings.preset, settings.own_algorithm):
        return f"{CPU} seldom finds the rare rewards of a Jericho game. Take --preset {RECOMMENDED}"
    is_listed = settings.env_kwargs.get("admissible_commands", True)
    if values["exploring"] and is_listed and "admissible_mode" not in settings.env_kwargs:
        return (
            "Jericho's exact lists of commands will take most of this run's time. For faster ones: "
            "--set env_kwargs.admissible_mode=fast"
        )
    return ""
