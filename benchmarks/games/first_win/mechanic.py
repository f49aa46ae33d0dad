"""A game of finding hidden faults, with both costs and a final command."""

from typing import Any

from pz_envs.seeding import generator
from pz_envs.textenv import Outcome, TextEnv

PARTS = ("battery", "belt", "filter", "fuse", "hose", "pump")
COSTS = {"test": 0.02, "replace": 0.1}
MAX_TURNS = 10


class MechanicEnv(TextEnv):
    """Find the two broken parts of an engine, replace them and start it.

    A test costs 0.02. A replacement costs 0.1, and only two are allowed.
    Starting the engine ends the game, and earns 1 if no part is broken.
    """

    family = "mechanic"

    def _start(self, seed: int, options: dict[str, Any]) -> Outcome:
        self.broken = {PARTS[i] for i in generator(seed).permutation(len(PARTS))[:2]}
        self.notes = dict.fromkeys(PARTS, "untested")
        self.spares, self.turns = 2, 0
        self._task_id = f"mechanic/{'-'.join(sorted(self.broken))}"
        self._max_score = 1.0
        self._instruction = (
            "Find and replace the two broken parts, then start the engine. You get one try. "
            f"Tests and replacements cost money. You have {MAX_TURNS} turns."
        )
        return self._show("The engine is dead.")

    def _advance(self, command: str) -> Outcome:
        self.turns += 1
        if command not in self._commands():
            return self._show("You cannot do that.", valid=False)
        if command == "start engine":
            if self.broken:
                return Outcome("The engine coughs and dies.", score=0.0, terminated=True)
            return Outcome("It runs!", score=1.0, reward=1.0, terminated=True, success=True)
        verb, part = command.split()
        if verb == "replace":
            self.spares -= 1
            self.broken.discard(part)
        self.notes[part] = "broken" if part in self.broken else "good"
        return self._show(f"You {verb} the {part}.", -COSTS[verb])

    def _commands(self) -> tuple[str, ...]:
        verbs = ("test", "replace") if self.spares else ("test",)
        return (*(f"{verb} {part}" for verb in verbs for part in PARTS), "start engine")

    def _show(self, event: str, reward: float = 0.0, *, valid: bool = True) -> Outcome:
        notes = ", ".join(f"{part} {note}" for part, note in self.notes.items())
        return Outcome(
            f"{event} Your notes: {notes}. Replacements left: {self.spares}.",
            score=0.0,
            reward=reward,
            valid=valid,
            truncated=self.turns >= MAX_TURNS,
            admissible_commands=self._commands(),
        )
