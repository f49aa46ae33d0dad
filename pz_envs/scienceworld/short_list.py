"""A short list of commands, read from the room's description: about 25 in place of thousands.

It has the verbs for walking and carrying, on every door and thing that the description names. It
knows nothing of the task, so it is the same for all tasks. It has no verbs for experiments, such as
``activate`` or ``mix``, and does not reach things inside containers.
"""

import re

_DOOR = re.compile(r"^\tA door to the (.+?) \(that is (open|closed)\)", re.MULTILINE)
_THING = re.compile(r"^\ta (?:substance called )?([^.,(\n]*\w)(.*)$", re.MULTILINE)
_HOLDS = re.compile(r"^ \(containing |\. (?:On|In) the ")
_FOCUS = re.compile(r"You focus on the (.+)\.")
_OPTION = re.compile(r"^(\d+):", re.MULTILINE)


def read_focus(answer: str) -> str | None:
    """Return the thing that the engine's ``answer`` says is now in focus, if it says so."""
    match = _FOCUS.fullmatch(answer.strip())
    return match[1] if match else None


def read_options(answer: str) -> tuple[str, ...]:
    """Return the numbers among which an ambiguous command asks to choose; else nothing."""
    return tuple(_OPTION.findall(answer)) if answer.startswith("Ambiguous request") else ()


def list_door_commands(room: str) -> list[str]:
    """Return, for each door of the description ``room``, the command to open it or go through."""
    doors = _DOOR.findall(room)
    return [f"go to {name}" if state == "open" else f"open door to {name}" for name, state in doors]


def list_commands(room: str, focus: str | None) -> tuple[str, ...]:
    """Return the commands for the description ``room``, with ``focus`` as the thing to carry."""
    commands = ["look around", *list_door_commands(room)]
    things = _THING.findall(room)
    commands += [f"focus on {name}" for name, _ in things]
    if focus is not None:
        commands.append(f"pick up {focus}")
        holders = (name for name, rest in things if name != focus and _HOLDS.search(rest))
        commands += [f"move {focus} to {name}" for name in holders]
    return tuple(dict.fromkeys(commands))
