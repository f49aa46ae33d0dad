"""Gymnasium's FrozenLake with a new map for each seed; the splits share no map."""

import json
from collections import deque
from collections.abc import Mapping
from typing import Any, ClassVar, Literal

from gymnasium.envs.toy_text import frozen_lake

from pz_envs._actions import TOY_TEXT_ACTIONS
from pz_envs._arguments import check_choice
from pz_envs._rendering import PLAYER, without_colour
from pz_envs.errors import ConfigError
from pz_envs.seeding import derive_seed, generator
from pz_envs.textenv import Outcome, ReplyFormat, TextEnv

_COMMANDS = TOY_TEXT_ACTIONS["FrozenLakeEnv"]
_SPLITS = ("test", "dev", "train", "train", "train")
"""A map's hash picks one of these."""
_INSTRUCTION = (
    f"You are {PLAYER} on a frozen lake. Reach the goal G. S and F are safe, and a hole H ends the "
    "game. Move left, down, right or up."
)


class FrozenLakeEnv(TextEnv):
    """Cross a frozen lake without falling into a hole.

    Args:
        size: the side of the map, from 3 to 16.
        slippery: a move goes sideways two times in three, as in Gymnasium's default.
        split: ``"train"``, ``"dev"`` or ``"test"``; they share no map.
        use_dev: play the dev split in place of the test split, for tuning; training is unchanged.
        reply_format: see ``TextEnv``.
        render_mode: see ``TextEnv``.

    Raises:
        ConfigError: an argument is out of range.
    """

    family: ClassVar[str] = "toytext"
    can_snapshot: ClassVar[bool] = True
    fully_observed: ClassVar[bool] = True
    _reset_options = ("expert",)

    @staticmethod
    def _count_turns(kwargs: Mapping[str, Any]) -> int:
        """Return the turn limit that these arguments call for."""
        return 30 * int(kwargs.get("size", 4)) // 4

    def __init__(
        self,
        size: int = 4,
        *,
        slippery: bool = False,
        split: Literal["train", "dev", "test"] = "train",
        use_dev: bool = False,
        reply_format: ReplyFormat = "auto",
        render_mode: str | None = None,
    ) -> None:
        super().__init__(reply_format=reply_format, render_mode=render_mode)
        if not isinstance(size, int) or not 3 <= size <= 16:
            raise ConfigError(f"size={size!r}: allowed are 3 to 16")
        check_choice("split", split, ("train", "dev", "test"))
        self._size, self._slippery = size, slippery
        self._split = "dev" if use_dev and split == "test" else split
        if slippery:
            vars(self)["fully_observed"] = False  # chance decides too
        self._map: list[str] = []
        self._lake: Any = None

    def expert_action(self) -> str | None:
        """Return the first move of a shortest way; it does not allow for slipping."""
        if self._outcome is None or self._outcome.terminated:
            return None
        first: dict[int, str | None] = {int(self._lake.s): None}
        queue = deque(first)
        while queue:
            cell = queue.popleft()
            for action, command in enumerate(_COMMANDS):
                results = self._lake.P[cell][action]
                _, reached, reward, _ = results[len(results) // 2]  # between the two slips
                if reward > 0:
                    return first[cell] or command
                if reached not in first:
                    first[reached] = first[cell] or command
                    queue.append(reached)
        return None

    def state_key(self) -> str:
        """Return the player's cell."""
        return "" if self._lake is None else str(self._lake.s)

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        while True:
            rows = frozen_lake.generate_random_map(self._size, seed=seed)
            if _SPLITS[derive_seed("lake", *rows) % len(_SPLITS)] == self._split:
                break
            seed = derive_seed("next lake", seed)
        self._lay_out(rows)
        self._task_id = f"frozenlake/{'-'.join(rows)}"
        self._instruction = _INSTRUCTION + " The ice is slippery." * self._slippery
        return self._show()

    def _lay_out(self, rows: list[str]) -> None:
        if rows != self._map:
            self._lake = frozen_lake.FrozenLakeEnv("ansi", rows, is_slippery=self._slippery)
            self._map = rows
        self._lake.reset(seed=0)

    def _advance(self, command: str) -> Outcome:
        if command.lower() not in _COMMANDS:
            return self._show(valid=False)
        if self._slippery:
            self._lake.np_random = generator("slip", self._seed, self._steps)
        _, reward, is_over, _, _ = self._lake.step(_COMMANDS.index(command.lower()))
        return self._show(float(reward), bool(is_over))

    def _show(self, reward: float = 0.0, is_over: bool = False, valid: bool = True) -> Outcome:
        board, _ = without_colour(self._lake.render())
        return Outcome(board, reward, reward, is_over, reward > 0, valid, _COMMANDS)

    def _save(self) -> bytes:
        return json.dumps([self._map, int(self._lake.s), self._lake.lastaction]).encode()

    def _load(self, engine: bytes, header: Mapping[str, Any]) -> None:
        rows, cell, last_action = json.loads(engine)
        self._lay_out(rows)
        self._lake.s, self._lake.lastaction = cell, last_action
