"""Two dials each take a digit from 1 to 3. A wrong code tells whether each is too high or too low.

A task is the dials' names, which are shown, and the code, which is hidden. Every code comes with
every pair of names, so nothing can be gained by remembering tasks.
"""

import itertools
import json
from collections.abc import Mapping
from typing import Any, Literal

from pz_envs._arguments import check_choice
from pz_envs.textenv import Outcome, TextEnv, task_index

_NAMES = ("iron", "brass", "tin", "gold", "zinc", "lead", "bone", "glass", "jade")
_DIGITS = ("1", "2", "3")


class LockEnv(TextEnv):
    """A dial's name in, a digit out; score 1 if both are right. Any other reply is a wrong digit.

    Args:
        split: ``train``, or ``test``, which has a fifth of the pairs of names.
        **options: see ``TextEnv``.
    """

    family = "lock"
    can_snapshot = True

    def __init__(self, *, split: Literal["train", "test"] = "train", **options: Any) -> None:
        super().__init__(**options)
        check_choice("split", split, ("train", "test"))
        pairs = enumerate(itertools.permutations(_NAMES, 2))
        names = [pair for number, pair in pairs if (number % 5 == 0) == (split == "test")]
        self._tasks = list(itertools.product(names, itertools.product(_DIGITS, repeat=2)))
        self.task_range = range(len(self._tasks))

    def expert_action(self) -> str | None:
        """Return the hidden digit; None when the episode is over."""
        is_over = self._outcome is None or self._outcome.terminated
        return None if is_over else self._code[len(self._played)]

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        self._names, self._code = self._tasks[task_index(options, len(self._tasks))]
        self._played: list[str] = []
        self._task_id = f"lock/{'-'.join(self._names)}-{''.join(self._code)}"
        self._instruction = "Set each dial to 1, 2 or 3 to open the lock."
        return Outcome(f"Dial {self._names[0]}.", 0.0, admissible_commands=_DIGITS)

    def _advance(self, command: str) -> Outcome:
        is_valid = command in _DIGITS
        self._played.append(command if is_valid else "")
        if len(self._played) < len(self._code):
            text = f"Dial {self._names[1]}."
            return Outcome(text, 0.0, valid=is_valid, admissible_commands=_DIGITS)
        if self._played == list(self._code):
            return Outcome("The lock opens.", 1.0, reward=1.0, terminated=True, success=True)
        hints = map(_describe_dial, self._names, self._played, self._code)
        return Outcome(f"Shut: {', '.join(hints)}.", 0.0, terminated=True, valid=is_valid)

    def _save(self) -> bytes:
        return json.dumps([self._names, self._code, self._played]).encode()

    def _load(self, engine: bytes, header: Mapping[str, Any]) -> None:
        self._names, self._code, self._played = json.loads(engine)


def _describe_dial(name: str, digit: str, right: str) -> str:
    if not digit:
        return f"{name} is not set"
    return f"{name} is {'right' if digit == right else 'high' if digit > right else 'low'}"
