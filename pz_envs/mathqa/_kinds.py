"""Tells what kind of text a gold answer of a user's file is: a formula, a list, or neither.

A gold answer is a formula only if it shows so, by LaTeX or by an operator between operands. All
else is text, such as ``U R R D``, ``H2O`` or ``Nf3+``, which algebra would add up and reorder.
Everything here takes text without layout (see ``notation.plain``) and runs in linear time.
"""

import re
from typing import NamedTuple

from pz_envs.mathqa._solutions import split_list
from pz_envs.mathqa._words import TEXT_COMMAND, is_word
from pz_envs.notation import latex

_ARROW = re.compile(r"-+>|=>|<-+>|[→⇒]|\\(?:to|[Rr]ightarrow)(?![A-Za-z])")
_COMMAND = re.compile(r"\\[A-Za-z]+")
_FOREIGN_SIGN = re.compile(r"[^-+*/^=<>!|_A-Za-z0-9 .,'%()\[\]{}]")
_OPERATOR = re.compile(r"[-+*/^=<>!|]|(?:[0-9]|(?<![A-Za-z])[a-z])_")
_MATH_SIGN = re.compile(r"[π∞√∛∜≤≥≠±∪∩∈⌈⌊°]|\b(?:sqrt|sin|cos|tan|ln|log|exp) ?\(|\bpi\b")
_NO_OPERAND = re.compile(r"^(?:[*/^=]|[-+] )|[-+*/^=<>_]$")
_CODE = re.compile(r"(?<![A-Za-z0-9.])[0-9]*[A-Za-z]+[0-9]")
_EXPONENTIAL = re.compile(r"(?<=[0-9.])[eE](?=[+-]?[0-9])")
_CHAINS = (
    r"\w+([-/_])\w+(?:\1\w+)+",  # A-B-C, usr/b/c
    r"[A-Z](?: - [A-Z]){2,}",
    r"[-\w.]+(?: ?\| ?[-\w.]+)+",
    r"[A-Za-z]{2,}-\w+|\w+-[A-Za-z]{2,}",  # AB-12
)
_CHAIN = re.compile(rf"(?![0-9]+[a-z]-)(?:{'|'.join(_CHAINS)})")  # but not 2x-3y-1
_MONOMIAL = re.compile(r"(?:[0-9]+(?:\.[0-9]+)? ?)?[a-z]|[0-9]+(?:\.[0-9]+)? [A-Z]")
_BRACKETS = re.compile(r"(\\\{|[(\[{]) ?(.+?) ?(\\\}|[)\]}])", re.DOTALL)
_COMMA = re.compile(r"[,;、]")


class Items(NamedTuple):
    """A list: its two outer brackets (empty without any), and its items."""

    brackets: str
    items: list[str]

    def fits(self, other: Items) -> bool:
        """Return whether both have as many items, in brackets that mean the same.

        Brackets count only around a pair, which may be an interval.
        """
        if len(self.items) != len(other.items):
            return False
        either = {self.brackets, other.brackets}
        return len(self.items) > 2 or len(either) == 1 or either in ({"", "()"}, {"", "[]"})


def split_words(text: str) -> Items:
    """Split any text at its commas, or at its spaces if it has no comma."""
    brackets, inside = _strip_brackets(text)
    items = _COMMA.split(inside) if _COMMA.search(inside) else inside.split()
    return Items(brackets, [" ".join(item.split()).strip("'\"") for item in items])


def split_values(text: str) -> Items:
    """Split numbers or formulas at the commas, "and" and "or" outside of inner brackets."""
    brackets, inside = _strip_brackets(text)
    return Items(brackets, split_list(inside))


def is_monomial(text: str) -> bool:
    """Return whether ``text`` is one variable, with or without a number before it."""
    return _MONOMIAL.fullmatch(TEXT_COMMAND.sub("", text).strip()) is not None


def is_formula(text: str) -> bool:
    """Return whether ``text`` shows that it is mathematics, by LaTeX or by an operator."""
    text = TEXT_COMMAND.sub("", text).strip()
    if _ARROW.search(text):
        return False
    if _COMMAND.search(text):
        return True
    if _CHAIN.fullmatch(text):
        return False
    written = latex(text)
    rest = _EXPONENTIAL.sub("", _COMMAND.sub(" ", written))
    if not (_OPERATOR.search(rest) or _MATH_SIGN.search(text)):
        return False
    if _FOREIGN_SIGN.search(rest) or _NO_OPERAND.search(written) or _CODE.search(rest):
        return False
    names = re.findall("[A-Za-z]{2,}", rest)
    if any(len(name) > 3 or (len(name) == 3 and is_word(name)) for name in names):
        return False
    return "^" in rest or not any(name.isupper() for name in names)


def _strip_brackets(text: str) -> tuple[str, str]:
    """Return the brackets that enclose all of ``text``, and what is inside them."""
    match = _BRACKETS.fullmatch(text)
    if match is None:
        return "", text
    depth = 0
    for sign in match[2]:
        depth += (sign in "([{") - (sign in ")]}")
        if depth < 0:  # as in `(0, 1) U (2, 3)`
            return "", text
    return match[1][-1] + match[3][-1], match[2]
