"""Finds a run's code, data and starting models again after its project's folder has moved.

A run stores absolute paths. One that leads nowhere is looked for in the folders above the run, and
is recognised by the hash that the run's checkpoint has of it. A file of code is also taken if it
was edited since; resuming warns of that.
"""

import contextlib
import os
import re
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

from pz_agents.sdk.stored_objects import is_of_other_python
from pz_agents.training import checkpoint
from pz_agents.training._run_files import read_json
from pz_agents.training.inputs import INPUTS, hash_input
from pz_envs.errors import PzError

_NAME = re.compile(r"((?:vllm:|supervised:)*)(.*\.py(?=:[\w.]+$)|[^?]+)(.*)", re.DOTALL)
_LEVELS = 4
"""How many folders above a run may be its project's."""


def find_moved(saved: Mapping[str, Any], run: Path) -> dict[str, Any]:
    """Return a run's stored settings, with each path that is gone at its new place."""

    def find(setting: str, text: str, _: Any) -> str:
        parts = _NAME.fullmatch(text)
        if parts is None or not os.path.isabs(parts[2]) or os.path.exists(parts[2]):
            return text
        names = [f"{parts[1]}{path}{parts[3]}" for path in _candidates(Path(parts[2]), run)]
        digest = _stored_hashes(run).get(setting)
        same = (name for name in names if digest and hash_input(setting, name) == digest)
        return next(same, names[0] if names and parts[2].endswith(".py") else text)

    return dict(_map_texts(saved, None, find))


def align_paths(saved: Mapping[str, Any], now: Mapping[str, Any], run: Path) -> dict[str, Any]:
    """Return a run's stored settings, with the path in ``now`` where that has the same input."""

    def align(setting: str, old: str, new: Any) -> str:
        before, now = _NAME.fullmatch(old), _NAME.fullmatch(new if isinstance(new, str) else "")
        if old == new or not (before and now and os.path.exists(now[2])):
            return old
        if before.group(1, 3) != now.group(1, 3):
            return old
        if is_of_other_python(Path(before[2])):  # only its script can make that object again
            return now[0]
        is_same_place = os.path.exists(before[2]) and os.path.samefile(before[2], now[2])
        digest = _stored_hashes(run).get(setting)
        return now[0] if is_same_place or (digest and hash_input(setting, new) == digest) else old

    return dict(_map_texts(saved, now, align))


def _candidates(path: Path, run: Path) -> Iterator[Path]:
    """Yield what lies above ``run`` and ends as ``path`` does, the longest such ending first."""
    run = run.resolve()
    for start in range(1, len(path.parts)):
        for folder in run.parents[:_LEVELS]:
            found = folder.joinpath(*path.parts[start:])
            if os.path.exists(found) and not found.is_relative_to(run):
                yield found


def _stored_hashes(run: Path) -> Mapping[str, str]:
    for folder in checkpoint.candidates(run, "auto"):
        with contextlib.suppress(PzError, OSError):  # resuming reports a damaged checkpoint
            return dict(read_json(folder / INPUTS)["hashes"])
    return {}


def _map_texts(
    value: Any, other: Any, change: Callable[[str, str, Any], str], name: str = ""
) -> Any:
    """Apply ``change`` to each text, with its dotted name and what ``other`` has in its place."""
    if isinstance(value, str):
        return change(name[1:], value, other)
    if isinstance(value, Mapping):
        others = other if isinstance(other, Mapping) else {}
        return {k: _map_texts(v, others.get(k), change, f"{name}.{k}") for k, v in value.items()}
    if isinstance(value, list):
        others = dict(enumerate(other)) if isinstance(other, list) else {}
        return list(_map_texts(dict(enumerate(value)), others, change, name).values())
    return value
