"""The BabyAI environment: a mission in words, and high-level commands that minigrid plays out.

The reward and the end of an episode are minigrid's. A command that is not listed is invalid and
costs no low-level step. A snapshot holds the level, its seed and the actions so far.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, ClassVar, Literal

from pz_envs._arguments import check_choice
from pz_envs.babyai.expert import plan_commands
from pz_envs.babyai.levels import (
    LEVELS,
    load_minigrid,
    read_goal,
    read_progress,
    read_scene,
    start_level,
)
from pz_envs.babyai.scene import Actions, Scene, describe, list_commands
from pz_envs.errors import ConfigError
from pz_envs.seeding import generator
from pz_envs.textenv import Outcome, ReplyFormat, TextEnv, task_index

_SPLITS = ("train", "test", "fixed")


class BabyAIEnv(TextEnv):
    """What is in view in, a command out.

    ``info["extra"]`` holds ``level``, ``layout_seed`` and ``actions``, the low-level actions that
    the last command played.

    Args:
        levels: one level or a list of them; None is all 18.
        split: ``"train"`` and ``"test"`` draw from different seeds; ``"fixed"`` is each level with
            seed 0.
        admissible_commands: whether info lists the commands.
        reply_format: see ``TextEnv``.
        render_mode: see ``TextEnv``.

    Raises:
        ConfigError: there is no such level or split, or minigrid is not installed.
    """

    family: ClassVar[str] = "babyai"
    can_snapshot: ClassVar[bool] = True

    def __init__(
        self,
        *,
        levels: str | Sequence[str] | None = None,
        split: Literal["train", "test", "fixed"] = "train",
        admissible_commands: bool = True,
        reply_format: ReplyFormat = "auto",
        render_mode: str | None = None,
    ) -> None:
        super().__init__(reply_format=reply_format, render_mode=render_mode)
        check_choice("split", split, _SPLITS)
        self._levels = _check_levels(levels)
        load_minigrid()
        self._split = split
        self._listed = admissible_commands
        self.task_range = range(len(self._levels)) if split == "fixed" else None
        self._game: Any = None
        self._level, self._layout_seed = "", 0
        self._played: list[int] = []
        self._scene = Scene({}, (0, 0), 0, None)
        self._commands: dict[str, Actions] = {}
        self._plan: list[str] = []

    def expert_action(self) -> str | None:
        """Return the next command of a short solution; None at the end, or if none is found."""
        if self._outcome is None or self._outcome.terminated:
            return None
        self._plan = self._plan or plan_commands(self._scene, read_goal(self._game))
        return next(iter(self._plan), None)

    def state_key(self) -> str:
        """Return where the player and all things are, and which parts of the mission are done."""
        things, *player = self._scene
        placed = [(cell, thing) for cell, thing in things.items() if thing.kind != "wall"]
        return json.dumps([player, placed, self._game and read_progress(self._game)])

    def list_commands(self) -> tuple[str, ...] | None:
        """Return the admissible commands now, also where ``info`` leaves them out."""
        is_over = self._outcome is None or self._outcome.terminated
        return None if is_over else tuple(self._commands)

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        if self._split == "fixed":
            level, layout_seed = self._levels[task_index(options, len(self._levels))], 0
        elif options.get("index") is not None:
            raise ConfigError(
                f"options={{'index': {options['index']!r}}} needs split='fixed'; other layouts go "
                "by seed"
            )
        else:
            random = generator("babyai", seed)
            level = self._levels[random.integers(len(self._levels))]
            # Odd seeds train and even ones test. Neither has the fixed layouts' 0.
            layout_seed = 2 * int(random.integers(2**30)) + (1 if self._split == "train" else 2)
        self._replay(level, layout_seed, [])
        self._task_id = f"babyai/{level}/{layout_seed}"
        self._max_score = 1.0
        self._instruction = f"Your mission: {self._game.mission}."
        return self._make_outcome(f"{self._instruction}\n")

    def _advance(self, command: str) -> Outcome:
        name = " ".join(command[:200].lower().rstrip(".").split()).replace("pick up ", "pickup ")
        actions = self._commands.get(name)
        if actions is None:
            return self._refuse(f"You cannot do {command[:40]!r} here.")
        before, progress = len(self._played), read_progress(self._game)
        for action in actions:
            self._played.append(action)
            _, reward, terminated, truncated, _ = self._game.step(action)
            if terminated or truncated:
                break
        is_planned = self._plan[:1] == [name] and progress == read_progress(self._game)
        self._look(self._plan[1:] if is_planned else [])
        played = self._played[before:]
        if not (terminated or truncated):
            return self._make_outcome("", played)
        ending = "is done" if reward > 0 else "has failed" if terminated else "took too many steps"
        return replace(
            self._make_outcome(f"The mission {ending}.\n", played),
            score=float(reward),
            reward=float(reward),
            terminated=True,
            success=bool(reward > 0),
            admissible_commands=None,
        )

    def _unreadable(self, last: Outcome, complaint: str) -> Outcome:
        return self._refuse(complaint)

    def _refuse(self, complaint: str) -> Outcome:
        return replace(self._make_outcome(f"{complaint}\n"), valid=False)

    def _make_outcome(self, heading: str, actions: Sequence[int] = ()) -> Outcome:
        extra = {"level": self._level, "layout_seed": self._layout_seed, "actions": list(actions)}
        commands = tuple(self._commands) if self._listed else None
        observation = heading + describe(self._scene)
        return Outcome(observation, score=0.0, admissible_commands=commands, extra=extra)

    def _look(self, plan: list[str]) -> None:
        self._scene = read_scene(self._game)
        self._commands, self._plan = list_commands(self._scene), plan

    def _replay(self, level: str, layout_seed: int, actions: list[int]) -> None:
        self._game = start_level(level, layout_seed)
        self._level, self._layout_seed, self._played = level, layout_seed, actions
        for action in actions:
            self._game.step(action)
        self._look([])

    def _save(self) -> bytes:
        return json.dumps([self._level, self._layout_seed, self._played]).encode()

    def _load(self, engine: bytes, header: Mapping[str, Any]) -> None:
        self._replay(*json.loads(engine))


def _check_levels(levels: str | Sequence[str] | None) -> tuple[str, ...]:
    if levels is None:
        return LEVELS
    names = tuple(levels) if isinstance(levels, list | tuple) else (levels,)
    for name in names or (levels,):
        check_choice("levels", name, LEVELS)
    return tuple(dict.fromkeys(map(str, names)))
