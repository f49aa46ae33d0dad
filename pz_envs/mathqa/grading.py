r"""Is an answer equal to the gold answer? Three steps, each only when the one before cannot tell.

1. The same text, once both are LaTeX without layout (see ``notation``), "Answer:" and "x =".
   Words, dates, clock times and rows of numbers are decided here.
2. Both are numbers: compared as exact fractions. A side written as a decimal may be rounded: it
   may differ by half a unit of the sixth decimal, but by no more than one part in 20,000.
   ``50\%`` equals 50 as well as 1/2. Nothing is ever evaluated by Python.
3. Anything else goes to math-verify in a child process, unless the grader is exact. An answer is
   wrong when this step fails or runs out of time.

Units behind a number may be left out or added: words, ``\text{}``, and of single letters those
that are units (``12 m``, not ``12 x``). In a gold answer a single letter is a variable.

An answer that is a sentence is graded by the one value that it states (see ``_sentences``).

The time is linear in the answer's length: past ``MAX_ANSWER`` only the texts are compared.
"""

import re
from dataclasses import dataclass
from typing import Literal

from pz_envs.mathqa._judge import SharedJudge
from pz_envs.mathqa._numbers import read_number, same_number
from pz_envs.mathqa._sentences import is_sentence, read_stated, read_value
from pz_envs.mathqa._solutions import split_list, without_names
from pz_envs.mathqa._units import VARIABLE, read_unit, without_unit
from pz_envs.mathqa._words import TEXT_COMMAND, is_number_row, is_text, same_words
from pz_envs.notation import latex, plain

UNCLEAR = "Your reply could not be read: it does not end with one answer."
"""What a game says to an answer whose verdict is ``"unclear"``."""
MAX_ANSWER = 500
"""Characters that an answer may have; a longer one is not read as mathematics."""

_MAX_GOLD = 1000  # characters of a gold answer that is read as mathematics
_MAX_DEPTH = 20  # brackets that may be open at once in an answer that goes to math-verify
_MAX_SIDES = 8  # of a chain of equations; each side may cost one comparison by math-verify

_ABOUT = re.compile(
    r"(?:\\(?:approx|simeq|cong|sim)(?![A-Za-z])|[≈≃≅]|\b(?:about|roughly|approximately) ) ?"
)
_PERCENT = re.compile(r" ?\bper ?cent\b", re.IGNORECASE)
_EXPONENTIAL = re.compile(r"(?<=[0-9.])[eE]([+-]?[0-9]{1,3})(?![0-9.])")
_EXACT = re.compile(r"(?=.*(?:[0-9]|\\pi))(?:\\[A-Za-z]+(?![A-Za-z])|[^\\A-Za-z=]|e)+")
_BASE = re.compile(r"[0-9A-F)]_ ?\{? ?([0-9]+) ?\}?$")
_MAY_BE_NUMBER = re.compile(r"[0-9\\]")
_SPACE = re.compile(r"(?<![0-9]) | (?![0-9])")  # between digits it counts: `1 1/2` is not `11/2`
_THOUSANDS = re.compile(r"(?<=[0-9])(?<!\b0),(?=[0-9]{3}(?![0-9]))(?![^()\[\]]{0,20}[)\]])")
_LAST_VARIABLE = re.compile(r"(?<![\\A-Za-z])(?:[A-Za-z]|ab|bc)$")
_SEVERAL = re.compile(r"\\(?:pm|mp|cup|begin)(?![A-Za-z])|[<>]|\\[lgn]eq?(?![A-Za-z])")


@dataclass(frozen=True, slots=True)
class Verdict:
    """Whether an answer is right, and which step said so.

    ``how``: ``"text"``, ``"number"``, ``"symbolic"``, ``"failed"`` (a number is too large, or
    math-verify ran out of time or memory) or ``"none"``: it was not read, because the grader is
    exact, braces do not match or nest too deep, or it is of another kind than the gold answer.
    ``"unclear"``: it is a sentence that states no value, or several.
    """

    right: bool
    how: Literal["text", "number", "symbolic", "none", "failed", "unclear"]


class Grader:
    """Compares answers; several may be used by several threads at once.

    Args:
        exact: stop after step 2; then neither math-verify nor a child process is needed.
    """

    def __init__(self, *, exact: bool = False) -> None:
        self._judge = None if exact else SharedJudge()

    def grade(self, gold: str, answer: str, question: str = "") -> Verdict:
        """Compare ``answer`` with ``gold``. A sentence may repeat quantities of ``question``.

        Raises:
            InfraError: step 3 is needed and no child process can be started.
        """
        if same_words(gold, answer):
            return Verdict(True, "text")
        if len(answer) > MAX_ANSWER or len(gold) > _MAX_GOLD:
            return Verdict(False, "text")
        verdict = self._grade_whole(gold, answer)
        if verdict.right or not is_sentence(answer):
            return verdict
        wants_number = is_number(gold)
        if wants_number or (_MAY_BE_NUMBER.search(gold) and not is_sentence(gold)):
            value = read_value(answer, is_number=wants_number, question=question)
            verdict = Verdict(False, "none") if value is None else self._grade_whole(gold, value)
            return Verdict(False, "unclear") if verdict.how == "none" else verdict
        stated = read_stated(answer)
        return verdict if stated is None else self._grade_whole(gold, stated)

    def close(self) -> None:
        """Give up the share in the child process; a later ``grade`` takes a new one."""
        if self._judge is not None:
            self._judge.close()

    def _grade_whole(self, gold: str, answer: str) -> Verdict:
        """Compare all of ``answer``, of which only names and layout are taken off."""
        gold_name, wanted = without_names(_strip_layout(gold))
        name, given = without_names(_strip_layout(answer))
        if len(gold_name) == len(name) == 1 and gold_name.lower() != name.lower():
            return Verdict(False, "text")  # `x = 3` is another line than `y = 3`
        if "\\" in wanted or "/" in wanted:
            given = _without_rounded(given)
        if given and _same_text(wanted, given):
            return Verdict(True, "text")
        sides = [side.strip() for side in given.split("=") if not VARIABLE.search(side)]
        if len(sides) < 2 or "=" in wanted:
            sides = [given]
        verdict = Verdict(False, "none")
        if len(sides) <= _MAX_SIDES:
            for side in sides:  # of `5+7 = 12`, every side must be right
                verdict = self._compare(wanted, side)
                if not verdict.right:
                    break
        return verdict

    def _compare(self, wanted: str, given: str) -> Verdict:
        """Compare two texts without layout by all three steps."""
        if given and _same_text(wanted, given):
            return Verdict(True, "text")
        wanted_number, given_number = read_number(wanted, gold=True), read_number(given)
        if wanted_number is not None and given_number is not None:
            return Verdict(same_number(wanted_number, given_number), "number")
        if wanted_number is None and is_text(TEXT_COMMAND.sub(r"\1", wanted), given):
            return Verdict(False, "text")
        hopeless = wanted_number is not None and not _MAY_BE_NUMBER.search(given)
        if self._judge is None or hopeless or not _readable(given) or _misleading(wanted, given):
            return Verdict(False, "none")
        equal = self._judge.equal(*_for_math_verify(wanted, given))
        return Verdict(False, "failed") if equal is None else Verdict(equal, "symbolic")


def is_number(gold: str) -> bool:
    """Return whether a gold answer is one number, with or without a name and a unit."""
    return read_number(without_names(_strip_layout(gold))[1], gold=True) is not None


def normalize_answer(answer: str, question: str = "") -> str:
    """Return a text that answers share if they state the same number, or the same words."""
    answer = answer[:MAX_ANSWER]
    if is_sentence(answer) and not is_number(answer):
        value = read_value(answer, is_number=False, question=question)
        answer = value or read_stated(answer) or answer
    text = without_names(_strip_layout(answer))[1]
    if (number := read_number(text)) is not None:
        return f"{number.value}{'%' * number.percent}"
    text = text.replace(" ", "")
    return text.casefold() if text.isalpha() else text


def _for_math_verify(gold: str, answer: str) -> tuple[str, str]:
    """Return both as math-verify must see them: it knows no ``1e5``, and drops a final ``m``."""
    gold, answer = (_EXPONENTIAL.sub(r" \\times 10^{\1}", side) for side in (gold, answer))
    answer = without_unit(answer, gold)
    if "," not in gold:
        answer = _THOUSANDS.sub("", answer)
    last = _LAST_VARIABLE.search(answer)
    ends_in_variable = last and read_unit(last[0]) is None and not answer.endswith("^o")
    if not (ends_in_variable or VARIABLE.search(TEXT_COMMAND.sub("", gold))):
        return gold, answer
    return _LAST_VARIABLE.sub(r"\g<0> \\quad", gold), _LAST_VARIABLE.sub(r"\g<0> \\quad", answer)


def _misleading(gold: str, answer: str) -> bool:
    """Return whether math-verify would miss a base, a repeated value or a row of numbers."""
    if is_number_row(answer):
        return True
    bases = _BASE.search(gold), _BASE.search(answer)
    if bases[0] and bases[1] and bases[0][1] != bases[1][1]:
        return True
    too_many = len(split_list(answer)) > gold.count(",") + 1
    return too_many and not _SEVERAL.search(gold) and not _SEVERAL.search(answer)


def _without_rounded(text: str) -> str:
    r"""Return the exact side of ``\sqrt{3} = 1.73``; other texts as they are."""
    exact, _, last = text.rpartition("=")
    number = read_number(last.strip())
    if number is None or not number.decimal or not _EXACT.fullmatch(exact):
        return text
    return exact.strip()


def _strip_layout(text: str) -> str:
    """Return ``text`` as LaTeX without layout, "the answer is", "####" and "about"."""
    text = text.rpartition("####")[2].replace("{,}", ",")
    text = plain(re.sub(r"(?<=[0-9]),\\! ?(?=[0-9])", ",", text))
    text = _PERCENT.sub("%", text)
    whole = TEXT_COMMAND.fullmatch(text)
    text = latex(whole[1] if whole is not None else text)
    return _ABOUT.sub("= ", text).strip()


def _same_text(gold: str, answer: str) -> bool:
    r"""Compare without spaces; words, such as a name or a choice, also outside of ``\text{}``."""
    if _SPACE.sub("", gold) == _SPACE.sub("", answer):
        return True
    left, right = (TEXT_COMMAND.sub(r"\1", side) for side in (gold, answer))
    if same_words(left, right):
        return True
    left, right = (side.replace(" ", "").strip("()").casefold() for side in (left, right))
    return left == right and left.isalpha()


def _readable(text: str) -> bool:
    """Return whether braces match, so that an answer stays in its box, and nest within reason."""
    braces = depth = 0
    for token in re.findall(r"\\.|[{}()\[\]]", text):
        braces += {"{": 1, "}": -1}.get(token, 0)
        depth += 1 if token in "{([" else -1 if token in "})]" else 0
        if braces < 0 or depth > _MAX_DEPTH:
            return False
    return braces == 0
