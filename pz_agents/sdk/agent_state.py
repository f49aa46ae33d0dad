"""What an agent holds in memory: its object, and the variables of its classes and modules."""

import asyncio
import builtins
import contextlib
import gc
import inspect
import io
import logging
import mmap
import queue
import random
import subprocess
import sys
from collections import Counter, deque
from collections.abc import Callable, Iterator
from functools import cache
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

import numpy as np

from pz_agents.sdk.live_modules import is_users
from pz_agents.sdk.loading import _FunctionAgent
from pz_envs.seeding import derive_seed
from pz_envs.textenv import TextEnv

_MOST_OBJECTS, _MOST_VARIABLES = 1_000_000, 50_000
_MOST_BYTES = 2**20
_OUTLETS = (subprocess.Popen, queue.Queue, queue.SimpleQueue, mmap.mmap, np.memmap)
_NO_MEMORY = (
    *(io.TextIOWrapper, io.BufferedWriter, io.FileIO, logging.Logger),
    asyncio.AbstractEventLoop,
)


class State(NamedTuple):
    """An agent's memory at one moment.

    Attributes:
        digest: a hash of it.
        generators: its random generators, which are no part of the hash.
        large: the objects that are too large to hash.
        outlets: its databases, programs, queues and shared memory, which a fork cannot use.
    """

    digest: int
    generators: list[Any]
    large: list[Any]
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
    digest, state, counts = 0, State(0, [], [], []), Counter[bool]()
    while own or of_code:
        is_own = bool(own)
        counts[is_own] += 1
        if counts[is_own] > (_MOST_OBJECTS if is_own else _MOST_VARIABLES):
            return state._replace(digest=digest, large=[agent])
        item = (own or of_code).popleft()
        kind = type(item)  # `isinstance` would run the code of proxies
        if kind in (str, bytes, int, float, bool) or issubclass(kind, np.number):
            digest = hash((digest, item))
        elif id(item) not in seen and not is_foreign(item, is_yours):
            seen[id(item)] = item
            is_tensor = "torch" in sys.modules and issubclass(kind, sys.modules["torch"].Tensor)
            if issubclass(kind, random.Random | np.random.BitGenerator):
                state.generators.extend([] if kind is random.SystemRandom else [item])
            elif issubclass(kind, outlets) or (is_tensor and item.is_shared()):
                state.outlets.append(item)
            elif (is_tensor or issubclass(kind, np.ndarray)) and item.nbytes > _MOST_BYTES:
                state.large.append(item)
            elif is_tensor or issubclass(kind, np.ndarray):
                digest = hash((digest, str(item.tolist())))
            elif not issubclass(kind, _NO_MEMORY):
                held = gc.get_referents(item)
                digest = hash((digest, len(held)))
                is_code = issubclass(kind, ModuleType | type | FunctionType)
                (own if is_own and not is_code else of_code).extend(held)
    return state._replace(digest=digest)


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
    generators = [random, np.random.get_bit_generator()]
    return [*generators, torch.default_generator] if torch else generators


@contextlib.contextmanager
def seed_global_generators(*stream: str | int) -> Iterator[None]:
    """Seed the global generators by the name of a stream, and restore them afterwards."""
    seed = derive_seed(*stream) % 2**32
    with contextlib.ExitStack() as stack:
        for generator in list_global_generators():
            stack.callback(remember_generator(generator))
        random.seed(seed)
        np.random.seed(seed)  # noqa: NPY002
        if torch := sys.modules.get("torch"):
            torch.manual_seed(seed)
        yield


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
