"""What only making a foreign game shows: its turn limit, its wrappers, and the pz id inside."""

from __future__ import annotations

import contextlib
import functools
import json
import os
import warnings
from collections.abc import Iterator, Mapping
from typing import Any, Literal

import gymnasium
from gymnasium.wrappers import TimeLimit

from pz_envs import catalog
from pz_envs._layers import list_wrappers
from pz_envs._purpose import Request


@contextlib.contextmanager
def open_game(
    env_id: str, kwargs: Mapping[str, Any]
) -> Iterator[tuple[gymnasium.Env[Any, Any], Request]]:
    """Yield a game in its wrappers, as an evaluation makes it, and what the purpose did to it."""
    with warnings.catch_warnings(action="ignore"):  # they come when it is played
        env, request = catalog._make_game(catalog.find(env_id), "eval", None, kwargs)
        with contextlib.closing(env):
            yield env, request


def find_inner_metric(
    env_id: str, kwargs: Mapping[str, Any]
) -> Literal["success", "score_norm", ""]:
    """Return the metric of the pz id in a user's wrappers; empty for any other game."""
    with contextlib.suppress(Exception):  # foreign code: playing the game reports its fault
        if catalog._may_wrap(catalog.find(env_id)):
            with open_game(env_id, kwargs) as (env, request):
                if inner := request.made.get(id(env.unwrapped)):
                    return inner.metric
    return ""


def find_turn_limit(env_id: str, kwargs: Mapping[str, Any] | None = None) -> int:
    """Return the turn limit of a game where the user gives none.

    It is that of its row, or of the pz id in its wrappers. A foreign game's own limit raises it.

    Raises:
        ConfigError: there is no such id.
    """
    row, kwargs = catalog.find(env_id), kwargs or {}
    if row.id.startswith("textarena:"):
        from pz_envs.arena.loading import count_most_turns

        own = count_most_turns(row.kwargs["name"], kwargs.get("settings") or {})
        return max(row.max_turns, own)
    file = row.id.rpartition(":")[0]
    edited = os.stat(file).st_mtime_ns if os.path.isfile(file) else 0
    return _read_limit(row.id, json.dumps(dict(kwargs), sort_keys=True, default=str), edited)


@functools.lru_cache(maxsize=256)
def _read_limit(env_id: str, kwargs: str, edited: int) -> int:
    row = catalog.find(env_id)
    with contextlib.suppress(Exception):  # foreign code: playing the game reports its fault
        if catalog._may_wrap(row):
            with open_game(env_id, json.loads(kwargs)) as (env, request):
                clocks = [layer for layer in list_wrappers(env) if isinstance(layer, TimeLimit)]
                if clocks:
                    return max(row.max_turns, min(clock._max_episode_steps for clock in clocks))
                return request.made.get(id(env.unwrapped), row).max_turns
    return row.max_turns
