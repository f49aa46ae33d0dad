"""Presets and tables: the files of settings that come with pz.

The preset NAME is the file ``presets/FOLDER/NAME.toml``. A method reads a few folders, from the
general to its own, and takes the file from each that has it. ``tables/`` has what a method gets
without being asked.
"""

import copy
import functools
import os
import tomllib
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from pz_agents.config import merge_settings
from pz_agents.config.origins import Origin, Source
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

_SIZE_OF_VARIANT = {"adventure": "adventure", "improve": "cpu", "new-tasks": "cpu"}
"""The presets that lie below the tables of these variants."""


@functools.cache
def list_names(trainer: str) -> list[str]:
    """Return the names of the presets that a trainer, or an algorithm of RL, has."""
    return sorted(
        {file.stem for folder in _list_folders(trainer) for file in folder.glob("*.toml")}
    )


def read_preset(name: str, trainer: str = "grpo") -> dict[str, Any]:
    """Return the settings of a preset; raise ConfigError if ``trainer`` has none of that name."""
    if name not in (known := list_names(trainer)):
        hint = did_you_mean(name, [*known, RECOMMENDED, NONE])
        if owners := [other for other in ("grpo", *_FOLDERS) if name in list_names(other)]:
            hint = f" The algorithms that have it are {', '.join(owners)}; see --algorithm."
        raise ConfigError(f"No preset `{name}` of {trainer}.{hint} Known: {', '.join(known)}")
    files = (folder / f"{name}.toml" for folder in _list_folders(trainer))
    presets = (copy.deepcopy(_read(file)) for file in files if file.is_file())
    return functools.reduce(merge_settings, presets, {})


def list_presets(given: Mapping[str, Any], trainer: str) -> list[Source]:
    """Return the presets that ``given`` names, in their order."""
    names = (name for name in list_preset_names(given) if name not in (NONE, RECOMMENDED))
    presets = [Source(Origin("preset", name), read_preset(name, trainer)) for name in names]
    return [Source(origin, _fit_game(values, given.get("env"))) for origin, values in presets]


def _fit_game(preset: Mapping[str, Any], env: object) -> Mapping[str, Any]:
    """Return a preset without its game's arguments, if ``env`` is of a family that lacks them."""
    if env and "env_kwargs" in preset and find(str(env)).family != find(preset["env"]).family:
        return {name: value for name, value in preset.items() if name != "env_kwargs"}
    return preset


def is_debug_mode() -> bool:
    """Return whether the environment variable ``DEBUG_MODE``, which means `debug`, is set."""
    return os.environ.get("DEBUG_MODE", "").lower() in ("1", "true")


def list_defaults(trainer: str, algorithm: str, variant: str | None) -> Iterator[Source]:
    """Yield the table of a run's method, and that of its variant.

    Raises:
        ConfigError: the method has no such variant.
    """
    if trainer:
        yield Source(Origin("method", algorithm), read_table(f"{trainer}/base"))
    if variant in (None, "plain"):
        return
    known = {"plain", *(file.stem for file in (_TABLES / algorithm).glob("*.toml"))} - {"base"}
    if variant not in sorted(known):
        raise ConfigError(
            f"{algorithm} has no variant `{variant}`; take {', '.join(sorted(known))}"
        )
    origin = Origin("method", f"the variant {variant}")
    if variant in _SIZE_OF_VARIANT:
        yield Source(origin, read_preset(_SIZE_OF_VARIANT[variant], algorithm))
    yield Source(origin, read_table(f"{algorithm}/{variant}"))


def read_table(name: str, *keys: str) -> Any:
    """Return the file ``tables/NAME.toml``, or its section under ``keys``."""
    return copy.deepcopy(functools.reduce(dict.__getitem__, keys, _read(_TABLES / f"{name}.toml")))


def _list_folders(trainer: str) -> list[Path]:
    names = _FOLDERS.get(trainer, ("rl",) if "/" in trainer else ("rl", trainer))
    return [_PRESETS / name for name in names]


@functools.cache
def _read(file: Path) -> dict[str, Any]:
    return tomllib.loads(file.read_text("utf-8"))
