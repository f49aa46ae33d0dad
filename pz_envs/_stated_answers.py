"""Finds the line on which an untagged reply states its answer: "Answer: 18", or "#### 18".

What follows such a line is a remark, unless it takes the answer back. "Answer:" may also head the
whole solution; then it states nothing. The time is linear in the reply's length.
"""

from __future__ import annotations

import re

from pz_envs.notation import ANSWER_LEAD

_LEAD = re.compile(rf"(?:^(?:[-*#>]+ )?|(?<=[.!?] ))(?:{ANSWER_LEAD.pattern})", re.IGNORECASE)
_HEADING = re.compile(r"(?:#+ )?(?:final )?answer", re.IGNORECASE)
_HASHES = re.compile(r"#### ?-?\$?[0-9](?:[0-9,./]*[0-9])?%?")
_NO_VALUE = re.compile(
    r"(?:correct|right|not|consistent|reasonable|given|found|based|as follows|[a-z]{4,}ed)\b"
    r"|(?i:let(?:'s| us| me)|first,|we|step [0-9])\b|1[.)] |[-*] |[\w ]{0,60}:(?: |$)|.*:$"
)
"""Matches what speaks about the answer, or begins the way to it."""
_RETRACTION = re.compile(
    r"(?:^|[.!?] )(?:but |oh,? )?(?:(?:wait|actually|oops|sorry|correction|hmm+)\b|no[,.!])",
    re.IGNORECASE,
)
_CALCULATION = re.compile(r"[0-9] ?(?:[-+*/x×÷]|\\times|\\cdot) ?[$(]?[0-9][^=]{0,40}=")
_WORD = re.compile(r"[\u3040-\u9fff]|(?<![\\\w])[^\W\d_]{2,}")
_BOLD = re.compile(r"(?<![\w)])\*\*|\*\*(?![\w(])")  # not the power in 2**3
_DIGIT = re.compile(r"\d")
_LAYOUT_LINES = ("", "\\[", "\\]", "$$")
_BARE_WORDS = 3
_BARE_CHARS = 40


def find_stated_answer(text: str) -> str | None:
    """Return the last statement of an answer in ``text``, with its lead; None if none stands."""
    lines = _split_lines(text)
    has_later_number = False
    for index in reversed(range(len(lines))):
        statement, value = _read_statement(lines[index], "".join(lines[index + 1 : index + 2]))
        if value and not _NO_VALUE.match(value):
            is_short = len(_WORD.findall(value)) <= _BARE_WORDS and not _CALCULATION.search(value)
            is_last = index == len(lines) - 1
            if is_short or is_last or (_DIGIT.search(value) and not has_later_number):
                return statement
        if _RETRACTION.search(lines[index]):
            return None
        has_later_number = has_later_number or _DIGIT.search(lines[index]) is not None
    return None


def is_bare_answer(text: str) -> bool:
    """Return whether ``text`` is one short line, such as a number, a choice or a name."""
    text = text.strip()
    return len(text) <= _BARE_CHARS and "\n" not in text and len(_WORD.findall(text)) <= _BARE_WORDS


def _split_lines(text: str) -> list[str]:
    """Return the lines that say something, without the stars of bold type."""
    lines = (_BOLD.sub("", line).strip() for line in text.splitlines())
    return [line for line in lines if line not in _LAYOUT_LINES and not line.startswith("```")]


def _read_statement(line: str, next_line: str) -> tuple[str, str]:
    """Return what a line states, with and without its lead. The value may be the next line."""
    if _HASHES.fullmatch(line):
        return line, line
    lead = _LEAD.search(line) or _HEADING.fullmatch(line)
    if lead is None:
        return "", ""
    if value := line[lead.end() :]:
        return line[lead.start() :].lstrip("-*#> "), value
    return next_line, next_line
