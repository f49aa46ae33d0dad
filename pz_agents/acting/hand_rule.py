"""A rule written by hand that scores commands: the control for what is learned on lists."""

import re
from collections.abc import Sequence
from functools import lru_cache

_WORD = re.compile(r"\w+(?:[-.']\w+)*")


@lru_cache(2**14)
def words(text: str) -> tuple[str, ...]:
    """Return the words and numbers of a text in lower case; a text without any is one word."""
    return tuple(_WORD.findall(text.lower())) or (text.strip(),)


def hand_rule(
    instruction: str, command: str, played: Sequence[str], bonus: float, penalty: float
) -> float:
    """Return ``bonus`` for each word shared with the instruction, less ``penalty`` a repeat."""
    shared = {word for word in words(command) if len(word) > 2} & set(words(instruction))
    return bonus * len(shared) - penalty * played.count(command)
