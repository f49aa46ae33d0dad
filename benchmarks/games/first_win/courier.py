"""A game of fetching and carrying on a small grid, where every turn has a cost."""

from typing import Any

from pz_envs.seeding import generator
from pz_envs.textenv import Outcome, TextEnv

MOVES = {"go north": (-1, 0), "go south": (1, 0), "go west": (0, -1), "go east": (0, 1)}
SIZE = 5
COST = 0.02
MAX_TURNS = 18


class CourierEnv(TextEnv):
    """Walk to a parcel, take it and carry it to the customer.

    Arriving with the parcel wins at once and earns 1. Every other turn costs 0.02.
    """

    family = "courier"

    def _start(self, seed: int, options: dict[str, Any]) -> Outcome:
        cells = generator(seed).permutation(SIZE * SIZE)[:3]
        self.here, self.parcel, self.customer = (divmod(int(cell), SIZE) for cell in cells)
        self.carrying = False
        self.turns = 0
        self._task_id = f"courier/{'-'.join(map(str, cells))}"
        self._max_score = 1.0
        self._instruction = (
            f"Take the parcel at {self.parcel} to the customer at {self.customer}. "
            "Places are (row, column), and (0, 0) is the north-west corner. "
            f"You have {MAX_TURNS} turns, and fewer is better."
        )
        return self._show(0.0)

    def _advance(self, command: str) -> Outcome:
        self.turns += 1
        if command not in self._commands():
            return self._show(-COST, valid=False)
        if command == "take parcel":
            self.carrying = True
        else:
            self.here = self._after(command)
        if self.carrying and self.here == self.customer:
            return Outcome("Delivered!", score=1.0, reward=1.0, terminated=True, success=True)
        return self._show(-COST)

    def _after(self, move: str) -> tuple[int, int]:
        return self.here[0] + MOVES[move][0], self.here[1] + MOVES[move][1]

    def _commands(self) -> tuple[str, ...]:
        moves = tuple(move for move in MOVES if all(0 <= x < SIZE for x in self._after(move)))
        return (*moves, "take parcel") if self.here == self.parcel and not self.carrying else moves

    def _show(self, reward: float, *, valid: bool = True) -> Outcome:
        text = f"You are at {self.here}, carrying {'the parcel' if self.carrying else 'nothing'}."
        return Outcome(
            text if valid else f"You cannot do that. {text}",
            score=0.0,
            reward=reward,
            valid=valid,
            truncated=self.turns >= MAX_TURNS,
            admissible_commands=self._commands(),
        )
