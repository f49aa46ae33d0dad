"""Finds the attributes that an object's ``learn`` changes, and its ``save`` and ``load`` lose.

Values are compared by content. A tuple may come back as a list, a dictionary in another order, and
a number in single precision. Of a network or an optimizer, the ``state_dict`` counts. Objects of
other libraries are not looked into: a client's connections are nothing to save.
"""

import contextlib
import hashlib
import numbers
import random
import sys
import warnings
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping, Set
from typing import Any

import numpy as np

from pz_agents.sdk.agent_state import match_own_modules

_MAX_DEPTH = 8
_MAX_VALUES = 200_000
"""An attribute with more values is compared by its length alone."""


def hash_attributes(agent: Any, names: Iterable[str] | None = None) -> dict[str, int]:
    """Return a hash of each attribute that can be read; by default, of all that are set."""
    hashes = {}
    for name in _list_attributes(agent) if names is None else names:
        with contextlib.suppress(Exception):  # foreign objects
            value = getattr(agent, name)
            try:
                hashes[name] = _Hasher(agent).hash(value)
            except OverflowError:
                hashes[name] = len(value)
    return hashes


def list_lost(before: Mapping[str, int], learned: Mapping[str, int], loaded: Any) -> list[str]:
    """Return the attributes that learning has changed, and that differ in the ``loaded`` agent.

    Those that it names in ``cache_attributes`` may be lost.
    """
    caches = getattr(loaded, "cache_attributes", ())
    caches = [caches] if isinstance(caches, str) else caches
    changed = [name for name in learned if learned[name] != before.get(name) and name not in caches]
    restored = hash_attributes(loaded, changed)
    return [name for name in changed if restored.get(name) != learned[name]]


def describe_lost(names: Collection[str]) -> str:
    """Return the message about attributes that ``list_lost`` has found."""
    return (
        f"`learn` changed {list_names(names)}, which `save` and `load` do not restore. Every step "
        "and episode gets a new object, so that change is lost. Save it. If it is only a cache, "
        f"give the class the attribute cache_attributes = {sorted(names)}"
    )


def describe_dropped(before: Mapping[str, int], state: Any) -> str | None:
    """Return the message if a program has changed ``state``, whose hashes were ``before``."""
    after = hash_attributes(state)
    if not (changed := [name for name in after if after[name] != before.get(name)]):
        return None
    return (
        f"the program changed {list_names(changed)} in its copy of the state, so that change is "
        "lost. Change the state in `learn`, and draw from generator(context.seed, task.group_id)"
    )


def list_names(names: Iterable[str]) -> str:
    """Return the names of attributes for a message."""
    return ", ".join(f"`{name}`" for name in sorted(names))


def _list_attributes(item: Any) -> list[str]:
    names = [*getattr(item, "__dict__", ()), *getattr(item, "__slots__", ())]
    if (torch := sys.modules.get("torch")) and isinstance(item, torch.nn.Module):
        internal = vars(torch.nn.Module())
        names = [name for name in names if name not in internal]
        names += [key.partition(".")[0] for key in item.state_dict()]
    return sorted(set(names) - {"training"})


class _Hasher:
    def __init__(self, agent: Any) -> None:
        self._agent, self._is_own = agent, match_own_modules(agent)
        self._count = 0

    def hash(self, value: Any, depth: int = 0) -> int:
        self._count += 1
        if self._count > _MAX_VALUES:
            raise OverflowError
        if depth > _MAX_DEPTH or value is self._agent:
            return 0
        value = self._simplify(value)
        if isinstance(value, Mapping | Set):
            items = value.items() if isinstance(value, Mapping) else value
            return hash(frozenset(self.hash(item, depth + 1) for item in items))
        if isinstance(value, list | tuple | deque):
            return hash(tuple(self.hash(item, depth + 1) for item in value))
        return hash(value) if isinstance(value, str | bytes) else 0

    def _simplify(self, value: Any) -> Any:
        """Return a value as text, bytes or a container, if its content is known."""
        if (torch := sys.modules.get("torch")) and isinstance(value, torch.Tensor):
            value = value.detach().cpu().float().numpy()
        if isinstance(value, np.ndarray | np.generic):
            if value.ndim and value.dtype.kind in "biuf":
                return hashlib.sha256(value.astype(np.float32).tobytes()).digest()
            value = value.tolist()
        if isinstance(value, numbers.Real):
            return np.float32(value).tobytes()
        if isinstance(value, random.Random):
            return repr(value.getstate())
        if isinstance(value, np.random.Generator):
            return repr(value.bit_generator.state)
        if isinstance(value, np.random.RandomState):
            return value.get_state(legacy=False)
        if torch and isinstance(value, torch.Generator):
            return self._simplify(value.get_state())
        if isinstance(value, Iterator) and type(value).__module__ in ("builtins", "itertools"):
            with contextlib.suppress(TypeError), warnings.catch_warnings(action="ignore"):
                return value.__reduce__()[1:]  # its position
        if hasattr(type(value), "state_dict"):
            return value.state_dict()
        is_container = isinstance(value, Mapping | Set | list | tuple | deque | str)
        if self._is_own(type(value).__module__) and not is_container:
            return {name: getattr(value, name, None) for name in _list_attributes(value)}
        return value
