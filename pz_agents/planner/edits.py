"""Describes the next observation as one edit for each token of the present one.

An edit is what takes a token's place: any number of tokens. In an edit, the number 0 stands for
the token itself, and -n for the command's n-th word from its end. So one edit fits many steps.
"""

import math
from collections.abc import Mapping
from difflib import SequenceMatcher
from functools import lru_cache

from pz_agents.planner.reader.tokens import (
    Kind,
    Tokens,
    kind_of,
    split_sentences,
    tokenize_line,
    value_of,
)

Edit = tuple[str | int, ...]

_MAX_EDIT_TOKENS = 32
_MAX_COMPARED_TOKENS = 256


@lru_cache(2**15)
def find_edits(before: Tokens, command: str, after: Tokens) -> Mapping[int, Edit] | None:
    """Return the edits of the tokens that change, by place; None if too much changes."""
    old, new = split_sentences(before), split_sentences(after)
    pairs = zip(old, new, strict=True) if len(old) == len(new) else [(before, after)]
    words = tokenize_line(command)[:-1]
    copies = {
        word: place - len(words)
        for place, word in enumerate(words)
        if kind_of(word) == Kind.WORD and math.isnan(value_of(word))
    }
    edits: dict[int, Edit] = {}
    start = 0
    for source, target in pairs:
        if source != target:
            if len(source) != len(target) and len(source) + len(target) > _MAX_COMPARED_TOKENS:
                return None
            for place, edit in _align(source, target).items():
                edits[start + place] = tuple(copies.get(part, part) for part in edit)  # type: ignore[arg-type]
        start += len(source)
    return edits if sum(map(len, edits.values())) <= 2 * _MAX_EDIT_TOKENS else None


def _align(source: Tokens, target: Tokens) -> dict[int, Edit]:
    """Return the edits that turn ``source`` into ``target``: in place if their lengths agree."""
    if len(source) == len(target):
        return {place: (new,) for place, new in enumerate(target) if new != source[place]}
    edits: dict[int, Edit] = {}
    matcher = SequenceMatcher(None, source, target, autojunk=False)
    for change, start, end, new_start, new_end in matcher.get_opcodes():
        new = target[new_start:new_end]
        if change == "insert" and start == len(source):
            edits[start - 1] = (*edits.get(start - 1, (0,)), *new)
        elif change == "insert":
            edits[start] = (*new, 0)
        elif change != "equal" and len(new) == end - start:
            edits |= {start + place: (token,) for place, token in enumerate(new)}
        elif change != "equal":
            edits |= dict.fromkeys(range(start, end), ()) | {start: new}
    return edits


def apply_edits(before: Tokens, command: str, edits: Mapping[int, Edit]) -> Tokens | None:
    """Return the next observation; None if the edits do not fit the command or leave nothing."""
    words, tokens = tokenize_line(command)[:-1], list(before)
    for place in sorted(edits, reverse=True):
        if any(isinstance(part, int) and -part > len(words) for part in edits[place]):
            return None
        tokens[place : place + 1] = [
            part if isinstance(part, str) else words[part] if part else before[place]
            for part in edits[place]
        ]
    return tuple(tokens) or None
