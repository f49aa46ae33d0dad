"""The three methods of an object that learns: ``learn``, ``save`` and ``load``.

A learning agent has them, and so has an algorithm's state. They are a user's code, so their errors
name the user's file and line.
"""

import contextlib
import copy
import inspect
import numbers
import shutil
import tempfile
from collections import deque
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from pz_agents._event_loop import wait_for
from pz_agents._user_code import describe_error
from pz_agents.errors import AgentError
from pz_envs._arguments import read_signature
from pz_envs.errors import InfraError

_METHODS = {"learn": "trajectories", "save": "folder", "load": "folder"}
_RESERVED = "manifest.json"
"""Checkpoints write a file of this name, and keep no other."""


def list_missing_methods(learner: Any) -> list[str]:
    """Return those of the three methods that an object lacks, as in ``save(self, folder)``."""
    missing = []
    for name, argument in _METHODS.items():
        method = getattr(learner, name, None)
        if not callable(method) or isinstance(getattr(method, "__self__", None), type):
            missing.append(f"{name}(self, {argument})")
    return missing


def explain_other_purpose(agent: Any, owner: str) -> str | None:
    """Return why an agent's three methods only share their names with a learner's; else None.

    It calls ``save`` and ``load``. If they name their argument ``folder``, they are meant for pz,
    and a failure is left to be an error.
    """
    signatures = {name: read_signature(getattr(agent, name)) for name in _METHODS}
    for name, signature in signatures.items():
        try:
            signature.bind(None)
        except TypeError:
            return f"{name}() of {owner} does not take one argument"
    if "folder" in signatures["save"].parameters:
        return None
    with tempfile.TemporaryDirectory(prefix="pz-state-") as parent:
        (folder := Path(parent, "memory")).mkdir()
        try:
            call_method(agent, "save", folder, owner)
            with load_copy(agent, folder, owner):
                return None
        except AgentError as error:
            cause = type(error.__cause__).__name__
            return f"save() or load() of {owner} fails with a folder ({cause})"


def call_method(learner: Any, name: str, argument: Any, owner: str) -> Any:
    """Return the result of the method ``name``, which may be ``async``.

    Raises:
        AgentError: it failed. The message names ``owner``.
    """
    try:
        result = getattr(learner, name)(argument)
        return wait_for(result) if inspect.iscoroutine(result) else result
    except InfraError:
        raise
    except Exception as error:  # foreign code: whatever it raises, the step is lost
        problem = f"{name}() of {owner} raised {describe_error(error)}"
        raise AgentError(f"{problem}. Fix it, then repeat the command") from error


@contextlib.contextmanager
def load_copy(learner: Any, state: Path, owner: str) -> Iterator[None]:
    """Let ``learner`` load a copy of the folder ``state``, which lasts as long as the context."""
    with tempfile.TemporaryDirectory(prefix="pz-state-") as folder:
        shutil.copytree(state, folder, dirs_exist_ok=True)
        call_method(learner, "load", Path(folder), owner)
        yield


def save_learner(learner: Any, folder: Path, owner: str) -> None:
    """Let ``save`` write into the empty ``folder``.

    Raises:
        AgentError: it failed, or it wrote a file that a checkpoint would lose.
    """
    call_method(learner, "save", folder, owner)
    if any(folder.rglob(_RESERVED)):
        raise AgentError(f"save() wrote {_RESERVED}, a name that checkpoints reserve")


def read_stats(result: Any, prefix: str) -> dict[str, float]:
    """Return the numbers among the stats that ``learn`` returned, named ``prefix/NAME``."""
    stats = {}
    for name, value in result.items() if isinstance(result, Mapping) else ():
        if getattr(value, "shape", None) in ((), (1,)):  # a tensor or an array
            value = value.item()
        if isinstance(value, numbers.Real):
            stats[f"{prefix}/{name}"] = float(value)
    return stats


def copy_class_containers(learner: Any) -> None:
    """Give an object its own copy of what its class declares as ``notes = {}``."""
    attributes = getattr(learner, "__dict__", {})
    for kind in type(learner).__mro__:
        for name in vars(kind).keys() - attributes.keys():
            value = inspect.getattr_static(learner, name)
            if isinstance(value, dict | list | set | deque) and not name.startswith("__"):
                attributes[name] = copy.copy(value)
