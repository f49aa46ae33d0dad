"""Keeps the pickles of a frozen dataclass with slots as they were before it gained fields.

A script's game or agent is stored with its constants, and named by a hash of their pickled state.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Any, TypeVar

_Class = TypeVar("_Class")


def added_from(*names: str) -> Callable[[_Class], _Class]:
    """Let pickles leave out a field of ``names`` and all later ones, while at their defaults."""

    def get_state(self: Any) -> list[Any]:
        fields = dataclasses.fields(self)
        for count in map([field.name for field in fields].index, names):
            if all(getattr(self, field.name) is field.default for field in fields[count:]):
                return [getattr(self, field.name) for field in fields[:count]]
        return [getattr(self, field.name) for field in fields]

    def decorate(cls: Any) -> Any:
        cls.__getstate__, cls.__setstate__ = get_state, _set_state
        return cls

    return decorate


def _set_state(self: Any, state: list[Any]) -> None:
    for place, field in enumerate(dataclasses.fields(self)):
        if place < len(state):
            value = state[place]
        else:
            value = field.default_factory() if callable(field.default_factory) else field.default
        object.__setattr__(self, field.name, value)
