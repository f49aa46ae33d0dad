"""What only making a foreign game shows: its turn limit, its wrappers, and the pz id inside."""

import contextlib
import functools
import json
import os
import warnings
from collections.abc import Iterator, Mapping
from typing import Any, Literal

import gymnasium

from pz_envs import catalog
from pz_envs._purpose import Request
from pz_envs._turn_limits import count_turns, read_clock, read_default, read_limit
from pz_envs.errors import PzError
from pz_envs.families import EnvRow
from pz_envs.textenv import TextEnv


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

    It is the game's ``default_max_turns``, else that of its row or of the pz id in its wrappers.
    A foreign game's own limit raises it, and so do arguments that make one of pz's games longer.

    Raises:
        ConfigError: there is no such id.
    """
    row, kwargs = catalog.find(env_id), kwargs or {}
    if row.id.startswith("textarena:"):
        from pz_envs.arena.loading import count_most_turns

        own = count_most_turns(row.kwargs["name"], kwargs.get("settings") or {})
        return max(row.max_turns, own)
    return _count_turns(row.id, kwargs) or _find_limits(row, kwargs)[0]


def find_declared_limit(env_id: str, kwargs: Mapping[str, Any]) -> int:
    """Return the turn limit that a game declares, also by a ``TimeLimit``; 0 if it has none."""
    return _find_limits(catalog.find(env_id), kwargs)[1] or _count_turns(env_id, kwargs)


def _count_turns(env_id: str, kwargs: Mapping[str, Any]) -> int:
    """Return the turns that one of pz's games calls for with these arguments; 0: its default."""
    if not (kwargs and env_id.startswith("pz/")):
        return 0
    with contextlib.suppress(PzError):  # making the game reports the cause
        row = catalog.find(env_id)
        return count_turns(row, catalog._factory(row), kwargs)
    return 0


def _needs_game(row: EnvRow) -> bool:
    """Return whether only a game that was made shows its turn limit."""
    return catalog._may_wrap(row) or isinstance(_read_class_limit(row), property)


def _read_class_limit(row: EnvRow) -> Any:
    """Return the ``default_max_turns`` of a user's class; None if it has none."""
    make = catalog._factory(row) if catalog._is_users(row) else None
    return getattr(getattr(make, "func", make), "default_max_turns", None)


def _find_limits(row: EnvRow, kwargs: Mapping[str, Any]) -> tuple[int, int]:
    """Return the results of ``find_turn_limit`` and ``find_declared_limit``."""
    file = row.id.rpartition(":")[0]
    edited = os.stat(file).st_mtime_ns if os.path.isfile(file) else 0
    return _read_limit(row.id, json.dumps(dict(kwargs), sort_keys=True, default=str), edited)


@functools.lru_cache(maxsize=256)
def _read_limit(env_id: str, kwargs: str, edited: int) -> tuple[int, int]:
    row = catalog.find(env_id)
    with contextlib.suppress(Exception):  # foreign code: playing the game reports its fault
        if _needs_game(row):
            with open_game(env_id, json.loads(kwargs)) as (env, request):
                return read_limit(row, env, request), read_clock(env) or read_default(env)
        if turns := _read_class_limit(row):
            return int(turns), int(turns)
    return row.max_turns, 0


class GameMaker:
    """Makes games as ``make_env`` does, and reads their turn limit from them.

    ``find_turn_limit`` may close a game, and with it a connection that the played ones share.

    Attributes:
        needs_game: only a game that was made shows the limit.
        turn_limit: as ``find_turn_limit`` has it; with ``needs_game``, once a game is made.
    """

    def __init__(
        self, env_id: str, purpose: Literal["train", "eval"], kwargs: Mapping[str, Any]
    ) -> None:
        self._purpose, self._kwargs = purpose, dict(kwargs)
        self._commands = self._kwargs.pop("admissible_commands", None)
        row = catalog.find(env_id)
        self.needs_game = False
        with contextlib.suppress(Exception):  # foreign code: making the game reports its fault
            self.needs_game = _needs_game(row)
        self.turn_limit = row.max_turns if self.needs_game else find_turn_limit(env_id, kwargs)

    def __call__(self, env_id: str) -> TextEnv:
        """Make a game."""
        row = catalog.find(env_id)
        env, request = catalog._make_game(row, self._purpose, self._commands, self._kwargs)
        if self.needs_game:
            self.turn_limit = read_limit(row, env, request)
        return catalog._add_attempts(row, env, request, self._kwargs)
