"""Clinic: find out what ails a patient and what they are allergic to, then give one herb.

Both facts are hidden, and each is shown once, so the player needs a memory. There are 360 tasks,
and 72 are held out. A blind guess wins 33 %, a look at the patient alone 67 %, and both looks all.
"""

from itertools import combinations, product
from typing import Any, ClassVar

from pz_envs.seeding import generator
from pz_envs.textenv import Outcome, TextEnv

HERBS = ("willow", "mint", "honey", "thyme", "aloe", "sage")
CURES = {
    "fever": ("willow", "mint", "sage"),
    "cough": ("honey", "thyme", "sage"),
    "rash": ("aloe", "honey", "willow"),
    "cramp": ("mint", "thyme", "aloe"),
}
PATIENTS = ("baker", "sailor", "miner", "weaver", "shepherd", "smith")
CASES = list(product(PATIENTS, CURES, combinations(HERBS, 2)))
TASKS = [CASES[n] for n in sorted(range(len(CASES)), key=lambda n: n * 7919 % 367)]
COMMANDS = ("examine patient", "read chart", "wash hands", *(f"give {herb}" for herb in HERBS))
RULES = "Cure the patient with one herb to which they are not allergic. " + " ".join(
    f"For {ailment}: {', '.join(herbs)}." for ailment, herbs in CURES.items()
)
COST = 0.02
MAX_TURNS = 6


class Clinic(TextEnv):
    """Giving a herb ends the game, and earns 1 if it cures. Every other turn costs 0.02."""

    train_kwargs: ClassVar = {"split": "train"}
    eval_kwargs: ClassVar = {"split": "test"}

    def __init__(self, split: str = "train", **kwargs: Any) -> None:
        super().__init__(**kwargs)
        self.tasks = [task for n, task in enumerate(TASKS) if (n % 5 == 0) == (split == "test")]

    def _start(self, seed: int, options: dict[str, Any]) -> Outcome:
        index = generator(seed).integers(len(self.tasks))
        patient, self.ailment, self.allergies = self.tasks[index]
        self._task_id = "/".join((patient, self.ailment, *self.allergies))
        self._instruction, self.turns = RULES, 0
        return Outcome(f"A {patient} comes in.", score=0.0, admissible_commands=COMMANDS)

    def _advance(self, command: str) -> Outcome:
        self.turns += 1
        if command in COMMANDS and command.startswith("give "):
            return self._give(command.removeprefix("give "))
        text = {
            "examine patient": f"The patient has a {self.ailment}.",
            "read chart": f"Allergic to {self.allergies[0]} and {self.allergies[1]}.",
            "wash hands": "Your hands are clean.",
        }.get(command)
        return Outcome(
            text or "You cannot do that.",
            score=0.0,
            reward=-COST,
            valid=text is not None,
            truncated=self.turns >= MAX_TURNS,
            admissible_commands=COMMANDS,
        )

    def _give(self, herb: str) -> Outcome:
        if herb in self.allergies:
            return Outcome("An allergic shock!", score=0.0, terminated=True)
        if herb not in CURES[self.ailment]:
            return Outcome("It does not help.", score=0.0, terminated=True)
        return Outcome("The patient recovers.", 1.0, reward=1.0, terminated=True, success=True)
