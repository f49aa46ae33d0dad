"""The paths in a cell's settings, and when two cells with files of one name are the same cell."""

import os
import re
import shlex
from collections.abc import Callable
from functools import partial

from pz_agents.models.transport import drop_transport
from pz_agents.sdk._external import command_prefix
from pz_agents.sdk.object_names import is_stored_object
from pz_bench.cell import CellSpec
from pz_bench.cell.contents import map_texts

_PATH = re.compile(r"((?:vllm:|supervised:|recipe:)*)(/.*\.py(?=:[\w.]+$)|/[^?]*)(.*)")
_NAMING = ("algorithm", "env", "model", "env_kwargs", "agent_kwargs")


def map_paths(text: str, change: Callable[[str], str]) -> str:
    """Return a name of code, data, a model or a program with ``change`` applied to its paths."""
    if prefix := command_prefix(text):
        words = _words(text)
        changed = [map_paths(word, change) for word in words]
        return text if changed == words else prefix + shlex.join(changed)
    parts = _PATH.fullmatch(text)
    return f"{parts[1]}{change(parts[2])}{parts[3]}" if parts else text


def paths_in(text: str) -> list[str]:
    """Return the absolute paths in a name of code, data, a model or a program."""
    words = _words(text) if command_prefix(text) else [text]
    return [parts[2] for parts in map(_PATH.fullmatch, words) if parts]


def _words(program: str) -> list[str]:
    try:
        return shlex.split(program.removeprefix(command_prefix(program)))
    except ValueError:  # whatever starts the program reports it
        return []


def move_paths(spec: CellSpec, change: Callable[[str], str]) -> CellSpec:
    """Return ``spec`` with ``change`` applied to every absolute path in it."""
    return change_texts(spec, partial(map_paths, change=change))


def plain_slot(spec: CellSpec) -> tuple[str, ...]:
    """Return a cell's slot without the transport options of its API models."""
    slot = spec.slot
    return change_texts(spec, drop_transport).slot if "openai:" in "".join(slot) else slot


def change_texts(spec: CellSpec, change: Callable[[str], str]) -> CellSpec:
    """Return ``spec`` with ``change`` applied to every text that may name a file or a model."""
    move = partial(map_texts, change=change)
    values = {name: move(getattr(spec, name)) for name in (*_NAMING, "train", "sft")}
    if spec.trained_on is not None:
        values["trained_on"] = spec.trained_on.model_copy(update=move(dict(spec.trained_on)))
    return spec.model_copy(update=values)


def with_paths_of(spec: CellSpec, listed: CellSpec) -> CellSpec:
    """Return a stored cell's ``spec`` with its files where ``listed``, the same cell, has them."""
    keys = [*_NAMING, "trained_on"]
    if (spec.train, spec.sft) != (listed.train, listed.sft):
        before, now = (change_texts(each, os.path.basename) for each in (spec, listed))
        keys += ["train", "sft"] if (before.train, before.sft) == (now.train, now.sft) else []
    return spec.model_copy(update={key: getattr(listed, key) for key in keys})


def is_replaced_by(old: CellSpec, new: CellSpec) -> bool:
    """Return whether ``new``, a cell of the same slot, takes the place of ``old`` in a suite.

    It does not if ``old`` has another file of the same name, and that file is still there.
    """
    others = (
        path
        for before, now in ((old.algorithm, new.algorithm), (old.env, new.env))
        if not (is_stored_object(before) and is_stored_object(now))
        for path in set(paths_in(before)) - set(paths_in(now))
    )
    return not any(map(os.path.exists, others))
