"""Finds the cells in which an earlier release played or scored a foreign game wrongly.

Their ids are those of today, since only making a user's game shows whether it is affected. They
stay in the store, without a rank, until they are measured again.
"""

from __future__ import annotations

import contextlib
import inspect
import re
from pathlib import Path

import gymnasium

from pz_agents.sdk.object_names import is_stored_object
from pz_bench._legacy.misanswered import explain_misanswer
from pz_bench.cell import CellSpec
from pz_bench.store import CellResult
from pz_envs import catalog
from pz_envs._actions import name_toy_game
from pz_envs._inspection import open_game
from pz_envs._layers import list_wrappers, overrides
from pz_envs._legacy.text_actions import takes_text
from pz_envs._wrapper_actions import list_command_mappers
from pz_envs.families import EnvRow
from pz_envs.foreign import PARTNERS
from pz_envs.textenv import TextEnv

_GAMES_WITH_GOALS = ("FrozenLakeEnv", "CliffWalkingEnv", "TaxiEnv")


def explain_misplay(spec: CellSpec, cell: CellResult, folder: Path) -> str:
    """Return what the cell's release got wrong in its game or its requests; empty if nothing.

    ``spec`` is the cell as it is named today: its files may have moved.
    """
    release = tuple(map(int, re.findall(r"\d+", cell.release)[:2]))
    if release >= (0, 6):
        return cell.misplayed
    with contextlib.suppress(Exception):  # foreign code, which may not be on this machine
        if cause := explain_misanswer(spec, folder):
            return cause
    with contextlib.suppress(Exception):
        row = catalog.find(spec.env)
        if row.entry_point == PARTNERS["textarena"]:
            return _compare_arena(spec, row, is_free=not cell.play.get("choose"))
        if catalog._is_users(row):
            make = catalog._factory(row)
            if catalog._may_wrap(row) or not issubclass(getattr(make, "func", make), TextEnv):
                return _compare_play(spec, release)
    return ""


def _compare_arena(spec: CellSpec, row: EnvRow, *, is_free: bool) -> str:
    game = row.kwargs["name"]
    if not game.startswith(("TicTacToe", "ConnectFour")):
        if row.family != "textarena" or game.startswith("2048"):
            return "TextArena's rewards and tasks were not corrected"
        if spec.max_turns < row.max_turns:
            return "a game that the turn limit cut got no partial credit"
    if spec.model and is_free:
        return "only the last line of an untagged reply was searched for a move"
    return ""


def _compare_play(spec: CellSpec, release: tuple[int, ...]) -> str:
    with open_game(spec.env, spec.env_kwargs) as (env, request):
        wrappers = list_wrappers(env)
        maps_actions = any(isinstance(layer, gymnasium.ActionWrapper) for layer in wrappers)
        if request.has_set_split:
            return "the wrapped game played the same split in training and evaluation"
        if isinstance(env.unwrapped, TextEnv):
            if wrappers and release < (0, 5):
                return "the game was played without its wrappers"
            differs = spec.model and list_command_mappers(env)
            return "action wrappers got whole replies" if differs else ""
        took_text = takes_text(env) and not (is_stored_object(spec.env) and _lacked_source(env))
        observation, info = env.reset(seed=0)
        # Without a maximum, tables show no success rate. A training may still use wins.
        counts_wins = info.get("max_score") or spec.is_trained
        if counts_wins and any(map(_tells_is_success, [*wrappers, env.unwrapped])):
            return "`is_success` was not read"
        if counts_wins and name_toy_game(env.unwrapped) in _GAMES_WITH_GOALS:
            return "reaching the goal was no win"
        if release < (0, 5):
            return ""
        shows_text = isinstance(observation, str)
        is_declared = isinstance(env.action_space, gymnasium.spaces.Text)
        if not is_declared and takes_text(env) and not took_text:
            return "the game takes text, and was sent numbers"
        if not shows_text and (maps_actions or any(overrides(w, "render") for w in wrappers)):
            return "the rendering or the names of the actions left out a wrapper"
    return ""


def _lacked_source(env: gymnasium.Env[object, object]) -> bool:
    """Return whether only source that is in no file, a notebook's, shows that a game takes text."""
    step = inspect.unwrap(type(env.unwrapped).step)
    is_plain = getattr(env.action_space, "n", 0) == 1 or any(
        hint in (str, "str") for hint in step.__annotations__.values()
    )
    return not (is_plain or Path(step.__code__.co_filename).is_file())


def _tells_is_success(layer: object) -> bool:
    methods = inspect.getmembers(type(layer), inspect.isfunction)
    texts = str([inspect.unwrap(method).__code__.co_consts for _, method in methods])
    return "'is_success'" in texts and "'success'" not in texts
