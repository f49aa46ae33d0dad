"""Forms of commands, such as ``put ... in ...``, in place of examples and of huge lists.

A chat model plays the examples in a game's rules, whatever it sees. The environments keep them,
because the bundled models were trained on these exact instructions.
"""

import os
import re
from collections.abc import Sequence

MAX_LIST_CHARS = 4000
"""The longest list that is shown whole: about 1,000 tokens."""

_SUMMARY_CHARS = 600
_BLANK = "..."
_VERB = re.compile(r"\W*\w*")
_LAST_WORD = re.compile(r"\w+\Z")

_FORMS_BY_EXAMPLE = {
    # Jericho
    "go north (or n), look, inventory, examine lamp, take lamp, open door, put lamp in box, "
    "ask man about key, wait.": (
        "a direction, or a verb with things that the game has named. Common verbs are look, "
        "inventory, examine, take, open and put."
    ),
    "\nPut the command into <action> tags, for example <action>open mailbox</action>.": "",
    # TextWorld
    "go north, examine cookbook, open fridge, take coin, take apple from counter, unlock door with "
    "key, put plate on table, insert apple into fridge": (
        "go ..., examine ..., open ..., take ..., take ... from ..., unlock ... with ..., "
        "put ... on ..., insert ... into ..."
    ),
    "drop knife, cook potato with oven, slice potato with knife": (
        "drop ..., cook ... with ..., slice ... with ..."
    ),
    "\nPut the command into <action> tags, for example <action>go north</action>.": "",
    # ScienceWorld
    "\nPut the command into <action> tags, for example <action>open door to kitchen</action>.": "",
    # WebShop
    ", such as click[buy now]": "",
}


def replace_examples(instruction: str) -> str:
    """Return a game's instruction without pz's example commands. Other authors' words stay."""
    for example, form in _FORMS_BY_EXAMPLE.items():
        instruction = instruction.replace(example, form)
    return instruction


def summarize_commands(commands: Sequence[str]) -> tuple[str, ...]:
    """Return ``commands``, or a short summary of a list above ``MAX_LIST_CHARS``.

    The commands of a verb become one form, the largest group first, until the list is short. What
    is still too long is cut, and a last entry counts the rest.
    """
    size = count_chars(commands)
    if size <= MAX_LIST_CHARS:
        return tuple(commands)
    groups: dict[str, list[str]] = {}
    for command in commands:
        groups.setdefault(_VERB.findall(command)[0], []).append(command)
    for group in sorted(groups.values(), key=count_chars, reverse=True):
        if size > _SUMMARY_CHARS and len(group) > 1:
            size -= count_chars(group)
            group[:] = [_write_form(group)]
            size += count_chars(group)

    entries = [entry for group in groups.values() for entry in group]
    total = len(entries)
    while size > MAX_LIST_CHARS and len(entries) > 1:
        size -= count_chars([entries.pop()])
    if len(entries) < total:
        entries.append(f"(and {total - len(entries):,} more)")
    return tuple(entries)


def count_chars(commands: Sequence[str]) -> int:
    """Return the length of a list, with two characters for each separator."""
    return sum(map(len, commands)) + 2 * len(commands)


def _write_form(commands: Sequence[str]) -> str:
    """Return the beginning, the inner word and the bracket that all commands of a verb share."""
    verb = _VERB.findall(commands[0])[0]
    start = _LAST_WORD.sub("", os.path.commonprefix(commands))  # noqa: RUF071  (no paths)
    if len(start) <= len(verb):
        return f"{verb} {_BLANK}"
    inner_words = [command[len(start) :].split()[1:-1] for command in commands]
    shared = set(inner_words[0]).intersection(*inner_words)
    # The shortest command is the least likely to have such a word in the name of an object.
    joints = [word for word in min(inner_words, key=len) if word in shared and word.isalpha()]
    middle = f" {joints[0]} {_BLANK}" if joints else ""
    last = commands[0][-1]
    is_bracketed = last in ")]}" and all(command.endswith(last) for command in commands)
    return f"{start}{_BLANK}{middle}{last if is_bracketed else ''}"
