"""A game in which a lucky guess pays more than a careful look."""

from typing import Any

from pz_envs.seeding import generator
from pz_envs.textenv import Outcome, TextEnv

COMMANDS = ("shake", "open left", "open right")
COST = 0.02
MAX_TURNS = 4


class Boxes(TextEnv):
    """Open the box with the prize, which is the left one three times in four.

    A shake costs 0.02 and tells the side.
    """

    family = "boxes"

    def _start(self, seed: int, options: dict[str, Any]) -> Outcome:
        self.side = "left" if generator(seed).random() < 0.75 else "right"
        self.turns = 0
        self._task_id, self._instruction = str(seed), "Find the prize."
        return Outcome("Two boxes.", score=0.0, admissible_commands=COMMANDS)

    def _advance(self, command: str) -> Outcome:
        self.turns += 1
        if command.startswith("open"):
            won = command == f"open {self.side}"
            text = "Yes." if won else "No."
            return Outcome(text, float(won), reward=float(won), terminated=True, success=won)
        return Outcome(
            f"It rattles {self.side}.",
            score=0.0,
            reward=-COST,
            truncated=self.turns >= MAX_TURNS,
            admissible_commands=COMMANDS,
        )
