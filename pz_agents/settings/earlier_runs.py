"""The settings that come from an earlier run: one that goes on, or the one in ``--from``."""

import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pz_agents.algorithms import find_trainer, name_algorithm
from pz_agents.config import has_place, nest_model, set_nested
from pz_agents.config.origins import DEFAULT, USER, Origin, Source, merge_sources, replace_origins
from pz_agents.methods import LEARN, list_preset_names, method_name, trainer_name
from pz_agents.models import merge_adapter
from pz_agents.models.files.folders import holds_model, is_adapter
from pz_agents.models.size import count_parameters
from pz_agents.settings.given import name_objects
from pz_agents.settings.presets import list_names, list_presets, read_preset
from pz_agents.training.ending import Ending
from pz_agents.training.resuming import read_stored_run
from pz_agents.training.settings import RunSettings, TrainSettings, parse_sources
from pz_envs.errors import ConfigError

_NETWORK_SIZES = ("embed", "heads", "layers", "buckets")


def read_settings(folder: Path) -> Any:
    """Return the settings that the run in ``folder`` was started with; None before it was."""
    path = folder / "config.json"
    if not path.is_file():
        return None
    values, origins = read_stored_run(path, folder)
    kind = find_trainer(values).Settings
    settings = parse_sources(kind, [Source(USER, values)], str(path))
    stored = {key: origin._replace(is_stored=True) for key, origin in origins.items()}
    return settings._with_origins({(): DEFAULT._replace(is_stored=True), **stored})


def change_settings[SomeSettings: RunSettings](
    saved: SomeSettings, given: Mapping[str, Any], ending: Ending | None = None
) -> SomeSettings:
    """Return the settings of a stored run with those that are ``given`` now. No rule applies.

    Whether the run can go on with them is checked when it is resumed. Given steps are all taken:
    they switch off `stop_early`, and the `early_stopping` or `minutes` of the run's ``ending``.

    Raises:
        ConfigError: a setting does not exist or has a wrong value, or the algorithm is another.
    """
    changes, values = nest_model(type(saved), name_objects(given)), saved.resolved()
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
    sources = [*presets, Source(USER, type(saved)._read_given(changes))]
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
    presets = set(list_preset_names(given)).intersection(list_names("grpo"))
    return "env" in given or "datasets" in given or any("env" in read_preset(n) for n in presets)


def read_tasks(before: Any, given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the game of the run in ``--from``, unless ``given`` names other tasks."""
    if before is None or getattr(before, "datasets", None) or names_tasks(given):
        return {}
    return {"env": before.env, "env_kwargs": before.env_kwargs}


def read_start(run: Path, given: Mapping[str, Any], kind: type[RunSettings]) -> list[Source]:
    """Return what a new run takes from the finished ``run``: its weights, tasks and sizes.

    Raises:
        ConfigError: a model is given too, or the method cannot use what ``run`` has trained.
    """
    before, policy = read_finished(run), run.resolve() / "policy"
    places = ("model", "language.model") if isinstance(before, TrainSettings) else ("start_from",)
    if issubclass(kind, TrainSettings) and holds_model(policy / "language"):
        places, policy = ("model",), policy / "language"
    place = next((place for place in places if has_place(kind, place)), None)
    if place is None:
        trained, wanted = method_name(before.resolved()), method_name(given)
        other = f"Leave --from out, or: --algorithm {trained}"
        words = ["pz-agents", "train", "--out", str(run), "--steps", str(2 * before.steps)]
        same = f"To train it on: {shlex.join(words)}"
        raise ConfigError(
            f"--from {run}: {wanted} cannot begin with what {trained} has trained. "
            f"{same if wanted == trained else other}"
        )
    language = given.get("language", {})
    has_language = not isinstance(language, Mapping) or "model" in language
    if "model" in given or (place == "language.model" and has_language):
        raise ConfigError(f"--from {run} and a model are given; leave one out")
    values = read_tasks(before, given)
    if values and place == "model" and before.envs:
        values["envs"] = before.resolved()["envs"]
    if before.own_algorithm == kind.own_algorithm == LEARN:
        values |= {name: getattr(before, name) for name in ("agent", "agent_kwargs", "model")}
    if getattr(before, "old_rooms", False) and has_place(kind, "old_rooms"):
        values["old_rooms"] = True
    if hasattr(before, "network") and has_place(kind, "network"):
        values["network"] = before.network.model_dump(include=set(_NETWORK_SIZES))
    is_guided = given["algorithm"] != "planner" or has_language
    if getattr(before, "language", None) and has_place(kind, "language") and is_guided:
        values["language"] = {"model": _find_language_model(before, policy / "language")}
    set_nested(values, place, str(merge_adapter(policy)))
    return [Source(Origin("user", "--from"), values)]


def _find_language_model(before: Any, trained: Path) -> str:
    """Return the model that fits the weights which a PriorZero run has ``trained``."""
    model = str(before.language.model)
    # A run that itself began with another's weights does not name them as its model.
    if is_adapter(trained) and count_parameters(model) != count_parameters(str(trained)):
        return str(merge_adapter(trained))
    return model
