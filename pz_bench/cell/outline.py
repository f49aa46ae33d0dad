"""A cell's outline: its identity with only the entry files of the user's code.

``identity`` hashes all that the source seems to import and to read, which gives a new cell its
name. A cell with a record of its files (``store.file_record``) is found by its outline, and the
record decides about all other files. The outline cannot be the name: two stores would give one id
to cells with different helper modules, and ``merge`` would keep only one of them.
"""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from pz_agents.evaluation.trained import find_learner
from pz_agents.sdk.loading import installed_agent
from pz_agents.sdk.sources import entry_file
from pz_bench.cell.contents import (
    ENTRY_FILES_ONLY,
    code_place,
    full_path,
    is_noted,
    texts_in,
)
from pz_bench.cell.ids import Identity, identity
from pz_bench.cell.spec import Spec
from pz_envs.catalog import find
from pz_envs.errors import ConfigError
from pz_envs.user_modules import is_pz_module


def list_code(spec: Spec) -> dict[str, str]:
    """Return the file or module of each piece of code that is not pz's, by where it is named."""
    places = {}
    for key, text in _list_names(spec):
        place = code_place(text) or (text if text.endswith(".py") else "")
        if place and not is_pz_module(place) and entry_file(place):
            places[key] = place
    return places


def _list_names(spec: Spec) -> Iterator[tuple[str, str]]:
    agent = str(spec.train.get("agent", "")) if spec.is_trained else spec.algorithm
    if spec.run_method:
        agent = find_learner(spec.algorithm) or ""
    installed = installed_agent(agent) if agent else None
    yield "agent", installed.value if installed else agent
    if spec.own_algorithm:
        yield "algorithm", spec.algorithm
    with contextlib.suppress(ConfigError):  # a stored cell's game may have moved
        row = find(spec.env)
        yield "env", row.id if ":" in row.id else row.entry_point
    for section in ("train", "agent_kwargs", "env_kwargs"):
        yield from _list_texts(spec, section)


def _list_texts(spec: Spec, section: str) -> Iterator[tuple[str, str]]:
    for name, value in getattr(spec, section).items():
        for index, text in enumerate(texts_in(value)):
            yield f"{section}.{name}.{index}", text


def list_named_paths(spec: Spec) -> dict[str, str]:
    """Return the files and folders that the arguments of a cell name, by where they are named."""
    sections = ("train", "agent_kwargs", "env_kwargs")
    texts = [pair for section in sections for pair in _list_texts(spec, section)]
    texts += [("model", spec.model or ""), ("run", spec.algorithm if spec.run_method else "")]
    paths = {key: full_path(text) for key, text in texts if text.strip("./~")}
    return {key: path for key, path in paths.items() if os.path.exists(path)}


def list_arguments(spec: Spec) -> list[str]:
    """Return the texts among the arguments of a cell's agent, and of a user's game."""
    sections = ["agent_kwargs", "env_kwargs"] if "env" in list_code(spec) else ["agent_kwargs"]
    return list(texts_in([[dict(getattr(spec, name)), spec.train.get(name)] for name in sections]))


def outline_of(spec: Spec) -> dict[str, Any] | None:
    """Return the outline of a cell; None if it runs only pz's own code."""
    if not list_code(spec):
        return None
    with ENTRY_FILES_ONLY.set(True):
        return identity(spec)


def align_outputs(stored: Identity, stored_spec: Spec, today: Identity, spec: Spec) -> Identity:
    """Return a ``stored`` outline with today's value of each argument that names an output.

    An outline may have the hash of such a file, which says nothing: the record decides about it.
    """
    old, new = _dump_settings(stored_spec), _dump_settings(spec)
    settings = _align(spec.player, stored["spec"], today["spec"], old, new)
    # The files among a game's arguments are its data too.
    texts = texts_in([new["env_kwargs"], new["train"]["env_kwargs"]])
    names = {Path(full_path(text)).name for text in texts if is_noted(spec.player, text)}
    outputs = names | {f"train {name}" for name in names}
    data = {name: digest for name, digest in stored["data"].items() if name not in outputs}
    data |= {name: digest for name, digest in today["data"].items() if name in outputs}
    return {**stored, "spec": settings, "data": data}


def _dump_settings(spec: Spec) -> dict[str, Any]:
    values = spec.model_dump(mode="json")
    values["train"].setdefault("env_kwargs", values["env_kwargs"])
    return values


def _align(player: str, stored: Any, today: Any, old: Any, new: Any) -> Any:
    """Align a value of two outlines; ``old`` and ``new`` are the settings behind them."""
    if stored == today:
        return stored
    if isinstance(old, str) and isinstance(new, str) and is_noted(player, new):
        is_moved = os.path.isabs(old) and not os.path.exists(old)
        is_moved &= old.endswith(f"/{os.path.relpath(new)}")
        return today if is_moved or full_path(old) == full_path(new) else stored
    values = (stored, today, old, new)
    if all(isinstance(value, dict) for value in values):
        return {key: _align(player, *(value.get(key) for value in values)) for key in stored}
    if all(isinstance(value, list) and len(value) == len(stored) for value in values):
        return [_align(player, *items) for items in zip(*values, strict=True)]
    return stored
