"""Finds the phrases that a command shares with the instruction, in any script.

A command's *shape* is its first word, then G for each shared phrase and _ for other words. Under
"put a mug on the desk", `take mug 1 from shelf 2` has the shape `take G _`. The *boilerplate* are
the words that every instruction of a game has; a phrase needs one other word.
"""

import operator
import re
import unicodedata
from collections import Counter
from collections.abc import Iterable, Sequence
from functools import lru_cache, reduce
from typing import NamedTuple

Words = tuple[str, ...]

_SINGLE = (
    r"\u0e00-\u0eff\u1000-\u109f\u1780-\u17ff\u3040-\u30ff\u3400-\u9fff\uac00-\ud7af"
    r"\u2190-\u21ff\u25a0-\u27bf\U0001f000-\U0003ffff"
)
"""Each of these is a word: scripts without blanks, Korean with its attached particles, symbols."""

_MARKS = "".join(c for c in map(chr, range(0x300, 0xE00)) if unicodedata.category(c)[0] == "M")
_LETTERS = rf"(?:[^\W_{_SINGLE}]+|[{_MARKS}])+"
_WORD = re.compile(rf"[{_SINGLE}]|{_LETTERS}(?:[-.']{_LETTERS})*")
_ASCII_WORD = re.compile(r"[a-z0-9]+(?:[-.'][a-z0-9]+)*")  # the same words, found faster
_TOKEN = re.compile(rf"({_WORD.pattern})|(\S)")


@lru_cache(2**14)
def split_words(text: str) -> Words:
    """Return a text's words in lower case. A text of signs alone is one word."""
    pattern = _ASCII_WORD if text.isascii() else _WORD
    return tuple(pattern.findall(text.lower())) or (text.strip(),)


def find_boilerplate(instructions: Iterable[str]) -> Counter[str]:
    """Return how often each word occurs at least, in every one of a game's ``instructions``."""
    counts = [Counter(split_words(text)) for text in instructions]
    return reduce(operator.and_, counts) if counts else Counter()


class Phrase(NamedTuple):
    """The words ``start`` to ``end`` of a command, which the instruction has too.

    role: the word before them in the instruction. borders: the tokens around them, signs included.
    """

    start: int
    end: int
    role: str
    borders: tuple[str, str]


class Instruction:
    """A task's instruction. Of several games' ``boilerplates``, it takes the one that fits best.

    Attributes:
        goal_words: those that are no boilerplate, in their order.
    """

    def __init__(self, text: str, boilerplates: Sequence[Counter[str]]) -> None:
        matches = _TOKEN.findall(text.lower())
        self._tokens = ["", *(word or sign for word, sign in matches), ""]
        self._token_indices = [index for index, (word, _) in enumerate(matches, 1) if word]
        self._words = [word for word, _ in matches if word]
        counts = Counter(self._words)

        def fit(boilerplate: Counter[str]) -> int:
            return 2 * (boilerplate & counts).total() - boilerplate.total()

        self.goal_words = (counts - max(boilerplates, key=fit, default=Counter[str]())).keys()
        self._occurrences: dict[str, list[int]] = {}
        for index, word in enumerate(self._words):
            self._occurrences.setdefault(word, []).append(index)

    def find_phrases(self, command: Words) -> tuple[Phrase, ...]:
        """Return the longest shared phrases after a command's first word, from left to right."""
        if self.goal_words.isdisjoint(command):
            return ()
        phrases, start = [], 1
        while start < len(command):
            length, first = self._match(command[start:])
            if not self.goal_words.isdisjoint(command[start : start + length]):
                before = self._tokens[self._token_indices[first] - 1]
                after = self._tokens[self._token_indices[first + length - 1] + 1]
                role = self._words[first - 1] if first else ""
                phrases.append(Phrase(start, start + length, role, (before, after)))
            start += max(length, 1)
        return tuple(phrases)

    def _match(self, words: Words) -> tuple[int, int]:
        """Return the length and the index of the longest match of a prefix; the last of equals."""
        best = 0, 0
        for first in self._occurrences.get(words[0], ()):
            length, limit = 1, min(len(words), len(self._words) - first)
            while length < limit and words[length] == self._words[first + length]:
                length += 1
            best = max(best, (length, first))
        return best
