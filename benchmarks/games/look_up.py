"""Four games whose player must look facts up before it gives a command of several parts.

A win earns 1 and a wrong final command 0. Every other turn costs 0.02. Every seventh task is held
out, and careful play wins them all. The games were written before RL's recipe for new games was
tuned, and took no part in that.
"""

from itertools import product
from typing import Any, ClassVar

from pz_envs.textenv import Outcome, TextEnv

COST = 0.02


class LookUp(TextEnv):
    """Holds tasks out, counts turns and charges their cost; a subclass has the rules."""

    train_kwargs: ClassVar = {"split": "train"}
    eval_kwargs: ClassVar = {"split": "test"}
    tasks: ClassVar[list[tuple[Any, ...]]]
    turn_limit: ClassVar[int]

    def __init__(self, split: str = "train", **kwargs: Any) -> None:
        super().__init__(**kwargs)
        self.task_range = [n for n in range(len(self.tasks)) if (n % 7 == 0) == (split == "test")]

    def _begin(self, *task: Any) -> str:
        """Set the task and the instruction, and return the first observation."""
        raise NotImplementedError

    def _play(self, command: str) -> str | bool:
        """Return the next observation, or at the end whether the game is won."""
        raise NotImplementedError

    def _commands(self) -> tuple[str, ...]:
        raise NotImplementedError

    def _start(self, seed: int, options: dict[str, Any]) -> Outcome:
        self.turns, self._max_score = 0, 1.0
        self._task_id = f"{type(self).__name__}/{options['index']}"
        text = self._begin(*self.tasks[options["index"]])
        return Outcome(text, score=0.0, admissible_commands=self._commands())

    def _advance(self, command: str) -> Outcome:
        self.turns += 1
        valid = command in self._commands()
        result = self._play(command) if valid else "You cannot do that."
        if isinstance(result, bool):
            text, score = "Well done." if result else "That was wrong.", float(result)
            return Outcome(text, score, reward=score, terminated=True, success=result)
        return Outcome(
            result,
            score=0.0,
            reward=-COST,
            valid=valid,
            truncated=self.turns >= self.turn_limit,
            admissible_commands=self._commands(),
        )


NAMES = ("Ada", "Ben", "Cleo", "Dan", "Eva", "Finn", "Gus", "Hana", "Ivo", "Jade")
COLOURS = ("red", "blue", "green", "white")
FORMS = ("pills", "drops", "syrup")


class Pharmacy(LookUp):
    """The prescription has the medicine's colour, and only the customer knows its form."""

    tasks: ClassVar = list(product(NAMES, COLOURS, FORMS))
    turn_limit = 6

    def _begin(self, name: str, colour: str, form: str) -> str:
        self.name, self.colour, self.form = name, colour, form
        self._instruction = f"Give {name} the right medicine."
        return f"{name} hands you a prescription."

    def _commands(self) -> tuple[str, ...]:
        gifts = (f"give {colour} {form}" for colour, form in product(COLOURS, FORMS))
        return ("read prescription", "ask customer", *gifts)

    def _play(self, command: str) -> str | bool:
        if command == "read prescription":
            return f"It names the {self.colour} medicine."
        if command == "ask customer":
            return f"{self.name} can only take {self.form}."
        return command == f"give {self.colour} {self.form}"


SUBJECTS = ("birds", "ships", "stars", "kings", "trees", "maps", "wars", "bees", "coins", "caves")
WINGS = ("north", "east", "west")
SHELVES = ("top", "middle", "bottom")


class Library(LookUp):
    """The clerk knows the book's wing, and the sign in that wing its shelf."""

    tasks: ClassVar = list(product(SUBJECTS, WINGS, SHELVES))
    turn_limit = 8

    def _begin(self, subject: str, wing: str, shelf: str) -> str:
        self.subject, self.wing, self.shelf, self.here = subject, wing, shelf, ""
        self._instruction = f"Fetch the book about {subject}. You may take only one book."
        return "You are in the hall. A clerk sits here."

    def _commands(self) -> tuple[str, ...]:
        if not self.here:
            return ("ask clerk", *(f"go to {wing} wing" for wing in WINGS))
        return ("read sign", "go to hall", *(f"take book from {shelf} shelf" for shelf in SHELVES))

    def _play(self, command: str) -> str | bool:
        if command == "ask clerk":
            return f"The clerk points to the {self.wing} wing."
        if command == "go to hall":
            self.here = ""
            return "You are in the hall. A clerk sits here."
        if command.startswith("go"):
            self.here = command.split()[2]
            return f"You are in the {self.here} wing. A sign hangs over three shelves."
        if command != "read sign":
            return self.here == self.wing and command.split()[3] == self.shelf
        if self.here != self.wing:
            return f"It says nothing about {self.subject}."
        return f"Books about {self.subject} are on the {self.shelf} shelf."


DEVICES = {
    **dict.fromkeys(("lamp", "radio", "clock", "fan", "bell", "phone"), "thin"),
    **dict.fromkeys(("oven", "heater", "kettle", "dryer", "saw", "pump"), "thick"),
}


class Wires(LookUp):
    """Tests find the broken wire, one at a time. The device decides the new cable's gauge."""

    tasks: ClassVar = list(product(NAMES[:4], DEVICES, COLOURS))
    turn_limit = 7

    def _begin(self, name: str, device: str, broken: str) -> str:
        self.device, self.broken = device, broken
        self._instruction = f"Repair the {device} of {name}. High power needs a thick cable."
        return f"The {device} is open. One of its four wires is broken."

    def _commands(self) -> tuple[str, ...]:
        repairs = product(COLOURS, ("thin", "thick"))
        return (
            *(f"test {colour} wire" for colour in COLOURS),
            *(f"replace {colour} wire with {gauge} cable" for colour, gauge in repairs),
        )

    def _play(self, command: str) -> str | bool:
        verb, colour, *_ = command.split()
        if verb == "test":
            return f"The {colour} wire is {'broken' if colour == self.broken else 'fine'}."
        return command == f"replace {self.broken} wire with {DEVICES[self.device]} cable"


PARCELS = list(product(("Oslo", "Rome", "Lima"), ("van", "bike")))


class PostOffice(LookUp):
    """Two parcels must both go to the city on their label: heavy ones by van, the rest by bike."""

    tasks: ClassVar = list(product(NAMES[:5], PARCELS, PARCELS))
    turn_limit = 8

    def _begin(self, name: str, *parcels: tuple[str, str]) -> str:
        self.parcels = list(parcels)
        self._instruction = f"Send both parcels of {name}: heavy ones by van, light ones by bike."
        return f"The first parcel is for {parcels[0][0]}."

    def _commands(self) -> tuple[str, ...]:
        return ("weigh parcel", *(f"send to {city} by {vehicle}" for city, vehicle in PARCELS))

    def _play(self, command: str) -> str | bool:
        city, vehicle = self.parcels[0]
        if command == "weigh parcel":
            return f"It is {'heavy' if vehicle == 'van' else 'light'}."
        is_right = command == f"send to {city} by {vehicle}"
        if not is_right or len(self.parcels) == 1:
            return is_right
        del self.parcels[0]
        return f"Sent. The second parcel is for {self.parcels[0][0]}."
