"""Lets a frozen dataclass with slots load pickles that were written before it gained a field.

Users' stored objects and agents' memories hold pz's public records. Such a pickle lists the values
in the order of the fields, so a new field goes last and has a default.
"""

from __future__ import annotations

import dataclasses
from typing import Any, TypeVar

_Class = TypeVar("_Class", bound=type)


def unpickle_with_defaults(cls: _Class) -> _Class:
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
