"""The Sokoban environment: one step of the player a turn, until every box is on a target.

The score is the number of boxes on targets, success is the solved level. A step that changes
nothing (into a wall, or a box that cannot be pushed) and a reply that is no step are invalid.
Levels are our own by default, or Boxoban's, or those of a file. There is no way to lose but to
get stuck: ``info["extra"]["deadlock"]`` is True where that is certain (see ``solver``).
"""

import functools
import json
import logging
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, ClassVar, Literal, get_args

from pz_envs._arguments import check_choice, read_pair
from pz_envs.errors import ConfigError
from pz_envs.seeding import generator
from pz_envs.sokoban.generator import Knobs, generate
from pz_envs.sokoban.levels import (
    Difficulty,
    Level,
    Split,
    SplitBy,
    draw_rows,
    load_levels,
    parse_level,
    walkable,
)
from pz_envs.sokoban.solver import LIMIT, Boxes, is_deadlock, live_cells, reachable, solve
from pz_envs.textenv import Outcome, ReplyFormat, TextEnv, task_index

COMMANDS = ("up", "down", "left", "right")
"""The steps, as they are listed and as the expert says them."""

_COMMAND = re.compile(r"(?:(?:move|push|go|step)\s+)?(up|down|left|right|[udlr])[.!]?", re.I)
_log = logging.getLogger(__name__)

_STEP_PENALTY, _FINISHED = -0.1, 10.0
_RULES = (
    "You push boxes in a room: step against a box to push it one cell, if the cell behind it is "
    "free. You cannot pull, and cannot push two boxes at once. Bring every box onto a target. "
    "Answer up, down, left or right."
)
_LEGEND = " # is a wall, @ you, $ a box, . a target, * a box on a target, + you on a target."


class SokobanEnv(TextEnv):
    """A room in, a step out.

    A command is ``up``, ``down``, ``left`` or ``right``, or its first letter, in any case, after
    an optional ``move``, ``push``, ``go`` or ``step``; all of these mean the same step.

    Args:
        source: ``"generated"``, ``"boxoban"`` or a file of levels. ``reset(options={"index": i})``
            picks a level of a file, else the seed does.
        split: ``"train"``, ``"valid"`` or ``"test"``; your own file is not split.
        split_by: ``"room"`` holds out walls and targets, ``"position"`` only first positions.
            It is for generated levels, where None means ``"room"``.
        difficulty: for Boxoban: ``"unfiltered"``, ``"medium"`` (no test split) or ``"hard"``.
        view: ``"symbols"`` draws the room; ``"text"`` describes it.
        reward: ``"boxes"``: +1 for a box onto a target, -1 for one off; ``"gym-sokoban"`` adds -0.1
            a step and +10 for winning.
        size: side of generated rooms: a number or a range.
        boxes: boxes in generated rooms: a number or a range.
        min_pushes: fewest pushes that a generated level needs.
        expert_limit: search work before the expert gives up. The default takes seconds in any
            level, and giving up is logged; see ``solver.solve``.
        admissible_commands: whether info lists the steps that change something.
        reply_format: see ``TextEnv``.
        render_mode: see ``TextEnv``.

    Raises:
        ConfigError: an argument is out of range.
        DataError: the file of ``source`` is missing or broken.
    """

    family: ClassVar[str] = "sokoban"
    can_snapshot: ClassVar[bool] = True
    fully_observed: ClassVar[bool] = True

    def __init__(
        self,
        *,
        source: str = "generated",
        split: Split = "train",
        split_by: SplitBy | None = None,
        difficulty: Difficulty = "unfiltered",
        view: Literal["symbols", "text"] = "symbols",
        reward: Literal["boxes", "gym-sokoban"] = "boxes",
        size: int | Sequence[int] = (6, 8),
        boxes: int | Sequence[int] = (1, 3),
        min_pushes: int = 3,
        expert_limit: int = LIMIT,
        admissible_commands: bool = True,
        reply_format: ReplyFormat = "auto",
        render_mode: str | None = None,
    ) -> None:
        super().__init__(reply_format=reply_format, render_mode=render_mode)
        check_choice("split", split, get_args(Split))
        check_choice("split_by", split_by or "room", get_args(SplitBy))
        if split_by == "room" and source != "generated":
            raise ConfigError(f"split_by='room' is for generated levels, not source={source!r}")
        check_choice("view", view, ("symbols", "text"))
        check_choice("reward", reward, ("boxes", "gym-sokoban"))
        self._split: Split = split
        self._split_by: SplitBy = split_by or "room"
        self._knobs = Knobs(read_pair("size", size), read_pair("boxes", boxes), min_pushes)
        self._levels = None if source == "generated" else load_levels(source, split, difficulty)
        self.task_range = None if self._levels is None else range(len(self._levels))
        self._in_words = view == "text"
        self._shaped = reward == "gym-sokoban"
        self._expert_limit = expert_limit
        self._listed = admissible_commands
        self._level = Level("", 0, 0, frozenset(), frozenset(), frozenset(), 0)
        self._player = 0
        self._boxes: Boxes = frozenset()
        self._pushes = 0
        self._plan: dict[tuple[int, Boxes], str | None] = {}

    def expert_action(self) -> str | None:
        """Return the next step of a solution with the fewest pushes.

        None when the episode is over, no solution is left, or ``expert_limit`` was reached.
        """
        if self._outcome is None or self._outcome.terminated:
            return None
        here = (self._player, self._boxes)
        if here not in self._plan:
            self._plan = self._plan_steps()
        return self._plan[here]

    def state_key(self) -> str:
        """Return where the player and the boxes are."""
        return json.dumps([self._player, sorted(self._boxes)])

    def _plan_steps(self) -> dict[tuple[int, Boxes], str | None]:
        """Return the expert's step in every position on its way."""
        player, boxes = self._player, self._boxes
        search = solve(self._level, player, boxes, limit=self._expert_limit)
        if search.status == "limit":
            _log.warning(
                "%s: the expert found no solution in %d positions; expert_limit=%d allows no more",
                self._task_id,
                search.positions,
                self._expert_limit,
            )
            region = reachable(walkable(self._level), boxes, player)
            return dict.fromkeys(((cell, boxes) for cell in region), None)
        plan: dict[tuple[int, Boxes], str | None] = {(player, boxes): None}
        for name in search.moves:
            plan[player, boxes] = name
            player, boxes = _step(self._level, player, boxes, name) or (player, boxes)
        return plan

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        self._level = self._choose(seed, options)
        self._player, self._boxes, self._pushes = self._level.player, self._level.boxes, 0
        self._plan = {}
        self._task_id = f"sokoban/{self._level.name}"
        self._max_score = float(len(self._level.boxes))
        self._instruction = _RULES + ("" if self._in_words else _LEGEND)
        return self._outcome_of()

    def _advance(self, command: str) -> Outcome:
        match = _COMMAND.fullmatch(command) if len(command) <= 40 else None
        if match is None:
            allowed = ", ".join(COMMANDS)
            return self._invalid(f"{command[:40]!r} is no step; allowed are {allowed}.")
        letter = match[1][0].lower()
        name = next(name for name in COMMANDS if name[0] == letter)
        after = _step(self._level, self._player, self._boxes, name)
        if after is None:
            return self._invalid(f"You cannot go {name}.")
        before = self._boxes
        self._player, self._boxes = after
        self._pushes += before != self._boxes
        gained = len(self._boxes & self._level.targets) - len(before & self._level.targets)
        reward = float(gained)
        if self._shaped:
            reward += _STEP_PENALTY + _FINISHED * (self._boxes == self._level.targets)
        return self._outcome_of(reward)

    def _unreadable(self, last: Outcome, complaint: str) -> Outcome:
        return self._invalid(complaint)

    def _invalid(self, complaint: str) -> Outcome:
        outcome = self._outcome_of(_STEP_PENALTY if self._shaped else 0.0)
        return replace(outcome, observation=f"{complaint}\n{outcome.observation}", valid=False)

    def _outcome_of(self, reward: float = 0.0) -> Outcome:
        level, boxes = self._level, self._boxes
        solved = boxes == level.targets
        commands = None
        if self._listed and not solved:
            commands = tuple(n for n in COMMANDS if _step(level, self._player, boxes, n))
        view = _in_words if self._in_words else _in_symbols
        return Outcome(
            view(level, self._player, boxes) + ("\nSolved." if solved else ""),
            score=float(len(boxes & level.targets)),
            reward=reward,
            terminated=solved,
            success=solved,
            admissible_commands=commands,
            extra={
                "deadlock": is_deadlock(level, live_cells(level), boxes),
                "pushes": self._pushes,
            },
        )

    def _choose(self, seed: int, options: Mapping[str, Any]) -> Level:
        index: int | None = options.get("index")
        if self._levels is None:
            if index is not None:
                raise ConfigError(
                    f"options={{'index': {index!r}}} needs levels to choose from: make the "
                    "environment with source='boxoban' or a path; generated levels go by seed"
                )
            return _generated(seed, self._split, self._knobs, self._split_by)
        return self._levels[task_index(options, len(self._levels))]

    def _save(self) -> bytes:
        level = self._level
        start = [level.name, level.rows]
        return json.dumps([start, self._player, sorted(self._boxes), self._pushes]).encode()

    def _load(self, engine: bytes, header: Mapping[str, Any]) -> None:
        (name, rows), self._player, boxes, self._pushes = json.loads(engine)
        self._level = _read_back(name, "\n".join(rows))
        self._boxes = frozenset(boxes)


@functools.lru_cache(maxsize=1024)
def _generated(seed: int, split: Split, knobs: Knobs, split_by: SplitBy) -> Level:
    """Return the level of a seed; groups of episodes begin with the same one many times."""
    return generate(generator("sokoban", seed), split, knobs, split_by)


@functools.lru_cache(maxsize=64)
def _read_back(name: str, text: str) -> Level:
    return parse_level(text, name)


def _step(level: Level, player: int, boxes: Boxes, name: str) -> tuple[int, Boxes] | None:
    """Return player and boxes after a step, or None when it changes nothing."""
    after = player + {"up": -level.width, "down": level.width, "left": -1, "right": 1}[name]
    if after in level.walls:
        return None
    if after not in boxes:
        return after, boxes
    beyond = 2 * after - player
    if beyond in level.walls or beyond in boxes:
        return None
    return after, boxes - {after} | {beyond}


def _in_symbols(level: Level, player: int, boxes: Boxes) -> str:
    return "\n".join(draw_rows(level, player, boxes))


def _in_words(level: Level, player: int, boxes: Boxes) -> str:
    """Say where everything is; rows and columns are counted from 1 at the top left."""
    row, column = level.position(player)
    walls = "; ".join(
        f"row {number}: {_write_runs([c + 1 for c, symbol in enumerate(line) if symbol == '#'])}"
        for number, line in enumerate(level.rows, start=1)
    )
    return (
        f"The room has {level.height} rows and {level.width} columns, counted from the top left. "
        f"You are at row {row}, column {column}. "
        f"Boxes on targets: {_list_positions(level, boxes & level.targets)}. "
        f"Other boxes: {_list_positions(level, boxes - level.targets)}. "
        f"Free targets: {_list_positions(level, level.targets - boxes)}. "
        f"Columns with walls: {walls}."
    )


def _list_positions(level: Level, cells: Boxes) -> str:
    positions = (level.position(cell) for cell in sorted(cells))
    return ", ".join(f"row {row} column {column}" for row, column in positions) or "none"


def _write_runs(numbers: Sequence[int]) -> str:
    """Write rising numbers as runs, e.g. ``1-3, 6``."""
    runs: list[list[int]] = []
    for number in numbers:
        if runs and runs[-1][1] == number - 1:
            runs[-1][1] = number
        else:
            runs.append([number, number])
    return ", ".join(str(a) if a == b else f"{a}-{b}" for a, b in runs) or "none"
