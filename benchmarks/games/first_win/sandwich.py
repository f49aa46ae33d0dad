"""A game of following an order, judged only by its final command."""

from typing import Any

from pz_envs.seeding import generator
from pz_envs.textenv import Outcome, TextEnv

FILLINGS = ("cheese", "egg", "ham", "lettuce", "onion", "tomato")
MAX_TURNS = 10


class SandwichEnv(TextEnv):
    """Put exactly the two or three ordered fillings on a sandwich, then serve it.

    Serving ends the game. The right sandwich earns 1, and nothing has a cost.
    """

    family = "sandwich"

    def _start(self, seed: int, options: dict[str, Any]) -> Outcome:
        rng = generator(seed)
        count = int(rng.integers(2, 4))
        self.order = sorted(FILLINGS[i] for i in rng.permutation(len(FILLINGS))[:count])
        self.fillings: set[str] = set()
        self.turns = 0
        self._task_id = f"sandwich/{'-'.join(self.order)}"
        self._max_score = 1.0
        self._instruction = (
            f"Serve a sandwich with {' and '.join(self.order)}, and nothing else. "
            f"You have {MAX_TURNS} turns."
        )
        return self._show("A customer is waiting.")

    def _advance(self, command: str) -> Outcome:
        self.turns += 1
        if command not in self._commands():
            return self._show("You cannot do that.", valid=False)
        if command == "serve":
            if self.fillings == set(self.order):
                return Outcome("Just right!", score=1.0, reward=1.0, terminated=True, success=True)
            return Outcome("The customer sends it back.", score=0.0, terminated=True)
        verb, filling = command.split()
        self.fillings ^= {filling}
        return self._show(f"You {verb} the {filling}.")

    def _commands(self) -> tuple[str, ...]:
        changes = (f"remove {f}" if f in self.fillings else f"add {f}" for f in FILLINGS)
        return (*changes, "serve")

    def _show(self, event: str, *, valid: bool = True) -> Outcome:
        return Outcome(
            f"{event} On the bread: {', '.join(sorted(self.fillings)) or 'nothing'}.",
            score=0.0,
            valid=valid,
            truncated=self.turns >= MAX_TURNS,
            admissible_commands=self._commands(),
        )
