"""What an agent holds in memory: its object, and the variables of its classes and modules."""

from __future__ import annotations

import builtins
import gc
import inspect
import io
import queue
import random
import subprocess
import sys
import threading
from collections import Counter, deque
from collections.abc import Callable
from functools import cache
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

import numpy as np

from pz_agents.sdk.live_modules import is_users
from pz_agents.sdk.loading import _FunctionAgent
from pz_envs.textenv import TextEnv

_MOST_OBJECTS, _MOST_VARIABLES = 1_000_000, 50_000
_MOST_BYTES = 2**20
_OUTLETS = (subprocess.Popen, queue.Queue, queue.SimpleQueue)


class State(NamedTuple):
    """An agent's memory at one moment.

    Attributes:
        digest: a hash of it; None if it is too large to hash.
        generators: its random generators, which are no part of the hash.
        large: the objects that are too large to copy.
        files: the files that it holds.
        outlets: its databases, programs, threads and queues. What it hands to them lasts. So does
            what a destructor of its own would do for a copy.
    """

    digest: int | None
    generators: list[Any]
    large: list[Any]
    files: list[Any]
    outlets: list[Any]


def find_code(agent: Any) -> Any:
    """Return an agent's class or function."""
    code = agent._function if isinstance(agent, _FunctionAgent) else agent
    code = getattr(code, "func", code)  # of a partial
    return code if inspect.isroutine(code) else type(code)


def match_own_modules(agent: Any) -> Callable[[str], bool]:
    """Return a test for the names of the agent's package and of the user's modules."""
    package = (find_code(agent).__module__ or "").partition(".")[0]
    return cache(lambda name: name.split(".")[0] == package or is_users(sys.modules.get(name)))


def inspect_state(agent: Any, model: Any) -> State:
    """Return the state of ``agent``, without its language ``model``.

    Its own objects come first, then the nearest variables of its code: a notebook's may be many.
    """
    is_yours = match_own_modules(agent)
    seen = {id(item): item for item in (model, vars(builtins))}
    outlets = (*_OUTLETS, getattr(sys.modules.get("sqlite3"), "Connection", ()))
    own, of_code = deque([agent]), deque[Any]()
    digest, state, counts = 0, State(None, [], [], [], []), Counter[bool]()
    threads = _map_users_threads()
    while own or of_code:
        is_own = bool(own)
        counts[is_own] += 1
        if counts[is_own] > (_MOST_OBJECTS if is_own else _MOST_VARIABLES):
            return state._replace(large=[agent]) if is_own else state
        item = (own or of_code).popleft()
        kind = type(item)  # `isinstance` would run the code of proxies
        if kind in (str, bytes, int, float, bool) or issubclass(kind, np.number):
            digest = hash((digest, item))
        elif id(item) not in seen and not is_foreign(item, is_yours):
            seen[id(item)] = item
            is_tensor = "torch" in sys.modules and issubclass(kind, sys.modules["torch"].Tensor)
            if issubclass(kind, random.Random | np.random.BitGenerator):
                state.generators.extend([] if kind is random.SystemRandom else [item])
            elif kind in (io.TextIOWrapper, io.BufferedWriter, io.FileIO):
                state.files.append(item)
            elif issubclass(kind, outlets) or (is_own and _acts_by_itself(item, is_yours)):
                state.outlets.append(item)
            elif id(item) in threads:
                state.outlets.append(threads[id(item)])
            elif (is_tensor or issubclass(kind, np.ndarray)) and item.nbytes > _MOST_BYTES:
                state.large.append(item)
            elif is_tensor or issubclass(kind, np.ndarray):
                digest = hash((digest, str(item.tolist())))
            else:
                held = gc.get_referents(item)
                digest = hash((digest, len(held)))
                is_code = issubclass(kind, ModuleType | type | FunctionType)
                (own if is_own and not is_code else of_code).extend(held)
    return state if state.large else state._replace(digest=digest)


def _map_users_threads() -> dict[int, threading.Thread]:
    """Return the other threads that run a user's function, by the id of its global variables."""
    threads = {}
    for thread in set(threading.enumerate()) - {threading.current_thread()}:
        code = find_code(getattr(thread, "_target", None) or thread.run)
        variables = getattr(code, "__globals__", {})
        if is_users(sys.modules.get(variables.get("__name__", ""))):
            threads[id(variables)] = thread
    return threads


def _acts_by_itself(item: Any, is_yours: Callable[[str], bool]) -> bool:
    kind = type(item)
    has_destructor = hasattr(kind, "__del__") and is_yours(kind.__module__)
    return has_destructor or (issubclass(kind, threading.Thread) and item.is_alive())


def is_foreign(item: Any, is_yours: Callable[[str], bool]) -> bool:
    """Return whether ``item`` is an environment, or code that is not the user's."""
    if issubclass(type(item), ModuleType):
        name = str(vars(item).get("__name__"))
    elif issubclass(type(item), type | FunctionType):
        name = str(item.__module__)
    else:
        return issubclass(type(item), TextEnv)
    return not is_yours(name)


def list_global_generators() -> list[Any]:
    """Return the generators of ``random``, of NumPy, and of torch if it is imported."""
    torch = sys.modules.get("torch")
    generators = [random, np.random.get_bit_generator()]  # type: ignore[attr-defined]
    return [*generators, torch.default_generator] if torch else generators


def remember_generator(generator: Any) -> Callable[[], object]:
    """Return a function that puts a random generator back into its present state."""
    if isinstance(generator, np.random.BitGenerator):
        state = generator.state
        return lambda: setattr(generator, "state", state)
    if hasattr(generator, "get_state"):
        state = generator.get_state()
        return lambda: generator.set_state(state)
    state = generator.getstate()
    return lambda: generator.setstate(state)
