"""Reads the turn limit that a game states: by its arguments, its class or a ``TimeLimit``."""

import contextlib
from collections.abc import Mapping
from typing import Any

import gymnasium
from gymnasium.wrappers import TimeLimit

from pz_envs._layers import list_wrappers
from pz_envs._purpose import Request
from pz_envs.errors import PzError
from pz_envs.families import EnvRow


def count_turns(row: EnvRow, make: object, kwargs: Mapping[str, Any]) -> int:
    """Return the turns that one of pz's games calls for with these arguments; 0: its default."""
    with contextlib.suppress(PzError, TypeError, ValueError):  # making the game reports the cause
        count = getattr(make, "_count_turns", None)
        if count is not None and (turns := count({**row.kwargs, **kwargs})) > row.max_turns:
            return int(turns)
    return 0


def read_clock(env: gymnasium.Env[Any, Any]) -> int:
    """Return the limit of a game's ``TimeLimit``; 0 without one."""
    clocks = [layer for layer in list_wrappers(env) if isinstance(layer, TimeLimit)]
    return min((clock._max_episode_steps for clock in clocks), default=0)


def read_default(env: gymnasium.Env[Any, Any]) -> int:
    """Return a game's ``default_max_turns``; 0 without one."""
    return int(getattr(env.unwrapped, "default_max_turns", None) or 0)


def read_limit(row: EnvRow, env: gymnasium.Env[Any, Any], request: Request) -> int:
    """Return the turn limit of a game that ``request`` has made."""
    if turns := read_clock(env):
        return max(row.max_turns, turns)
    return read_default(env) or request.made.get(id(env.unwrapped), row).max_turns
