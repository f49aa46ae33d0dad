"""BabyAI's levels in ``minigrid``: makes them, and reads their state. Only this file imports it."""

import functools
import os
import pickle
from collections.abc import Callable
from typing import Any

import gymnasium
from gymnasium.envs.registration import find_highest_version

from pz_envs.babyai.scene import STEPS, Cell, Goal, Scene, Thing
from pz_envs.errors import require

LEVELS = (
    *("GoToRedBallGrey", "GoToRedBall", "GoToRedBallNoDists", "GoToObjS6", "GoToLocalS8N7"),
    *("GoToObjMazeS7", "GoToImpUnlock", "GoToSeqS5R2", "GoToRedBlueBall", "GoToDoor"),
    *("GoToObjDoor", "PickupLoc", "PickupDistDebug", "PickupAbove", "ActionObjDoor"),
    *("FindObjS7", "OneRoomS20", "SynthLoc"),
)
"""The levels of PriorZero's experiments, in their order."""

_MOST_TRIES = 1000


@functools.cache
def load_minigrid() -> Any:
    """Import and return ``minigrid``, silenced; raises ConfigError if it is not installed."""
    os.environ.setdefault("PYGAME_HIDE_SUPPORT_PROMPT", "1")
    minigrid = require("minigrid", "pz-envs[babyai]")
    # It prints a line for each layout that it rejects, and has no switch for that.
    levels: Any = require("minigrid.envs.babyai.core.roomgrid_level", "pz-envs[babyai]")
    levels.print = _ignore
    return minigrid


def _ignore(*_: object) -> None:
    return


@functools.cache
def find_level_id(level: str) -> str:
    """Return the Gymnasium id of a level, in the version that the installed minigrid has."""
    load_minigrid()
    return f"BabyAI-{level}-v{find_highest_version(None, f'BabyAI-{level}')}"


def start_level(level: str, seed: int) -> Any:
    """Return a new minigrid environment, reset with ``seed``."""
    return pickle.loads(_make_level(level, seed))  # made by this process


@functools.lru_cache(maxsize=256)
def _make_level(level: str, seed: int) -> bytes:
    """Return a pickled level. Each is a new object, since a used one can give other layouts."""
    game: Any = gymnasium.make(find_level_id(level), disable_env_checker=True).unwrapped
    game.place_obj = _limit_tries(game.place_obj)
    game.reset(seed=seed)
    del game.place_obj
    return pickle.dumps(game)


def _limit_tries(place: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap minigrid's ``place_obj``, so that it gives up a layout with no room for the player.

    In a crowded room, minigrid looks for ever for a start that faces no thing. It takes a
    RecursionError as the sign to draw another layout.
    """
    tries = 0

    def place_or_give_up(item: Any, *arguments: Any, **named: Any) -> Any:
        nonlocal tries
        tries = tries + 1 if item is None else 0  # None is the player
        if tries > _MOST_TRIES:
            tries = 0
            raise RecursionError("no room for the player")
        return place(item, *arguments, **named)

    return place_or_give_up


def read_scene(game: Any) -> Scene:
    """Return the state of a minigrid environment."""
    width = game.grid.width
    things = {
        (index % width, index // width): _read_thing(item)
        for index, item in enumerate(game.grid.grid)
        if item is not None
    }
    carried = None if game.carrying is None else _read_thing(game.carrying)
    return Scene(things, _read_cell(game.agent_pos), int(game.agent_dir), carried)


def _read_thing(item: Any) -> Thing:
    if item.type != "door":
        return Thing(item.type, item.color)
    state = "locked" if item.is_locked else "open" if item.is_open else "closed"
    return Thing("door", item.color, state)


def _read_cell(position: Any) -> Cell:
    return int(position[0]), int(position[1])


def read_progress(game: Any) -> list[bool]:
    """Return which parts of a mission of several parts are done."""
    done, pending = [], [game.instrs]
    while pending:
        if hasattr(part := pending.pop(), "instr_a"):
            done += [part.a_done == "success", part.b_done == "success"]
            pending += [part.instr_a, part.instr_b]
    return done


def read_goal(game: Any) -> Goal:
    """Return what the mission asks for next."""
    part = game.instrs
    while hasattr(part, "instr_a"):
        if type(part).__name__ == "AfterInstr":
            part = part.instr_a if part.b_done == "success" else part.instr_b
        else:
            part = part.instr_b if part.a_done == "success" else part.instr_a
    kind = type(part).__name__
    if kind != "PutNextInstr":
        verb = {"GoToInstr": "face", "PickupInstr": "pickup", "OpenInstr": "open"}[kind]
        cells = _find_cells(game, part.desc)
        if verb == "pickup":  # "a red object" may mean doors too
            cells = frozenset(cell for cell in cells if game.grid.get(*cell).can_pickup())
        return Goal(verb, cells)
    if not any(game.carrying is item for item in part.desc_move.obj_set):
        return Goal("pickup", _find_cells(game, part.desc_move))
    fixed = _find_cells(game, part.desc_fixed)
    beside = {(x + dx, y + dy) for x, y in fixed for dx, dy in STEPS}
    return Goal("drop", frozenset(cell for cell in beside if game.grid.get(*cell) is None))


def _find_cells(game: Any, description: Any) -> frozenset[Cell]:
    """Return where the things lie that a part of a mission means; one that is carried has none."""
    # minigrid counts walls among "a grey object".
    wanted = {id(item) for item in description.obj_set if item.type != "wall"}
    width, cells = game.grid.width, enumerate(game.grid.grid)
    return frozenset((index % width, index // width) for index, item in cells if id(item) in wanted)
