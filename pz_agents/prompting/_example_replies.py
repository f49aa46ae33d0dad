"""One example reply for each family, which the template ``coached`` shows."""

_ADVENTURE = ("I have seen all of this room, and there is an exit to the north.", "go north")

_EXAMPLES = {
    "alfworld": ("I need a mug, and mugs are often in a cabinet.", "go to cabinet 1"),
    "babyai": ("I do not see the red ball yet, so I look around.", "turn left"),
    "countdown": (
        "The numbers are 2, 5 and 9, and the target is 19. 2 * 5 = 10, and 10 + 9 = 19.",
        "2 * 5 + 9",
    ),
    "gymcards": ("The number is still below the target, so I add.", "+"),
    "jericho": _ADVENTURE,
    "lock": ("This dial was too low at 1, so I try the next digit.", "2"),
    "math": ("If 2x + 6 = 10, then 2x = 4, so x = 2.", "2"),
    "scienceworld": ("I need a thermometer, which may be in the kitchen.", "go to kitchen"),
    "sokoban": ("The box is on my left, and the target is behind it.", "left"),
    "textworld": _ADVENTURE,
    "toytext": ("The goal is below me, and the next cell is safe.", "down"),
    "twx": ("I have seen all of this room, and there is an exit to the north.", "move north"),
    "vault": ("This is the stone door, so I name it and a key.", "stone iron"),
    "webshop": ("I want a red cotton shirt, so I search for it.", "search[red cotton shirt]"),
}
"""A thought and a command, by family. None solves a task."""

_OTHER = ("What I see, and what I should do next.", "my {tag}")


def write_example(family: str | None) -> str:
    """Return the example of a family, with ``{tag}`` for the tag of its replies."""
    thought, command = _EXAMPLES.get(family or "", _OTHER)
    return (
        f"An example reply, from another task:\n<think>{thought}</think>\n"
        f"<{{tag}}>{command}</{{tag}}>"
    )
