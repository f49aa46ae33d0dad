"""Answers that are text rather than mathematics: names, sentences, choices, dates, clock times.

Computer algebra must never see these. It reads ``east`` and ``seat`` as the same product of four
variables, and two dates as the same difference. Everything here takes linear time.
"""

import re
import unicodedata

from pz_envs.notation import plain

TEXT_COMMAND = re.compile(
    r"\\(?:text|textbf|textrm|textit|mathrm|mbox|mathbf|boldsymbol) ?\{([^{}\\]{0,200})\}"
)
"""Matches LaTeX that sets text or a font; the group is what it holds."""

_LETTERS = re.compile(r"[^\W\d_]+")
_FORMULA = re.compile(r"[\\^_=+*<>|]")
_DATE = re.compile(r"[0-9]+(?:[-./:][0-9]+){2,}|[0-9]+-[0-9]+")
_NUMBERS = re.compile(r"[0-9] [0-9]++(?!/)|^-?[0-9.]+(?: -[0-9.]+)+$")
_CLOCK = re.compile(r"[0-9]{1,2}:[0-9]{2}")
_CHOICE = re.compile(r"(?:(?i:option|choice) )?\(?([A-J])(?:[).:](?: (.*))?)?")
_OTHER_CHOICE = re.compile(r"(?<![A-Za-z])[A-J][).:]|\b(?:or|and|not) \(?[A-J]\b")
_ARITHMETIC = re.compile(r"(?:[*/^×] ?|[+-] )[0-9]")  # `(C) + 1` is no choice with its text
_NEIGHBOURS = "abcdef ijk uvwxyz"  # runs of the alphabet that are used as variables
_QUOTES = str.maketrans("‘’“”„«»", "''" + '"' * 5)


def is_word(letters: str) -> bool:
    """Return whether letters are a word (``east``) rather than variables (``mgh``, ``abc``)."""
    if not letters.isascii():
        return True
    letters = letters.lower()
    has_vowel = not set(letters).isdisjoint("aeiou" if len(letters) < 4 else "aeiouy")
    return len(letters) > 1 and has_vowel and letters not in _NEIGHBOURS


def is_number_row(text: str) -> bool:
    """Return whether numbers stand side by side, as in ``1 5 9``. math-verify adds those up."""
    return "\\" not in text and _NUMBERS.search(text) is not None


def is_text(gold: str, answer: str) -> bool:
    """Return whether only the same text can be right, so that no algebra is to be tried."""
    if _DATE.fullmatch(gold) or (_CLOCK.fullmatch(gold) and ":" in answer):
        return True
    if is_number_row(gold):
        return True
    if _CHOICE.fullmatch(gold) and _CHOICE.fullmatch(answer):
        return True
    if gold.isalpha() and answer.isalpha() and not gold.islower():
        return True  # `DVD`; the order of small letters is free, as in `mgh`
    if _FORMULA.search(gold):
        return False
    words = _LETTERS.findall(gold)
    shortest = 3 if any(sign.isdigit() for sign in gold) else 2  # `2ac` is a product
    return any(is_word(word) and (len(word) >= shortest or not word.isascii()) for word in words)


def same_words(gold: str, answer: str) -> bool:
    """Compare as text: without layout, quotes and the final stop, and words in any letter case.

    A choice may be followed by its text: ``B) Paris`` is right for ``B``.
    """
    if gold.strip() == answer.strip():
        return bool(gold.strip())
    wanted, given = _normalize(gold), _normalize(answer)
    if not wanted or not given:
        return False
    choices = _CHOICE.fullmatch(wanted), _CHOICE.fullmatch(given)
    if choices[0] and choices[1] and not choices[0][2]:
        rest = choices[1][2] or ""
        says_more = _OTHER_CHOICE.search(rest) or _ARITHMETIC.match(rest)
        return choices[0][1] == choices[1][1] and not says_more
    if _CLOCK.fullmatch(wanted):
        return wanted.removeprefix("0") == given.removeprefix("0")
    if wanted == given:
        return True
    # In a formula, `R` and `r` are two variables.
    is_prose = wanted.isalpha() or any(map(is_word, _LETTERS.findall(wanted)))
    return is_prose and not re.search(r"[\\^]", wanted) and wanted.casefold() == given.casefold()


def _normalize(text: str) -> str:
    text = plain(unicodedata.normalize("NFC", text)).translate(_QUOTES)
    if len(text) > 2 and text[0] == text[-1] and text[0] in "\"'*":
        text = text[1:-1].strip().rstrip(".")
    bare = text.rstrip("!！")
    return bare if len(bare) > 1 and bare[-2:].isalpha() else text  # `n!` is a factorial
