"""Presets and tables: the files of settings that come with pz.

The preset NAME is the file ``presets/FOLDER/NAME.toml``. A method reads a few folders, from the
general to its own, and takes the file from each that has it. ``tables/`` has what a method gets
without being asked; a variant's table may name a preset that it ``lies_over``.
"""

import copy
import functools
import os
import tomllib
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from pz_agents.config import Settings, merge_settings
from pz_agents.config.origins import Origin, Source, merge_sources
from pz_agents.methods import LEARN, TEXT_PRIORZERO, TRAINER_PLACES, list_preset_names
from pz_envs.catalog import find
from pz_envs.errors import ConfigError, did_you_mean

NONE = "none"
"""Among the names of presets: the default chooses nothing, since the run writes out all."""

RECOMMENDED = "recommended"
"""The name of the default. It is no file, and naming it changes nothing."""

_PRESETS, _TABLES = Path(__file__).with_name("presets"), Path(__file__).with_name("tables")

_FOLDERS = {
    **{trainer: ("search", trainer) for trainer in TRAINER_PLACES},
    "priorzero": ("search", "unizero", "priorzero"),
    "priorzero-ppo": ("search", "unizero", "priorzero-ppo"),
    TEXT_PRIORZERO: ("search", "planner"),
    LEARN: (LEARN,),
}
"""By trainer. An algorithm that trains a language model alone reads ``rl``, and then its own."""


def list_names(trainer: str) -> list[str]:
    """Return the names of the presets that a trainer, or an algorithm of RL, has."""
    return sorted({file.stem for file in _list_files(trainer)})


def read_preset(name: str, trainer: str = "grpo") -> dict[str, Any]:
    """Return the settings of a preset; raise ConfigError if ``trainer`` has none of that name."""
    if name not in (known := list_names(trainer)):
        hint = did_you_mean(name, [*known, RECOMMENDED, NONE])
        if owners := [other for other in ("grpo", *_FOLDERS) if name in list_names(other)]:
            hint = f" The algorithms that have it are {', '.join(owners)}; see --algorithm."
        raise ConfigError(f"No preset `{name}` of {trainer}.{hint} Known: {', '.join(known)}")
    presets = (copy.deepcopy(_read(file)) for file in _list_files(trainer) if file.stem == name)
    return functools.reduce(merge_settings, presets, {})


def list_presets(given: Mapping[str, Any], trainer: str) -> Iterator[Source]:
    """Yield the presets that ``given`` names. A game's arguments hold only in its family."""
    for name in list_preset_names(given):
        preset = {} if name in (NONE, RECOMMENDED) else read_preset(name, trainer)
        has_other_game = "env_kwargs" in preset and given.get("env")
        if has_other_game and find(str(given["env"])).family != find(preset["env"]).family:
            del preset["env_kwargs"]
        yield Source(Origin("preset", name), preset)


def add_presets(given: Mapping[str, Any], trainer: str) -> dict[str, Any]:
    """Return ``given`` over those of the presets that it names which ``trainer`` has."""
    names = ",".join(name for name in list_preset_names(given) if name in list_names(trainer))
    presets = merge_sources(list_presets({**given, "preset": names}, trainer))
    return merge_settings(presets.values, given)


def is_debug_mode() -> bool:
    """Return whether the environment variable ``DEBUG_MODE``, which means `debug`, is set."""
    return os.environ.get("DEBUG_MODE", "").lower() in ("1", "true")


def list_defaults(kind: type[Settings], values: Mapping[str, Any]) -> Iterator[Source]:
    """Yield the tables of a run's method and variant; raise ConfigError for an unknown variant."""
    algorithm, variant = values["algorithm"], values.get("variant")
    if trainer := getattr(kind, "own_algorithm", ""):
        yield Source(Origin("method", algorithm), read_table(f"{trainer}/base"))
    if variant in (None, "plain") or "variant" not in kind.model_fields:
        return
    known = sorted({"plain", *(file.stem for file in _TABLES.glob(f"{algorithm}/*"))} - {"base"})
    if variant not in known:
        raise ConfigError(f"{algorithm} has no variant `{variant}`; take {', '.join(known)}")
    origin, table = Origin("method", f"the variant {variant}"), read_table(f"{algorithm}/{variant}")
    if "lies_over" in table:
        yield Source(origin, read_preset(table.pop("lies_over"), algorithm))
    yield Source(origin, table)


def read_table(name: str, *keys: str) -> Any:
    """Return the file ``tables/NAME.toml``, or its section under ``keys``."""
    return copy.deepcopy(functools.reduce(dict.__getitem__, keys, _read(_TABLES / f"{name}.toml")))


@functools.cache
def _list_files(trainer: str) -> list[Path]:
    folders = _FOLDERS.get(trainer, ("rl",) if "/" in trainer else ("rl", trainer))
    return [file for folder in folders for file in (_PRESETS / folder).glob("*.toml")]


@functools.cache
def _read(file: Path) -> dict[str, Any]:
    return tomllib.loads(file.read_text("utf-8"))
