"""Finds the environment that an ``info`` came from, for agents that are called with no more.

An ``info`` is known by its ``extra``, which is new in every turn and survives a wrapper's shallow
copy. Nothing is stored in the ``info`` or in the environment, since users pickle and hash both.
"""

import weakref
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any


@dataclass(slots=True)
class Source:
    """What is known of a live environment.

    Attributes:
        env_id: the id that ``make_env`` was given.
        extra: the ``extra`` of its newest info.
        resets: how often it was reset or restored.
        reply: the text of its last step.
    """

    env: weakref.ref[Any]
    env_id: str = ""
    extra: dict[str, Any] | None = None
    resets: int = 0
    reply: str = ""


_sources: dict[int, Source] = {}


def source_of(env: object) -> Source:
    """Return the record of an environment; it goes when the environment does."""
    key = id(env)
    if key not in _sources:
        _sources[key] = Source(weakref.ref(env, partial(_sources.pop, key)))
    return _sources[key]


def forget_info(env: object) -> None:
    """Drop an environment's newest ``extra``, which keeps it alive if it refers to it."""
    if source := _sources.get(id(env)):
        source.extra = None


def find_source(info: Mapping[str, Any]) -> Source | None:
    """Return the record of the environment whose newest ``info`` this is, if it is in reach."""
    if (extra := info.get("extra")) is None:
        return None
    return next((source for source in _sources.copy().values() if source.extra is extra), None)
