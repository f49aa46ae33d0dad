"""Three of eight doors stand in a row, and each takes one key.

Which key a door takes is a hidden table, the same in every task. Nothing is told before the third
answer, so chance wins once in ``keys ** 3`` episodes. A test task has a set of doors that no
training task has, in any order. The game measures how fast a method learns the table; it needs no
reasoning.
"""

import itertools
import json
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Literal

from pz_envs._arguments import check_choice
from pz_envs.errors import ConfigError
from pz_envs.seeding import generator
from pz_envs.textenv import Outcome, ReplyFormat, TextEnv, task_index

DOORS = ("moon", "sun", "star", "leaf", "wave", "fire", "cloud", "stone")
KEYS = ("iron", "brass", "tin", "gold", "zinc", "lead", "bone", "glass", "wood", "jade")

_ROW_LENGTH = 3
_FEEDBACK = {
    "correction": "Stuck at:{door} It takes: {key}",
    "mistake": "Stuck at:{door}",
    "none": "Stuck.",
}


def _list_tasks(split: str) -> list[tuple[str, ...]]:
    """Return the rows of doors of a split; a fifth of the sets of doors is for tests."""
    orders = itertools.permutations(range(len(DOORS)), _ROW_LENGTH)
    chosen = (order for order in orders if (sum(order) % 5 == 0) == (split == "test"))
    return [tuple(DOORS[index] for index in order) for order in chosen]


class VaultEnv(TextEnv):
    """A door's name in, the door and a key out (``moon iron``); score 1 if all three are right.

    Any other reply counts as a wrong key, and ``valid`` is False for it.

    Args:
        split: ``train``, ``test`` or ``practice``, which has the training tasks with a new table in
            each episode.
        keys: how many keys there are to choose from, 2 to 10.
        feedback: what the last observation of a loss names: ``correction`` the first wrong door and
            its key, ``mistake`` only that door, ``none`` neither.
        table: the seed of the hidden table.
        partial_reward: a loss pays a third for each right door. The score stays 0.
        admissible_commands: whether info lists the commands.
        reply_format: see ``TextEnv``.
        render_mode: see ``TextEnv``.

    Raises:
        ConfigError: an argument is out of range.
    """

    family = "vault"
    can_snapshot = True

    def __init__(
        self,
        *,
        split: Literal["train", "test", "practice"] = "train",
        keys: int = 10,
        feedback: Literal["correction", "mistake", "none"] = "correction",
        table: int = 0,
        partial_reward: bool = False,
        admissible_commands: bool = True,
        reply_format: ReplyFormat = "auto",
        render_mode: str | None = None,
    ) -> None:
        super().__init__(reply_format=reply_format, render_mode=render_mode)
        check_choice("split", split, ("train", "test", "practice"))
        if not isinstance(keys, int) or not 2 <= keys <= len(KEYS):
            raise ConfigError(f"keys={keys!r}: allowed are 2 to {len(KEYS)}")
        check_choice("feedback", feedback, _FEEDBACK)
        if not isinstance(table, int) or table < 0:
            raise ConfigError(f"table={table!r}: allowed is a whole number from 0")
        self._tasks = _list_tasks(split)
        self.task_range = range(len(self._tasks))
        self._keys, self._feedback = KEYS[:keys], _FEEDBACK[feedback]
        self._table = None if split == "practice" else self._draw_table(table)
        self._pays_partly, self._listed = partial_reward, admissible_commands
        self._solution: list[str] = []
        self._played: list[str] = []

    def expert_action(self) -> str | None:
        """Return the right command, from the hidden table; None when the episode is over."""
        if self._outcome is None or self._outcome.terminated:
            return None
        return self._solution[len(self._played)]

    def _draw_table(self, seed: int) -> dict[str, str]:
        """Return each door's key. Keys are used equally often, so no key is a better guess."""
        order = generator("vault table", seed).permutation(max(len(DOORS), len(self._keys)))
        keys = (self._keys[index % len(self._keys)] for index in order)
        return dict(zip(DOORS, keys, strict=False))

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        doors = self._tasks[task_index(options, len(self._tasks))]
        table = self._table or self._draw_table(seed)
        self._solution, self._played = [f"{door} {table[door]}" for door in doors], []
        self._task_id = f"vault/{'-'.join(doors)}"
        self._instruction = "Name each door and its key."
        return self._show_door()

    def _advance(self, command: str) -> Outcome:
        command = " ".join(command.lower().split())
        is_valid = command in self._commands()
        self._played.append(command if is_valid else "")
        outcome = self._show_door() if len(self._played) < _ROW_LENGTH else self._judge()
        return outcome if is_valid else replace(outcome, valid=False)

    def _door(self) -> str:
        return self._solution[len(self._played)].split()[0]

    def _commands(self) -> tuple[str, ...]:
        door = self._door()
        return tuple(f"{door} {key}" for key in self._keys)

    def _show_door(self) -> Outcome:
        commands = self._commands() if self._listed else None
        return Outcome(f"Door:{self._door()}", score=0.0, admissible_commands=commands)

    def _judge(self) -> Outcome:
        pairs = zip(self._solution, self._played, strict=True)
        missed = [right for right, played in pairs if played != right]
        if not missed:
            return Outcome("The vault opens.", score=1.0, reward=1.0, terminated=True, success=True)
        door, key = missed[0].split()
        reward = 1 - len(missed) / _ROW_LENGTH if self._pays_partly else 0.0
        text = self._feedback.format(door=door, key=key)
        return Outcome(text, score=0.0, reward=reward, terminated=True)

    def _save(self) -> bytes:
        return json.dumps([self._solution, self._played]).encode()

    def _load(self, engine: bytes, header: Mapping[str, Any]) -> None:
        self._solution, self._played = json.loads(engine)
