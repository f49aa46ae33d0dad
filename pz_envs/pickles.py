"""Lets a frozen dataclass with slots load pickles that were written before it gained a field.

Users' stored objects and agents' memories hold pz's public records. Such a pickle lists the values
in the order of the fields, so a new field goes last and has a default. Results, which have a store,
change freely, and their pickles of another release are refused.
"""

import dataclasses
from typing import Any

from pz_envs.errors import DataError


def unpickle_with_defaults[Class: type](cls: Class) -> Class:
    """Give each field that a pickle of ``cls`` lacks its default."""
    cls.__setstate__ = _set_state  # type: ignore[attr-defined]
    return cls


def _set_state(self: Any, state: list[Any]) -> None:
    for index, field in enumerate(dataclasses.fields(self)):
        if index < len(state):
            value = state[index]
        else:
            value = field.default_factory() if callable(field.default_factory) else field.default
        object.__setattr__(self, field.name, value)


def pickle_by_names[Class: type](cls: Class) -> Class:
    """Pickle the fields of ``cls`` with their names, and refuse a pickle that has other ones."""
    cls.__getstate__ = _get_named_state  # type: ignore[method-assign, assignment]
    cls.__setstate__ = _set_named_state  # type: ignore[attr-defined]
    return cls


def _get_named_state(self: Any) -> dict[str, Any]:
    return {field.name: getattr(self, field.name) for field in dataclasses.fields(self)}


def _set_named_state(self: Any, state: Any) -> None:
    if not isinstance(state, dict) or tuple(state) != self.__slots__:
        raise DataError("Another release of pz pickled these results. Load them from their store")
    _set_state(self, list(state.values()))
