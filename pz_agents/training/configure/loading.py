"""The one way from what a user gave to the settings of a run, and the settings of a stored run.

The command line, Python and the cells of a matrix all call ``build_settings``. Later sources win:
presets that match, the choices of `auto`, how the starting model was trained to play, presets that
are named, and the user's own settings. Nested settings merge key by key.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pz_agents.algorithms import TRAINERS, Algorithm, load_trainer, name_algorithm
from pz_agents.config import has_place, parse_settings, set_nested
from pz_agents.methods import LEARN, METHODS, method_name, select_trainer
from pz_agents.models import merge_adapter
from pz_agents.policy_records.play import PlayRecord, read_play_record
from pz_agents.sdk.object_names import name_of
from pz_agents.training._run_files import read_json
from pz_agents.training.configure.auto import choose_automatically, describe_choices, stored_choices
from pz_agents.training.configure.default_rate import describe_low_rate
from pz_agents.training.configure.inheritance import inherit_play, warn_of_other_play
from pz_agents.training.configure.presets import (
    CPU,
    PLANNER,
    find_family,
    merge_presets,
    merge_settings,
    names_auto,
    preset_names,
    resolve,
)
from pz_agents.training.moves import find_moved
from pz_agents.training.settings import EnvShare, TrainSettings
from pz_envs.errors import ConfigError

_logger = logging.getLogger(__name__)

_CODE = ("env", "agent", "reward_function", "eval_metrics")

_CPU_WIDTH = 64
"""Width of the latent world model in the preset `cpu`."""


def settings_of(values: Mapping[str, Any], source: str = "settings") -> Any:
    """Return the settings that ``pz-agents train`` would take for ``values``, presets included.

    ``env``, ``agent``, ``agent_kwargs.tools``, ``algorithm``, ``reward_function`` and
    ``eval_metrics`` may be the class, the algorithm or the function itself, also one that a
    notebook defines. ``source`` names them in errors.

    Raises:
        ConfigError: a setting does not exist or has a wrong value, or there is no environment.
    """
    settings = build_settings(values, source)
    for line in list_remarks(settings):
        _logger.warning("%s", line)
    return settings


def list_remarks(settings: Any) -> list[str]:
    """Return what to tell the user about settings that they did not give."""
    if isinstance(settings, TrainSettings):
        return list(filter(None, (describe_choices(settings), describe_low_rate(settings))))
    if method_name(settings.resolved()) in ("unizero", "priorzero"):
        return list(filter(None, [_describe_mcts_size(settings), _advise_on_jericho(settings)]))
    is_auto = names_auto(settings.preset)
    return [f"preset auto chose: algorithm={settings.algorithm}, with its defaults"] * is_auto


def _describe_mcts_size(settings: Any) -> str:
    """Return a line that names the preset `cpu` to a run that has it or needs it."""
    import torch

    names = set(preset_names(settings.preset, settings.own_algorithm))
    if CPU in names:
        return f"preset {CPU}: small sizes that learn on a CPU. The paper's: --preset standard"
    has_gpu = settings.device != "cpu" and torch.cuda.device_count()
    is_large = settings.network.embed > _CPU_WIDTH and "smoke" not in names
    sentences = []
    if is_large and not settings.preset:
        sentences.append(
            f"--steps without --preset chose the paper's sizes and loss (the preset standard), "
            f"not the default {CPU}"
        )
    if is_large and not has_gpu:
        sentences.append(
            f"{settings.algorithm} learns slowly without a GPU in these sizes. Take --preset {CPU}"
        )
    return ". ".join(sentences)


def _advise_on_jericho(settings: Any) -> str:
    """Return a line that names the preset `exploring`, or the fast lists, to a run in Jericho."""
    if "jericho" not in map(find_family, settings.games):
        return ""
    if not settings.exploring and CPU in preset_names(settings.preset, settings.own_algorithm):
        return f"{CPU} seldom finds the rare rewards of a Jericho game. Take --preset exploring"
    if settings.exploring and "admissible_mode" not in settings.env_kwargs:
        return (
            "Jericho's exact lists of commands will take most of this run's time. For faster ones: "
            "--set env_kwargs.admissible_mode=fast"
        )
    return ""


def build_settings(
    given: Mapping[str, Any],
    source: str,
    *,
    from_run: Path | None = None,
    folder: Path | None = None,
    record: PlayRecord | None = None,
) -> Any:
    """Return the settings of a run, of the kind that its algorithm has.

    Args:
        given: all that the user set.
        source: names ``given`` in errors.
        from_run: a finished run whose policy this one begins with.
        folder: of this run. One that has begun there keeps what it inherited.
        record: how the starting model plays. None: its stored record, with a warning where the
            user's settings differ from it.

    Raises:
        ConfigError: a setting does not exist or has a wrong value, or there is no environment.
    """
    given = choose_algorithm(name_objects(given), from_run)
    kind = load_trainer(str(given.get("algorithm", ""))).Settings
    if from_run is None and "model" in given and has_place(kind, "language.model"):
        model = given.pop("model")  # PriorZero has two models
        given = merge_settings(given, {"language": {"model": model}})
    values = resolve(given) if from_run is None else resolve_from(from_run, given)
    settings = parse_run_settings(values, source)
    if not isinstance(settings, TrainSettings):
        return settings
    named = preset_names(str(given.get("preset") or ""))
    chosen = merge_settings(merge_presets(named, given=given), given)
    if record is None:
        record = read_play_record(settings.model)
        warn_of_other_play(record, settings, chosen)
    changes = inherit_play(record, settings, chosen, folder)
    if names_auto(settings.preset) and "auto_chosen" not in given:
        settings = parse_run_settings(values | changes, source)
        changes |= _choose_once(settings, {**chosen, **changes}, folder)
    if settings.envs and "max_turns" not in given and "envs" not in changes:
        turns = changes.get("max_turns", settings.max_turns)
        changes["envs"] = _limit_environments(settings, record, turns)
    return parse_run_settings(values | changes, source) if changes else settings


def choose_algorithm(given: Mapping[str, Any], from_run: Path | None = None) -> dict[str, Any]:
    """Return ``given`` with the trainer of the method that it names, or that `auto` means."""
    has_prior = from_run is not None and isinstance(read_settings(from_run), TrainSettings)
    return select_trainer(_fill_auto_algorithm(given, from_run), has_prior=has_prior)


def _fill_auto_algorithm(given: Mapping[str, Any], from_run: Path | None) -> dict[str, Any]:
    """Return ``given`` with the algorithm and the model that `auto` means where none is named."""
    given = dict(given)
    algorithm = str(given.get("algorithm"))
    if not names_auto(given.get("preset")):
        return given
    if algorithm in TRAINERS:
        return given | {"algorithm": METHODS[PLANNER].guided} if algorithm == "priorzero" else given
    if from_run is not None:
        before = read_settings(from_run)
        own = before.own_algorithm if before else ""
        return {"algorithm": own, **given} if own else given
    named = {*given, *merge_presets(preset_names(str(given["preset"])))}
    if named.isdisjoint({"algorithm", "model", "datasets", "agent"}):
        return given | {"algorithm": PLANNER}
    return given if "model" in named else given | {"model": "mini"}


def _choose_once(
    settings: TrainSettings, fixed: Mapping[str, Any], folder: Path | None
) -> dict[str, Any]:
    """Return the choices of `auto`: those of a run that has begun in ``folder``, or new ones."""
    path = None if folder is None else folder / "config.json"
    if path and path.is_file() and (stored := stored_choices(read_json(path), settings)):
        kept = {name: stored[name] for name in stored if name == "envs" or name not in fixed}
        return kept | {"auto_chosen": tuple(kept)}
    return choose_automatically(settings, fixed)


def keep_auto_choices(saved: Mapping[str, Any], settings: Any) -> Any:
    """Return ``settings`` with what `auto` chose when the stored run ``saved`` began."""
    if not getattr(settings, "auto_chosen", ()) or not (stored := stored_choices(saved, settings)):
        return settings
    values = {name: getattr(settings, name) for name in settings.model_fields_set}
    if "lora_rank" in settings.auto_chosen or "lora_rank" in stored:  # chosen only where needed
        values["lora_rank"] = saved["lora_rank"]
    kept = {name: stored[name] for name in settings.auto_chosen if name in stored}
    return parse_run_settings(values | kept, "the stored run")


def _limit_environments(settings: TrainSettings, record: PlayRecord, turns: int) -> list[EnvShare]:
    """Return ``envs``, each with the turn limit that it would have alone; the run has ``turns``."""
    usual = TrainSettings.model_fields["max_turns"].default
    shares = []
    for share in settings.envs:
        if share.max_turns is None and share.env != settings.env:
            preset = resolve({"env": share.env}) if settings.preset else {}
            alone = record.in_env(share.env).max_turns or preset.get("max_turns", usual)
            share = share if alone == turns else share.model_copy(update={"max_turns": alone})
        shares.append(share)
    return shares


def parse_run_settings(values: Mapping[str, Any], source: str) -> Any:
    """Return ``values`` as settings of their algorithm; only presets that they name are added.

    Raises:
        ConfigError: a setting does not exist or has a wrong value, or there is no environment.
    """
    values = name_objects(values)
    if not values.get("env") and not values.get("datasets"):
        raise ConfigError(
            "no environment to train on. Name one: --env pz/Countdown-v0; all ids: pz-envs list"
        )
    kind = load_trainer(str(values.get("algorithm", ""))).Settings
    return parse_settings(kind, values, source)


def name_objects(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``values`` with names in place of code, so that every process can load it."""

    def name(value: Any) -> Any:
        if isinstance(value, Mapping) and "env" in value:  # one of `envs`
            return {**value, "env": name(value["env"])}
        return name_of(value) if callable(value) else value

    if isinstance(functions := values.get("reward_function"), list | tuple):
        if len(functions) > 1:
            raise ConfigError(
                f"`reward_function` is one function; got {len(functions)}. Add them up in one: "
                "def reward(**given): return [sum(row) for row in zip(f(**given), g(**given))]"
            )
        values = {**values, "reward_function": functions[0] if functions else ""}
    named = {key: name(value) if key in _CODE else value for key, value in values.items()}
    if isinstance(named.get("envs"), list | tuple):
        named["envs"] = [name(share) for share in named["envs"]]
    if isinstance(kwargs := named.get("agent_kwargs"), Mapping) and "tools" in kwargs:
        tools = kwargs["tools"]
        listed = list(map(name, tools)) if isinstance(tools, list | tuple) else name(tools)
        named["agent_kwargs"] = {**kwargs, "tools": listed}
    if isinstance(named.get("algorithm"), Algorithm):
        named["algorithm"] = name_algorithm(named["algorithm"])
    return named


def read_settings(folder: Path) -> Any:
    """Return the settings that the run in ``folder`` was started with; None before it was."""
    path = folder / "config.json"
    if not path.is_file():
        return None
    return parse_run_settings({**find_moved(read_json(path), folder), "preset": ""}, str(path))


def change_settings(saved: Any, given: Mapping[str, Any]) -> Any:
    """Return the settings of a stored run with those that are ``given`` now, such as more steps.

    Whether the run can go on with them is checked when it is resumed.

    Raises:
        ConfigError: a setting does not exist or has a wrong value, or the algorithm is another.
    """
    changes, values = dict(given), saved.resolved()
    if not changes:
        return saved
    method = method_name(values)
    if name_algorithm(changes.pop("algorithm", method)) not in (method, saved.algorithm):
        raise ConfigError(
            f"this run is of {method}, not of {given['algorithm']}. Leave --algorithm out to go on "
            "with it, or train into another folder"
        )
    if "model" in changes and has_place(type(saved), "language.model"):
        set_nested(changes, "language.model", changes.pop("model"))
    own = saved.own_algorithm
    if names := preset_names(str(changes.pop("preset", "")), own):
        base = merge_presets((), own)
        named = merge_presets(names, own, values).items()
        values = merge_settings(values, {key: new for key, new in named if new != base.get(key)})
    if "epochs" in changes:
        del values["steps"]
    return parse_run_settings(merge_settings(values, changes), "train")


def resolve_from(run: Path, given: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``given`` with presets filled in, for a new run that begins with another's policy.

    The environment is that run's, unless one is named. Presets match the model that it began with.

    Raises:
        ConfigError: ``run`` is not finished, a model is given too, or the algorithm cannot use it.
    """
    before, policy = read_settings(run), run.resolve() / "policy"
    if before is None or not policy.is_dir():
        raise ConfigError(
            f"--from {run}: needed is the folder of a finished run, with config.json and policy/. "
            f"To finish one that was stopped: pz-agents train --out {run}"
        )
    if "model" in given:
        raise ConfigError(f"--from {run} and the model {given['model']} are given; leave one out")
    kind = load_trainer(str(given.get("algorithm", ""))).Settings
    places = ("model", "language.model") if isinstance(before, TrainSettings) else ("start_from",)
    place = next((place for place in places if has_place(kind, place)), None)
    if place is None:
        trained = method_name(before.resolved())
        wanted = method_name({"algorithm": "grpo", **given})
        other = f"Leave --from out, or: --algorithm {trained}"
        same = f"To train it on: pz-agents train --out {run} --steps {2 * before.steps}"
        raise ConfigError(
            f"--from {run}: {wanted} cannot begin with what {trained} has trained. "
            f"{same if wanted == trained else other}"
        )
    inherited = {"model": before.model} if place == "model" else {}
    if before.own_algorithm == kind.own_algorithm == LEARN:
        inherited = {name: getattr(before, name) for name in ("agent", "agent_kwargs", "model")}
    presets = preset_names(str(given.get("preset") or ""), kind.own_algorithm)
    named = {*given, *merge_presets(presets, kind.own_algorithm)}
    if not named & {"env", "datasets"} and not getattr(before, "datasets", ()):
        inherited |= {"env": before.env, "env_kwargs": before.env_kwargs}
        if place == "model" and before.envs:
            inherited["envs"] = before.resolved()["envs"]
    values = resolve(inherited, given)
    set_nested(values, place, str(merge_adapter(policy)))
    return values
