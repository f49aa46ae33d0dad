"""Numbers as people write them, with the units behind them, read as exact fractions.

Nothing here is evaluated by Python, and no pattern can match a text in more than a few ways.
"""

import re
from dataclasses import dataclass
from fractions import Fraction

from pz_envs.mathqa._units import read_unit

_PLAIN = (
    r"(?:[1-9][0-9]{0,2}(?:(?:,[0-9]{3})+|(?: [0-9]{3})+)(?![0-9])|[0-9]+)(?:\.[0-9]*)?|\.[0-9]+"
)
_SCIENTIFIC = rf"(?:{_PLAIN})(?:(?:e| ?E)[+-]?[0-9]{{1,3}})?"
_TEN = r"10 ?\^ ?\{ ?([+-]?[0-9]{1,3}) ?\}"
_POWER = rf"(?: ?(?:\\times|\\cdot|[*xX]) ?{_TEN})?"
_DECIMAL = re.compile(
    rf"(?P<top>{_SCIENTIFIC}){_POWER}(?: ?/ ?(?P<under>{_SCIENTIFIC}))?(?P<percent> ?\\?%)?"
)
_POWER_OF_TEN = re.compile(_TEN)
_FRACTION = re.compile(
    r"(?P<whole>[0-9]{1,9} ?)?\\[dt]?frac ?(?:\{ ?(?P<top>-?[0-9]+) ?\}|(?P<top1>[0-9]))"
    r" ?(?:\{ ?(?P<under>-?[0-9]+) ?\}|(?P<under1>[0-9]))(?P<percent> ?\\?%)?"
)
_MIXED = re.compile(r"(?P<whole>[0-9]{1,9}) (?P<top>[0-9]+)/(?P<under>[0-9]+)")
_REPEATING = re.compile(
    r"([0-9]{0,20})\.([0-9]{0,20})(?:\\(?:overline|bar|dot) ?\{|(?<=\.)\()([0-9]{1,20})[})]"
)
_TEXT = r" ?(?:\\(?:text|textrm|textsuperscript|mathrm|mbox|rm) ?)?\{? ?"
_ORDINAL = re.compile(rf"(?<=[0-9])(?: ?\^ ?\{{?|-)?{_TEXT}(?:st|nd|rd|th)\b(?: ?\}}){{0,2}}")
_HOUR = re.compile(
    rf"(?P<hour>[0-9]{{1,2}})(?P<minutes>(?::|\\text\{{:\}})00)?"
    rf"(?:{_TEXT}(?P<word>(?P<half>[ap])\.? ?m\.?|o['’]clock) ?\}}?)?",
    re.IGNORECASE,
)
_GROUPING = str.maketrans("", "", ", ")
_HALF_SIXTH = Fraction(1, 2_000_000)
_COARSEST = Fraction(1, 20_000)


@dataclass(frozen=True, slots=True)
class Number:
    """A number as written: its value, if it is a decimal or a percentage, and its unit's words."""

    value: Fraction
    decimal: bool
    percent: bool
    unit: frozenset[str] = frozenset()


def read_number(text: str, *, gold: bool = False) -> Number | None:
    """Return the number that ``text`` is; None if it is anything else.

    Args:
        text: LaTeX without layout.
        gold: it is a gold answer, in which a single letter is a variable and never a unit.
    """
    text = _ORDINAL.sub("", text.strip("€£¥₹ "))
    # A gold `3:00` may be a duration or a ratio.
    if (time := _HOUR.fullmatch(text)) and (time["word"] or (time["minutes"] and not gold)):
        half = [f"{time['half'].lower()}m"] if time["half"] else []
        return Number(Fraction(time["hour"]), False, False, frozenset(half))
    sign = 1
    if text[:1] in ("-", "+"):
        sign = -1 if text[0] == "-" else 1
        text = text[1:].lstrip(" €£¥")
    power = _POWER_OF_TEN.match(text)
    if power is not None and (unit := read_unit(text[power.end() :], gold=gold)) is not None:
        return Number(sign * Fraction(10) ** int(power[1]), True, False, unit)
    if (repeating := _REPEATING.fullmatch(text)) is not None:
        whole, once, again = repeating.groups()
        difference = int(whole + once + again) - int(whole + once or 0)
        size = 10 ** len(once) * (10 ** len(again) - 1)
        return Number(sign * Fraction(difference, size), False, False)
    for pattern in (_FRACTION, _MIXED, _DECIMAL):
        match = pattern.match(text)
        if match is not None and (unit := read_unit(text[match.end() :], gold=gold)) is not None:
            break
    else:
        return None
    groups = match.groupdict()
    top = Fraction((groups["top"] or groups["top1"]).translate(_GROUPING))
    under = Fraction((groups["under"] or groups.get("under1") or "1").translate(_GROUPING))
    if under == 0:
        return None
    value = top / under + int(groups.get("whole") or 0)
    decimal = pattern is _DECIMAL
    if decimal:
        value *= Fraction(10) ** int(match[2] or 0)
        written = match["top"] + (match["under"] or "")
        decimal = "." in written or "e" in written.lower() or bool(match[2])
    return Number(sign * value, decimal, bool(groups.get("percent")), unit)


def same_number(gold: Number, answer: Number) -> bool:
    """Return whether two numbers are equal; decimals may be rounded, and 50 % equals 50 and 1/2.

    A unit may be left out or said in more words, but it may not be another one.
    """
    if not (gold.unit <= answer.unit or answer.unit <= gold.unit):
        return False
    rounded = gold.decimal or answer.decimal
    if gold.percent == answer.percent:
        return _close(gold.value, answer.value, rounded)
    as_fraction = gold.value / 100 if gold.percent else gold.value * 100
    return _close(gold.value, answer.value, rounded) or _close(as_fraction, answer.value, rounded)


def _close(gold: Fraction, answer: Fraction, rounded: bool) -> bool:
    if not rounded:
        return gold == answer
    return abs(gold - answer) <= min(_HALF_SIXTH, abs(gold) * _COARSEST)
