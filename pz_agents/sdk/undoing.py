"""Undoes what repeated calls have changed in an agent's variables.

A copy of an agent shares the variables of its modules, classes and closures, and the user's code
may still report or save these. Of other libraries' objects, only NumPy arrays are restored.
"""

from __future__ import annotations

import builtins
import contextlib
import functools
import operator
import sys
from collections import OrderedDict, deque
from collections.abc import Iterable, Iterator
from types import CellType, FunctionType, MemberDescriptorType, MethodType, ModuleType
from typing import Any

import numpy as np

from pz_agents.sdk.agent_state import is_foreign, match_own_modules
from pz_agents.sdk.loading import _FunctionAgent

_SCALARS = frozenset({str, bytes, int, float, bool})
_CONTAINERS = (OrderedDict, dict, list, set, deque)
_NAMESPACES = (ModuleType, type, CellType)
_MOST_BYTES = 2**28
"""A larger array is not copied."""

_LINKS = {
    FunctionType: ("__globals__", "__closure__", "__defaults__", "__kwdefaults__", "__dict__"),
    MethodType: ("__self__", "__func__"),
    functools.partial: ("func", "args", "keywords"),
    _FunctionAgent: ("_function",),
}
"""The attributes that lead from these objects to variables."""


@contextlib.contextmanager
def undo_changes(agent: Any) -> Iterator[None]:
    """Restore, in place, the variables that ``agent`` and its code have now."""
    is_yours = match_own_modules(agent)
    seen = {id(item): item for item in (sys.modules, vars(builtins))}
    waiting = [agent]
    with contextlib.ExitStack() as undo:
        while waiting:
            item = waiting.pop()
            if type(item) in _SCALARS or id(item) in seen or is_foreign(item, is_yours):
                continue
            seen[id(item)] = item
            waiting += _remember_contents(item, undo)
            if type(item) in _LINKS:
                waiting += [getattr(item, name) for name in _LINKS[type(item)]]
            elif issubclass(type(item), _NAMESPACES) or is_yours(type(item).__module__):
                attributes = _read_attributes(item)
                undo.callback(_restore_attributes, item, attributes)
                waiting += [*attributes.values(), *type(item).__mro__]
        yield


def _remember_contents(item: Any, undo: contextlib.ExitStack) -> Iterable[Any]:
    """Let ``undo`` restore a container or an array; return what it holds."""
    kind = type(item)  # `isinstance` would run the code of proxies
    if kind is np.ndarray and item.flags.writeable and item.nbytes <= _MOST_BYTES:
        undo.callback(np.copyto, item, item.copy())
    if base := next((base for base in _CONTAINERS if issubclass(kind, base)), None):
        contents = _list_contents(item, base)
        undo.callback(_restore_contents, item, base, contents)
        return contents
    return tuple.__iter__(item) if issubclass(kind, tuple) else ()


def _list_contents(item: Any, base: Any) -> list[Any]:
    """Return the elements, or the keys and values in turn, without running a subclass's code."""
    if issubclass(base, dict):
        return [part for pair in list(base.items(item)) for part in pair]
    return list(base.__iter__(item))


def _restore_contents(item: Any, base: Any, contents: list[Any]) -> None:
    now = _list_contents(item, base)
    if len(now) == len(contents) and all(map(operator.is_, now, contents)):
        return
    if issubclass(base, dict):  # it is never emptied: another thread may read a module's variables
        for key in set(now[::2]).difference(contents[::2]):
            base.__delitem__(item, key)
        for key, value in zip(contents[::2], contents[1::2], strict=True):
            base.__setitem__(item, key, value)
    else:
        base.clear(item)
        (base.update if base is set else base.extend)(item, contents)


def _read_attributes(item: Any) -> dict[str, Any]:
    """Return the variables of a class, a module, a closure's cell or an object."""
    if issubclass(type(item), type):
        return dict(vars(item))
    slots = [
        name
        for base in type(item).__mro__
        for name, member in vars(base).items()
        if type(member) is MemberDescriptorType
    ]
    attributes = {}
    for name in ["cell_contents"] if type(item) is CellType else ["__dict__", *slots]:
        with contextlib.suppress(AttributeError, ValueError):  # it has no value yet
            attributes[name] = object.__getattribute__(item, name)
    return attributes


def _restore_attributes(item: Any, attributes: dict[str, Any]) -> None:
    base: Any = type if issubclass(type(item), type) else object
    now = _read_attributes(item)
    for name in now.keys() - attributes.keys():
        base.__delattr__(item, name)
    for name, value in attributes.items():
        if name not in now or now[name] is not value:
            base.__setattr__(item, name, value)
