"""Reads ``../recommended.toml``, and what a run's given settings say of its games and model."""

from __future__ import annotations

import functools
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from pz_agents.config import merge_settings
from pz_agents.methods import METHODS
from pz_agents.models._specs import SPECIALISTS
from pz_agents.policy_records.play import drop_task_draw
from pz_agents.training.configure.auto import (
    SMALL_MODEL,
)
from pz_agents.training.configure.default_rate import count_parameters
from pz_agents.training.configure.origins import Origin, Source
from pz_agents.training.configure.presets import (
    IN_EVERY_STORED_RUN,
    RECOMMENDED,
    layers,
    list_preset_sources,
    preset_names,
)
from pz_envs import catalog

_COMMON = "common"

TRIALS = frozenset({"smoke", "debug"})

ADAPTER_RANK = 16

Game = tuple[str, Mapping[str, Any]]
"""An environment and its arguments."""


class Start(NamedTuple):
    """The bundled models for a game, and what is known to work there; see the table's file."""

    model: str
    prior: str = ""
    max_turns: int = 0
    rl: Mapping[str, Any] = {}
    match: str = ""
    when: Mapping[str, Any] = {}
    needs: Mapping[str, Any] = {}
    lists: Mapping[str, Any] = {}
    is_new: bool = False
    without_chance: Mapping[str, Any] = {}
    learns_route: bool = False


@functools.cache
def read_table() -> Mapping[str, Any]:
    """Return the preset's values."""
    return tomllib.loads((Path(__file__).parents[1] / "recommended.toml").read_text("utf-8"))


def explain(reason: str, values: Mapping[str, Any]) -> Source:
    """Return ``values`` as a choice of the preset, with the reason that ``--why`` prints."""
    return Source(Origin("preset", RECOMMENDED, reason=reason), values)


def read_case(name: str, trainer: str, given: Mapping[str, Any]) -> Source:
    """Return a trainer's values in one case of the table, over the presets that they extend."""
    case = read_table()[name]
    values = merge_settings(case.get("all", {}), case.get(trainer or _COMMON, {}))
    for base in reversed(values.pop("extends", "").split()):
        owner, _, preset = base.rpartition(".")
        _foundation, *sources = list_preset_sources([preset], owner or trainer, given)
        for source in reversed(sources):
            values = merge_settings(source.values, values)
    if dict(given.get("root") or {}).get("mode", "improve") != "improve":
        values.pop("improve", None)
    if given.get("overlap"):
        values.pop("loop_trial", None)
    return explain(case["why"], values)


def names_size(given: Mapping[str, Any], trainer: str) -> bool:
    """Return whether a size is named. Half of its settings and half of ours would not fit."""
    names = set(preset_names(str(given.get("preset")), trainer))
    return any(names & layers(trainer).get(layer, {}).keys() for layer in ("size", "method"))


def list_games(given: Mapping[str, Any], trainer: str) -> list[Game]:
    """Return a run's games; none for a run on files."""
    if given.get("datasets"):
        return []
    kwargs = given.get("env_kwargs", {})
    games = [(given["env"], kwargs)]
    for share in given.get("envs", ()):
        entry: dict[str, Any] = {"env": share} if isinstance(share, str) else dict(share)
        shared = kwargs if trainer or entry["env"] == given["env"] else {}
        games.append((entry["env"], {**shared, **entry.get("env_kwargs", {})}))
    return games


def narrow_tasks(given: Mapping[str, Any], model: str | None) -> dict[str, Any]:
    """Return the arguments of a game's easy tasks, unless the user chose tasks or a model."""
    if given.get("env_kwargs") or given.get("envs") or given.get("datasets"):
        return {}
    if model and model not in SPECIALISTS:
        return {}
    return dict(read_table()["easy_tasks"].get(catalog.find(given["env"]).id, {}))


def choose_whole_set(given: Mapping[str, Any], *, chooses_list: bool) -> dict[str, Any]:
    """Return the arguments for training on all tasks of a game in the table's `whole_set`.

    A run with another list of commands gets none. Without ``chooses_list``, or after an earlier
    run, ``given`` must name the list. A stored run's settings stay as they are.
    """
    if given.get("envs") or given.get("datasets") or given.keys() >= IN_EVERY_STORED_RUN:
        return {}
    env = catalog.find(given["env"]).id
    arguments = dict(read_table()["whole_set"].get(env, {}))
    kwargs = given.get("env_kwargs", {})
    if not arguments or kwargs.get("task") or kwargs.get("admissible_commands") is False:
        return {}
    if chooses_list and not given.get("start_from"):
        kwargs = {**arguments, **kwargs}
    if given.get("eval_episodes") == "all":
        arguments = drop_task_draw(env, arguments)
    return arguments if kwargs.get("admissible_mode") == arguments["admissible_mode"] else {}


def find_start(games: list[Game]) -> Start | None:
    """Return the first bundled start that is for all of ``games``."""

    def fits(start: Start, env: str, kwargs: Mapping[str, Any]) -> bool:
        row = catalog.find(env)
        kwargs = {**row.kwargs, **kwargs}
        agrees = all(kwargs.get(name) in (None, value) for name, value in start.when.items())
        return agrees and start.match == row.family and start.needs.items() <= kwargs.items()

    starts = (Start(**entry) for entry in read_table()["start"]) if games else ()
    return next((start for start in starts if all(fits(start, *game) for game in games)), None)


def find_model(given: Mapping[str, Any], trainer: str) -> str | None:
    """Return the run's language model; empty if none is named, None if the run takes none."""
    if not trainer:
        return str(given.get("model", ""))
    language = given.get("language", {})
    is_guided = any(method.guided == trainer for method in METHODS.values())
    if not is_guided or language in (None, "none"):
        return None
    return str(dict(language).get("model", ""))


def is_large(model: str) -> bool:
    """Return whether a local model is too large to train in minutes; an unknown size counts."""
    return not model.startswith("openai:") and not 0 < count_parameters(model) < SMALL_MODEL
