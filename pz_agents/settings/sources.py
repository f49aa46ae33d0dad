"""The sources of settings besides presets: a user's file and objects, and an earlier run."""

import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pz_agents.algorithms import Algorithm, find_trainer, name_algorithm
from pz_agents.config import convert_scalars, has_place, merge_settings, set_nested
from pz_agents.config.files import read_settings_file
from pz_agents.config.keys import allow_keys
from pz_agents.config.origins import DEFAULT, USER, Origin, Source, merge_sources, replace_origins
from pz_agents.methods import LEARN, method_name, trainer_name
from pz_agents.models import merge_adapter
from pz_agents.models.files.folders import holds_model, is_adapter
from pz_agents.models.size import count_parameters
from pz_agents.policy_records.runs import upgrade_config
from pz_agents.sdk.object_names import name_of
from pz_agents.settings.presets import NONE, add_presets, list_presets
from pz_agents.settings.trinity import Translation
from pz_agents.training.ending import Ending
from pz_agents.training.resuming import read_stored_run
from pz_agents.training.settings import IN_EVERY_STORED_RUN, RunSettings, parse_sources
from pz_envs._formats import FORMAT_KEY, check_format
from pz_envs.errors import ConfigError

_CODE = ("env", "envs", "agent", "reward_function", "eval_metrics")


def read_config(path: Path) -> dict[str, Any]:
    """Return the settings in the file of ``--config``; refuse Trinity's, and name our command."""
    values = read_settings_file(path)
    check_format(values.get(FORMAT_KEY), path)
    if values.keys() >= IN_EVERY_STORED_RUN and path.suffix == ".json":
        return _drop_zero_minutes({**upgrade_config(values, path.parent), "preset": NONE})
    values.pop(FORMAT_KEY, None)
    allow_keys(values)  # the user's own file, unlike a run's
    if isinstance(values.get("buffer"), dict):
        raise ConfigError(f"{path} is a file of Trinity's. {Translation(values).explain()}")
    return values


def _drop_zero_minutes(stored: Mapping[str, Any]) -> dict[str, Any]:
    """Return a run's stored settings without `minutes=0`, which holds only for its own command."""
    return {name: value for name, value in stored.items() if (name, value) != ("minutes", 0)}


def name_objects(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``values`` with names in place of code, so that every process can load it."""

    def name(value: Any) -> Any:
        if isinstance(value, list | tuple):
            return list(map(name, value))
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
    if isinstance(kwargs := named.get("agent_kwargs"), Mapping) and "tools" in kwargs:
        named["agent_kwargs"] = {**kwargs, "tools": name(kwargs["tools"])}
    if isinstance(named.get("algorithm"), Algorithm):
        named["algorithm"] = name_algorithm(named["algorithm"])
    return named


def read_given(kind: type[RunSettings], values: Mapping[str, Any]) -> dict[str, Any]:
    """Return a user's settings in the names, places and types that they have in ``kind``."""
    values = dict(values)
    if "model" in values and has_place(kind, "language.model"):
        values = merge_settings(values, {"language": {"model": values.pop("model")}})
    return convert_scalars(kind, kind._read_given(values))


def read_settings(folder: Path) -> Any:
    """Return the settings that the run in ``folder`` was started with; None before it was."""
    path = folder / "config.json"
    if not path.is_file():
        return None
    values, origins = read_stored_run(path, folder)
    sources = [Source(USER, _drop_zero_minutes(values))]
    settings = parse_sources(find_trainer(values).Settings, sources, str(path))
    stored = {key: origin._replace(is_stored=True) for key, origin in origins.items()}
    return settings._with_origins({(): DEFAULT._replace(is_stored=True), **stored})


def change_settings(saved: Any, given: Mapping[str, Any], ending: Ending | None = None) -> Any:
    """Return the settings of a stored run with those that are ``given`` now. No rule applies.

    Whether the run can go on with them is checked when it is resumed. Given steps are all taken:
    they switch off `stop_early`, and the `early_stopping` or `minutes` of the run's ``ending``.
    """
    changes, values = read_given(type(saved), name_objects(given)), saved.resolved()
    method = method_name(values)
    if name_algorithm(changes.pop("algorithm", method)) not in (method, saved.algorithm):
        raise ConfigError(
            f"this run is of {method}, not of {given['algorithm']}. Leave --algorithm out to go on "
            "with it, or train into another folder"
        )
    presets = list_presets({"preset": changes.pop("preset", "")}, trainer_name(values))
    if changes.keys() & {"steps", "epochs"}:
        if values.get("stop_early"):
            changes.setdefault("stop_early", False)
        if ending is not None and ending.reason in ("early_stopping", "minutes"):
            changes.setdefault(ending.reason, None)
    sources = [*presets, Source(USER, changes)]
    changed = parse_sources(type(saved), [Source(DEFAULT, values), *sources], "train")
    return changed._with_origins(replace_origins(saved.origins, merge_sources(sources).origins))


def read_finished(run: Path) -> Any:
    """Return the settings of the run in ``--from``; raise ConfigError if it is not finished."""
    before = read_settings(run)
    if before is None or not (run / "policy").is_dir():
        raise ConfigError(
            f"--from {run}: needed is the folder of a finished run, with config.json and policy/. "
            f"To finish one that was stopped: pz-agents train --out {shlex.quote(str(run))}"
        )
    return before


def names_tasks(given: Mapping[str, Any]) -> bool:
    """Return whether settings, or the presets that they name, have a game or data."""
    return bool(add_presets(given, "grpo").keys() & {"env", "datasets"})


def read_tasks(before: Any, given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the game of the run in ``--from``, unless ``given`` names other tasks."""
    if before is None or getattr(before, "datasets", None) or names_tasks(given):
        return {}
    return {"env": before.env, "env_kwargs": before.env_kwargs}


def read_start(run: Path, given: Mapping[str, Any], kind: type[RunSettings]) -> list[Source]:
    """Return what a new run takes from the finished ``run``: its weights, tasks and sizes."""
    before, policy = read_finished(run), run.resolve() / "policy"
    places = ("start_from",) if before.own_algorithm else ("model", "language.model")
    if not kind.own_algorithm and holds_model(policy / "language"):
        places, policy = ("model",), policy / "language"
    place = next((place for place in places if has_place(kind, place)), None)
    if place is None:
        earlier, wanted = method_name(before.resolved()), method_name(given)
        cause = f"--from {run}: {wanted} cannot begin with what {earlier} has trained"
        if wanted != earlier:
            raise ConfigError(f"{cause}. Leave --from out, or: --algorithm {earlier}")
        command = f"pz-agents train --out {shlex.quote(str(run))} --steps {2 * before.steps}"
        raise ConfigError(f"{cause}. To train it on: {command}")
    language = given.get("language", {})
    has_language = not isinstance(language, Mapping) or "model" in language
    takes_memory = before.own_algorithm == kind.own_algorithm == LEARN
    if ("model" in given and not takes_memory) or (place == "language.model" and has_language):
        raise ConfigError(f"--from {run} and a model are given; leave one out")
    values = read_tasks(before, given)
    if values and place == "model" and before.envs:
        values["envs"] = before.resolved()["envs"]
    if takes_memory:
        values |= {name: getattr(before, name) for name in ("agent", "agent_kwargs", "model")}
    if getattr(before, "old_rooms", False) and has_place(kind, "old_rooms"):
        values["old_rooms"] = True
    if hasattr(before, "network") and has_place(kind, "network"):
        sizes = {"embed", "heads", "layers", "buckets"}
        values["network"] = before.network.model_dump(include=sizes)
    is_guided = given["algorithm"] != "planner" or has_language
    if getattr(before, "language", None) and has_place(kind, "language") and is_guided:
        model, trained = str(before.language.model), policy / "language"
        # A run that itself began with another's weights does not name them as its model.
        if is_adapter(trained) and count_parameters(model) != count_parameters(str(trained)):
            model = str(merge_adapter(trained))
        values["language"] = {"model": model}
    set_nested(values, place, str(merge_adapter(policy)))
    return [Source(Origin("user", "--from"), values)]
