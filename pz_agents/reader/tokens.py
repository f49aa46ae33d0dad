"""Splits text into tokens, and tokens into sentences.

Prose becomes words, numbers and signs. A row of a board becomes one token for each character,
blanks included, so that columns line up. Every line ends with a token of its own.
"""

from __future__ import annotations

import math
import re
import struct
import sys
import zlib
from enum import IntEnum
from functools import lru_cache
from itertools import groupby

import numpy as np

Tokens = tuple[str, ...]

LINE_END = "\n"

ROW_END = "\r"
"""Ends a row of a board."""

RECORD = np.dtype([("word", "<u4"), ("stem", "<u4"), ("kind", "<i4"), ("value", "<f4")])
"""A token as ``pack`` writes it. Tokens match if their stems do; ``value`` is a number or NaN."""


class Kind(IntEnum):
    """What a token is. A token that ends a unit also ends the smaller units."""

    WORD = 0
    SIGN = 1
    CLAUSE_END = 2
    SENTENCE_END = 3
    LINE_END = 4
    ROW_END = 5


_TOKEN = re.compile(
    r"""(?P<stop>(?<=[\w)\]"'%”’])[.!?]+(?=["'”’)]*(?:\s|$))|[。！？])
    |(?<![\w)])-?\d+(?:\.\d+)?(?!\w)
    |[\u3040-\u30ff\u4e00-\u9fff]
    |\w+
    |\S""",
    re.VERBOSE,
)
_NUMBER = re.compile(r"-?\d+(?:\.\d+)?")
_LONG_WORD = re.compile(r"[^\W\d_]{3}|\d\d")
_LOWER_CASE_WORD = re.compile(r"([a-z])(?!\1)([a-z])(?!\1|\2)[a-z]")
_NUMBER_WORDS = dict(
    zip(
        "zero one two three four five six seven eight nine ten eleven twelve thirteen fourteen "  # noqa: SIM905
        "fifteen sixteen seventeen eighteen nineteen twenty".split(),
        range(21),
        strict=True,
    )
)
_KINDS = {
    **dict.fromkeys(",;|、\uff0c", Kind.CLAUSE_END),
    LINE_END: Kind.LINE_END,
    ROW_END: Kind.ROW_END,
}
_LARGEST = 1e18


@lru_cache(2**14)
def tokenize(text: str) -> Tokens:
    """Return the tokens of a text of any number of lines."""
    lines = [line.expandtabs() for line in text.splitlines() if line.strip()]
    tokens: list[str] = []
    for is_board, numbers in groupby(range(len(lines)), lambda n: _is_row(lines, n)):
        block = [lines[number] for number in numbers]
        if is_board:
            for row in _without_spacing(block):
                tokens += (*row, ROW_END)
        else:
            for line in block:
                tokens += tokenize_line(line)
    return tuple(tokens)


@lru_cache(2**14)
def tokenize_line(line: str) -> Tokens:
    """Return the tokens of one line of prose, or of a command.

    Words are in lower case, but for single letters. A sign that ends a sentence keeps a blank.
    """
    words = (
        match[0] + " " if match["stop"] else match[0] if len(match[0]) == 1 else match[0].lower()
        for match in _TOKEN.finditer(line)
    )
    return (*map(sys.intern, words), LINE_END)


def _is_row(lines: list[str], number: int) -> bool:
    """Return whether a line is a row of a board."""
    line = lines[number]
    if not _lacks_words(line):
        return False
    beside = lines[max(number - 1, 0) : number] + lines[number + 1 : number + 2]
    is_aligned = any(len(other) == len(line) and _lacks_words(other) for other in beside)
    return is_aligned or (bool(beside) and not re.search(r"\w\w", line))


@lru_cache(2**14)
def _lacks_words(line: str) -> bool:
    if ": " in line:
        return False
    return not (_LONG_WORD if " " in line.strip() else _LOWER_CASE_WORD).search(line)


def _without_spacing(rows: list[str]) -> list[str]:
    """Return a board without the blank columns that only set its cells apart."""
    is_spaced = all(not row[1::2].strip() for row in rows)
    return [row[::2] for row in rows] if is_spaced else rows


@lru_cache(2**16)
def kind_of(token: str) -> Kind:
    """Return what a token is."""
    if token in _KINDS:
        return _KINDS[token]
    if len(token) > 1 and token.endswith(" "):
        return Kind.SENTENCE_END
    return Kind.WORD if token[-1].isalnum() else Kind.SIGN


def value_of(token: str) -> float:
    """Return the number that a token is or contains, else NaN."""
    if match := _NUMBER.search(token):
        return max(-_LARGEST, min(float(match[0]), _LARGEST))
    return _NUMBER_WORDS.get(token, math.nan)


def hash_word(token: str) -> int:
    """Return the number that stands for a token in every process."""
    return zlib.crc32(token.encode(errors="replace"))


@lru_cache(2**16)
def _record(token: str) -> bytes:
    stem = token.removesuffix("s") if len(token) > 3 else token.lower()
    return struct.pack("<IIif", hash_word(token), hash_word(stem), kind_of(token), value_of(token))


@lru_cache(2**15)
def pack(tokens: Tokens) -> bytes:
    """Return one ``RECORD`` for each token."""
    return b"".join(map(_record, tokens))


@lru_cache(2**14)
def split_sentences(tokens: Tokens) -> tuple[Tokens, ...]:
    """Return the sentences, which together are ``tokens``. A row of a board is a sentence."""
    sentences, start = [], 0
    for end, token in enumerate(tokens, 1):
        if kind_of(token) >= Kind.SENTENCE_END and tokens[end : end + 1] != (LINE_END,):
            sentences.append(tokens[start:end])
            start = end
    return (*sentences, tokens[start:]) if start < len(tokens) else tuple(sentences)
