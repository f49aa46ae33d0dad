"""Finds the line on which an untagged reply states its answer: "Answer: 18", or "#### 18".

What follows such a line is a remark, unless it takes the answer back. "Answer:" may also head the
whole solution; then it states nothing. The time is linear in the reply's length.
"""

import re

from pz_envs.notation import ANSWER_LEAD

_BULLET = r"(?:[-*#>]+ )?(?:[\u2600-\u27bf\ufe0f\U0001f300-\U0001faff]+ ?)?"
_OTHER_LEAD = r"(?:(?:so|thus|hence|therefore),? )?(?:(?:the )?correct|my|our)(?: final)? answer"
_LEAD = re.compile(
    rf"(?:^{_BULLET}|(?<=[.!?] ))({ANSWER_LEAD.pattern}|{_OTHER_LEAD}(?: is\b:?|:) ?)",
    re.IGNORECASE,
)
_HEADING = re.compile(rf"{_BULLET}(?:final )?answer", re.IGNORECASE)
_HASHES = re.compile(r"#### ?-?\$?[0-9](?:[0-9,./]*[0-9])?%?")
_NO_VALUE = re.compile(
    r"(?:correct|right|not|consistent|reasonable|given|found|based|as follows|[a-z]{4,}ed)\b"
    r"|(?i:let(?:'s| us| me)|first,|we|step [0-9])\b|1[.)] |[-*] |[\w ]{0,60}:(?: |$)|.*:$"
)
"""Matches what speaks about the answer, or begins the way to it."""
_RETRACTION = re.compile(
    r"(?:^|[.!?] )(?:but |oh,? )?"
    r"(?:(?:wait|actually|oops|sorry(?! for)|correction|hmm+)\b|no[,.!])",
    re.IGNORECASE,
)
_CALCULATION = re.compile(
    r"[0-9] ?(?:[-+*/x×÷]|\\times|\\cdot) ?[$(]?[0-9][^=]{0,40}=|[0-9] (?:times|plus|minus) [0-9]"
)
_PROSE = re.compile(r"(?!(?:yes|no|true|false)\b)[a-z]{2}")
_SENTENCE_END = re.compile(r"[.!?。](?: |$)")
_NUMBER = re.compile(r"[0-9]{1,20}(?:[.,][0-9]{1,20})?")
_DENIED_NUMBER = re.compile(rf"(?:, not|instead of) \$?({_NUMBER.pattern})")
_WORD = re.compile(r"[\u3040-\u9fff]|(?<![\\\w])[^\W\d_]{2,}")
_BOLD = re.compile(r"(?<![\w)])\*\*|\*\*(?![\w(])")  # not the power in 2**3
_DIGIT = re.compile(r"\d")
_LAYOUT_LINES = ("", "\\[", "\\]", "$$")
_BARE_WORDS = 3
_BARE_CHARS = 40


def find_stated_answer(text: str, *, is_cut: bool = False) -> str | None:
    """Return the last statement of an answer in ``text``, with its lead; None if none stands.

    If the text ``is_cut``, its unfinished last sentence states nothing.
    """
    lines = _split_lines(text)
    last_numbered = max((i for i, line in enumerate(lines) if _DIGIT.search(line)), default=-1)
    for index in reversed(range(len(lines))):
        statement, value = _read_statement(lines[index], "".join(lines[index + 1 : index + 2]))
        if value and not _NO_VALUE.match(value):
            is_below = not lines[index].endswith(statement)
            end = index + 1 + is_below
            if end == len(lines):
                is_whole = _count_words(value) < 2 or _SENTENCE_END.search(value) is not None
                is_stated = is_whole or not is_cut
            elif end > last_numbered:
                is_stated = _is_short(value) or _DIGIT.search(value) is not None
            else:
                is_stated = _is_short(value) and not _begins_working(value, is_below=is_below)
            if is_stated:
                return None if _is_denied(value, " ".join(lines[end:])) else statement
        if _RETRACTION.search(lines[index]):
            return None
    return None


def is_bare_answer(text: str) -> bool:
    """Return whether ``text`` is one short line, such as a number, a choice or a name."""
    text = text.strip()
    return len(text) <= _BARE_CHARS and "\n" not in text and _count_words(text) <= _BARE_WORDS


def _count_words(text: str) -> int:
    return len(_WORD.findall(text))


def _is_short(value: str) -> bool:
    return _count_words(value) <= _BARE_WORDS and not _CALCULATION.search(value)


def _begins_working(value: str, *, is_below: bool) -> bool:
    """Return whether a short value, with numbers on later lines, is only a step or a comment."""
    words = _count_words(value)
    if is_below:
        return words > 1 or "=" in value
    if not _DIGIT.search(value):
        return _PROSE.match(value) is not None
    return bool((words > 1 and _WORD.match(value)) or (words and "=" in value))


def _is_denied(value: str, remarks: str) -> bool:
    number = _NUMBER.search(value)
    return number is not None and number[0] in _DENIED_NUMBER.findall(remarks)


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
        return line[lead.start(1) :], value
    return next_line, next_line
