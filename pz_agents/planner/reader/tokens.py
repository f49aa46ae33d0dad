"""Splits text into tokens, and tokens into sentences.

Prose becomes words, numbers and signs. A row of a board becomes one token for each character,
blanks included, so that columns line up. Every line ends with a token of its own.
"""

import math
import re
import struct
import sys
import unicodedata
import zlib
from collections import Counter
from collections.abc import Callable, Sequence
from enum import IntEnum
from functools import lru_cache
from itertools import groupby
from typing import NamedTuple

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


_UNSPACED = r"\u0e00-\u0eff\u3040-\u30ff\u3400-\u9fff"
"""Scripts without blanks between words: Thai, Lao, Japanese and Chinese."""

_MARKS = "".join(c for c in map(chr, range(0x300, 0x3100)) if unicodedata.category(c)[0] == "M")
_MODIFIER = rf"[{_MARKS}\ufe00-\ufe0f\U0001f3fb-\U0001f3ff]"
_CHARACTER = rf".(?:{_MODIFIER}|\u200d.)*"
_LETTER = rf"[^\W{_UNSPACED}]"
_UNIT = rf"[a-z]{{1,3}}(?!{_LETTER})"
_COLOUR = re.compile(r"\x1b\[[\d;]*m")
_RESET = re.compile(r"\x1b\[(?:0*|39|49)m")
_CELL = re.compile(rf"{_COLOUR.pattern}|{_CHARACTER}")
_TOKEN = re.compile(
    rf"""(?P<stop>(?<=[\w)\]"'%”’{_MARKS}])[.!?]+(?=["'”’)]*(?:\s|$))|[。！？।])
    |{_COLOUR.pattern}
    |(?<!{_LETTER}|\))-?\d+(?:\.\d+)?(?:(?!{_LETTER})|(?={_UNIT}))
    |{_LETTER}(?:{_LETTER}|{_MODIFIER})*
    |(?=\S){_CHARACTER}""",
    re.VERBOSE,
)
_UNSPACED_PROSE = re.compile(rf"[{_UNSPACED}]{{2}}.*[。！？，：\d]|\d.*[{_UNSPACED}]{{2}}")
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
    plain = [_COLOUR.sub("", line) for line in lines]
    tokens: list[str] = []
    for is_board, numbers in groupby(range(len(lines)), lambda n: _is_row(plain, n)):
        block = [lines[number] for number in numbers]
        if is_board:
            for row in _without_spacing([_split_cells(row) for row in block]):
                tokens += (*row, ROW_END)
        else:
            for line in block:
                tokens += tokenize_line(line)
    return tuple(tokens)


@lru_cache(2**14)
def tokenize_line(line: str, *, keeps_case: bool = False) -> Tokens:
    """Return the tokens of one line of prose, or of a command.

    Words are in lower case, but for single letters. A sign that ends a sentence keeps a blank.
    """
    words = [m[0] + " " if m["stop"] else m[0] for m in _TOKEN.finditer(_RESET.sub("", line))]
    if not keeps_case:
        words = [word if len(word) == 1 else word.lower() for word in words]
    return (*map(sys.intern, words), LINE_END)


@lru_cache(2**12)
def tokenize_commands(commands: tuple[str, ...]) -> tuple[Tokens, ...]:
    """Return the tokens of each command. Those that differ only in case keep it."""
    lowered = [tokenize_line(command) for command in commands]
    counts = Counter(lowered)
    return tuple(
        tokens if counts[tokens] == 1 else tokenize_line(command, keeps_case=True)
        for command, tokens in zip(commands, lowered, strict=True)
    )


class Tokenizer(NamedTuple):
    """The functions that tokenize a text and a list of commands. Stored planners keep theirs."""

    text: Callable[[str], Tokens]
    commands: Callable[[tuple[str, ...]], tuple[Tokens, ...]]


TOKENIZER = Tokenizer(tokenize, tokenize_commands)


def join_tokens(tokens: Tokens) -> str:
    """Return tokens as a text for people and language models; case and spacing are not restored."""
    lines, start = [], 0
    for end, token in enumerate(tokens):
        if token == ROW_END:
            cells = tokens[start:end]
            lines.append(("" if all(len(cell) == 1 for cell in cells) else " ").join(cells))
        elif token == LINE_END or end + 1 == len(tokens):
            line = " ".join(" ".join(tokens[start : end + 1]).split())
            lines.append(re.sub(r" (?=[.,:;!?])", "", line))
        else:
            continue
        start = end + 1
    return "\n".join(lines)


def _split_cells(row: str) -> list[str]:
    """Return the characters of a row, each with its marks and behind the code of its colour."""
    if row.isascii() and "\x1b" not in row:
        return list(row)
    cells, colour = [], ""
    for part in _CELL.findall(row):
        if _COLOUR.fullmatch(part):
            colour = "" if _RESET.fullmatch(part) else colour + part
        else:
            cells.append(colour + part)
    return cells


def _is_row(lines: list[str], number: int) -> bool:
    """Return whether a line is a row of a board."""
    line = lines[number]
    beside = lines[max(number - 1, 0) : number] + lines[number + 1 : number + 2]
    is_aligned = any(len(other) == len(line) and _lacks_words(other) for other in beside)
    if not _lacks_words(line):
        # Letters that look like a word are a row if most lines of their length are rows.
        alike = [_lacks_words(other) for other in lines if len(other) == len(line)]
        return is_aligned and line.isalpha() and sum(alike) > max(len(alike) / 2, 2)
    return is_aligned or (bool(beside) and not re.search(r"\w\w", line))


@lru_cache(2**14)
def _lacks_words(line: str) -> bool:
    if ": " in line or _UNSPACED_PROSE.search(line):
        return False
    return not (_LONG_WORD if " " in line.strip() else _LOWER_CASE_WORD).search(line)


def _without_spacing(rows: Sequence[list[str]]) -> Sequence[list[str]]:
    """Return a board without the blank columns that only set its cells apart."""
    is_spaced = all(not "".join(row[1::2]).strip() for row in rows)
    return [row[::2] for row in rows] if is_spaced else rows


@lru_cache(2**16)
def kind_of(token: str) -> Kind:
    """Return what a token is."""
    if token in _KINDS:
        return _KINDS[token]
    if len(token) > 1 and token.endswith(" "):
        return Kind.SENTENCE_END
    return Kind.WORD if token[-1].isalnum() or token[0].isalpha() else Kind.SIGN


def value_of(token: str) -> float:
    """Return the number that a token is or contains, else NaN."""
    if match := _NUMBER.search(_COLOUR.sub("", token)):
        return max(-_LARGEST, min(float(match[0]), _LARGEST))
    return _NUMBER_WORDS.get(token, math.nan)


def hash_word(token: str) -> int:
    """Return the number that stands for a token in every process."""
    return zlib.crc32(token.encode(errors="replace"))


@lru_cache(2**16)
def _record(token: str) -> bytes:
    stem = token.lower().removesuffix("s") if len(token) > 3 else token.lower()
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
