"""What a stored cell is found by: what the user gave, and the inputs that it read.

Neither holds a folder, a default or a library's version. A cell that differs from today's only in
those is kept, and marked.
"""

import json
import os
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from pz_agents.models import change_folder
from pz_agents.models.transport import drop_transport, is_equivalent
from pz_agents.settings.presets import is_debug_mode
from pz_bench.cell.contents import map_texts, texts_in
from pz_bench.cell.data import drop_file_arguments
from pz_bench.cell.ids import DEFAULT_TASKS, Identity, flatten_settings
from pz_bench.cell.places import map_paths, paths_in
from pz_bench.cell.programs import PROGRAM_FILES
from pz_bench.cell.spec import Spec, drop_chosen
from pz_envs._version import PACKAGES
from pz_envs.catalog import engine_module, find
from pz_envs.errors import ConfigError

PARENTS = ("sft", "trained_on")
"""The keys of an identity's ``spec`` that hold the id of a cell whose weights are used."""

REVISION = "revision"
"""The part of an identity that tells apart cells which differ only in the files that they read."""

DEBUG_MODE = "debug_mode"
"""A key of ``given``: the environment variable of this name chose the training's preset."""

_ONLY_SCORING = (
    *("episodes", "tasks", "agent_kwargs"),
    *("max_tokens", "max_seconds", "max_invalid_streak", "max_repeats"),
)
"""The settings of a cell that never reach its training. Neither does its game's `split`."""

_OF_TRAINING = ("algorithm", "env", "model", "seed", "train", "training_seed")
"""The keys of an identity's ``spec`` that decide a training, beside the weights of `sft`."""

_HASH = re.compile(r"(?<![\w.])[0-9a-f]{16,}\b")
_SHOWN_DIFFERENCES = 4
_CHANGED_INPUTS = {
    "agent": "the agent's code, or a file that it reads, changed",
    PROGRAM_FILES: "a file that the program reads or starts changed",
    "model": "the model's files changed",
    "first_env_seed": "the evaluation tasks changed",
    "spec.sft": "the cell of `sft` that it starts from changed",
    "spec.trained_on": "the cell whose weights it evaluates changed",
}


def write_out(spec: Spec, parts: Identity) -> dict[str, Any]:
    """Return a cell's settings, with each file that ``parts`` has a hash of by its bare name."""
    unhashed = {path for text in texts_in(parts.get("spec")) for path in paths_in(text)}

    def shorten(text: str) -> str:
        return map_paths(text, lambda path: path if path in unhashed else os.path.basename(path))

    model = spec.model and change_folder(spec.model, os.path.basename)
    values = spec.model_dump(mode="json")
    values.pop("run_method", None)  # only a name for the run, whose weights are among the inputs
    for tasks in filter(None, (values, values.get("trained_on"))):
        tasks["env_kwargs"] = drop_file_arguments(tasks["env"], tasks["env_kwargs"])
    return {**map_texts(values, shorten), "model": model}


def list_given(spec: Spec, parts: Identity) -> dict[str, Any]:
    """Return what the user gave of a cell: ``write_out`` without what pz has filled in."""
    values, filled = write_out(spec, parts), spec._filled
    train = {name: values["train"][name] for name in _given_names(spec.train, filled.train)}
    sources = {"presets": filled.presets, "built_in": filled.built_in, DEBUG_MODE: _is_debug(spec)}
    given = {name: values[name] for name in _given_names(values, filled.limits)}
    if spec.sft:
        given["sft"] = drop_chosen(given["sft"])
    given.get("trained_on", {}).pop("max_turns", None)  # only pz writes it
    given["agent_kwargs"] = {
        name: values["agent_kwargs"][name] for name in spec._given_agent_kwargs
    }
    return given | {"train": train} | {name: value for name, value in sources.items() if value}


def is_same_given(stored: Mapping[str, Any], given: Mapping[str, Any]) -> bool:
    """Return whether the user gave two cells the same. Their sources' episodes are in these."""

    def drop_episodes(values: Mapping[str, Any]) -> dict[str, Any]:
        return {**values, "trained_on": {**values.get("trained_on", {}), "episodes": None}}

    return is_equivalent(drop_episodes(stored), drop_episodes(given))


def drop_scoring(given: Mapping[str, Any]) -> dict[str, Any]:
    """Return what the user gave of a cell, without what only says how it is scored."""
    kwargs = {name: value for name, value in given.get("env_kwargs", {}).items() if name != "split"}
    kept = {name: value for name, value in given.items() if name not in _ONLY_SCORING}
    return kept | {"env_kwargs": kwargs}


def select_training(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the part of an identity's ``spec`` that decides its training."""
    return {name: drop_transport(settings.get(name)) for name in _OF_TRAINING}


def select_training_inputs(inputs: Mapping[str, Any]) -> dict[str, Any]:
    """Return the inputs that a training reads, but for its data and the weights of `sft`."""
    return {
        key: value
        for key, value in inputs.items()
        if key.startswith("spec.train.") or not key.startswith(("spec.", "data."))
    }


def _is_debug(spec: Spec) -> bool:
    if not is_debug_mode() or spec.train.get("preset") is not None:
        return False
    return spec.algorithm in ("priorzero", "priorzero-ppo")


def _given_names(values: Mapping[str, Any], filled: Mapping[str, Any]) -> list[str]:
    return [name for name in values if name not in filled or filled[name] != values[name]]


def list_inputs(spec: Spec, parts: Identity) -> dict[str, Any]:
    """Return the hashes of all that a cell reads, each by its dotted key in ``parts``.

    An installed agent's version stands for the files of its package.
    """
    versions = parts.get("versions", {}).keys() - list_libraries(spec, parts).keys() - {*PACKAGES}
    inputs = {f"versions.{name}": parts["versions"][name] for name in versions}
    for key, text in flatten_settings(parts):
        if key.startswith("spec."):
            inputs[key] = " ".join(_HASH.findall(text))
        elif not key.startswith(("versions.", "corrections", REVISION, DEFAULT_TASKS)):
            inputs[key] = json.loads(text)
    return {key: value for key, value in inputs.items() if value}


def list_libraries(spec: Spec, parts: Identity) -> dict[str, str]:
    """Return the versions of torch, transformers, TRL and the game's engine in ``parts``."""
    versions = parts.get("versions", {})
    names = versions.keys() - {*PACKAGES}
    if parts.get("agent") and ":" not in spec.algorithm:  # one may be the agent's own package
        engine = None
        with suppress(ConfigError):  # the game is of a package that is not installed here
            engine = engine_module(find(spec.env))
        names &= {"torch", "transformers", "trl", engine}
    return {name: versions[name] for name in sorted(names)}


def list_differences(old: Mapping[str, Any], new: Mapping[str, Any]) -> list[str]:
    """Return a phrase for each difference between two identities, or between parts of them."""
    before, now = (dict(flatten_settings(drop_transport(parts))) for parts in (old, new))
    keys = (key for key in sorted(before.keys() | now.keys()) if before.get(key) != now.get(key))
    return [_describe(key, before.get(key), now.get(key)) for key in keys]


def list_given_differences(
    old: Spec, old_parts: Identity, old_given: Mapping[str, Any], new: Spec, parts: Identity
) -> list[str]:
    """Return a phrase for each setting that the user gave one of two cells, and not both alike."""
    given = list_given(new, parts)
    written = ({**old_given, **write_out(old, old_parts)}, given | write_out(new, parts))
    keys = {key for values in (old_given, given) for key, _ in flatten_settings(values)}
    keys -= {"algorithm", "env"}  # a path has many spellings; the inputs tell its code apart
    before, now = (dict(flatten_settings(drop_transport(values))) for values in written)
    changed = (key for key in sorted(keys) if before.get(key) != now.get(key))
    return [_describe(f"spec.{key}", before.get(key), now.get(key)) for key in changed]


def join_differences(phrases: list[str]) -> str:
    """Return the first few of ``list_differences`` in one line."""
    more = len(phrases) - _SHOWN_DIFFERENCES
    return "; ".join(phrases[:_SHOWN_DIFFERENCES] + [f"{more} more"] * (more > 0))


def _describe(key: str, old: str | None, new: str | None) -> str:
    if key in _CHANGED_INPUTS:
        return _CHANGED_INPUTS[key]
    section, _, name = key.partition(".")
    if section == "data":
        verb = "is new" if old is None else "is gone" if new is None else "changed"
        return f"the file `{name}` {verb}"
    before, now = ((text or "not set").strip('"')[:40] for text in (old, new))
    subject = name if section == "versions" else f"`{name or section}`"
    return f"{subject} was {before} and is {now}"
