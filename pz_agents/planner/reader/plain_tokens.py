"""The plain tokenizer, of `reader=tokens` and of a planner whose file says `is_plain`.

It differs from ``tokens.py`` in colour codes, combining marks, scripts without blanks, boards of
letters, and commands that differ only in case.
"""

import re
from functools import lru_cache
from itertools import groupby

from pz_agents.planner.reader.tokens import LINE_END, ROW_END, Tokenizer, Tokens

_TOKEN = re.compile(
    r"""(?P<stop>(?<=[\w)\]"'%”’])[.!?]+(?=["'”’)]*(?:\s|$))|[。！？])
    |(?<![\w)])-?\d+(?:\.\d+)?(?!\w)
    |[\u3040-\u30ff\u4e00-\u9fff]
    |\w+
    |\S""",
    re.VERBOSE,
)
_LONG_WORD = re.compile(r"[^\W\d_]{3}|\d\d")
_LOWER_CASE_WORD = re.compile(r"([a-z])(?!\1)([a-z])(?!\1|\2)[a-z]")


@lru_cache(2**14)
def _tokenize(text: str) -> Tokens:
    lines = [line.expandtabs() for line in text.splitlines() if line.strip()]
    tokens: list[str] = []
    for is_board, numbers in groupby(range(len(lines)), lambda n: _is_row(lines, n)):
        block = [lines[number] for number in numbers]
        stride = 1 if any(row[1::2].strip() for row in block) else 2
        for line in block:
            tokens += (*line[::stride], ROW_END) if is_board else _tokenize_line(line)
    return tuple(tokens)


@lru_cache(2**14)
def _tokenize_line(line: str) -> Tokens:
    words = (m[0] + " " if m["stop"] else m[0] for m in _TOKEN.finditer(line))
    return (*(word if len(word) == 1 else word.lower() for word in words), LINE_END)


def _is_row(lines: list[str], number: int) -> bool:
    line = lines[number]
    if not _lacks_words(line):
        return False
    beside = lines[max(number - 1, 0) : number] + lines[number + 1 : number + 2]
    is_aligned = any(len(other) == len(line) and _lacks_words(other) for other in beside)
    return is_aligned or (bool(beside) and not re.search(r"\w\w", line))


def _lacks_words(line: str) -> bool:
    pattern = _LONG_WORD if " " in line.strip() else _LOWER_CASE_WORD
    return ": " not in line and not pattern.search(line)


PLAIN_TOKENIZER = Tokenizer(_tokenize, lambda commands: tuple(map(_tokenize_line, commands)))
