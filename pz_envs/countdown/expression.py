r"""Read an arithmetic expression exactly: our own parser and fractions, never Python's ``eval``.

Grammar: whole numbers, each with a sign before it if need be, ``+ - * /`` with the usual
precedence, brackets of any kind. Also read as the four operators: ``× x · ÷ : − –``, look-alikes of
these, and LaTeX's ``\times \cdot \div \frac``. Layout around it (``$``, a code fence, bold, a full
stop, "Answer:") is taken off. There is no power, no decimal point and no implied multiplication.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from fractions import Fraction

from pz_envs.notation import plain

MAX_LENGTH = 300
"""Characters that an expression may have; longer ones are refused unread."""

MAX_DEPTH = 20
"""Parentheses that may be open at once."""

_SAME = str.maketrans("×·⋅∗＊•∙✕✖⨯÷:[]{}", "*" * 10 + "//()()")
_TIMES = re.compile(r"\\(?:times|cdot|ast)(?![A-Za-z])|(?<![A-Za-z])[xX](?![A-Za-z])")
_DRESS = re.compile(r"\\(?:(?:text|math)[a-z]*|boxed|(?=[{}]))(?![A-Za-z])")
_SHORT_FRACTION = re.compile(r"\\[cdt]?frac ?([0-9]) ?([0-9])")
_FRACTION = re.compile(r"\\[cdt]?frac ?\{([^{}]*)\} ?\{([^{}]*)\}")
_TOKEN = re.compile(r"\s*(?:([0-9]{1,9}(?![0-9]))|([-+*/()]))")


class ExpressionError(ValueError):
    """The text is no expression; the message says where reading stopped."""


@dataclass(frozen=True, slots=True)
class Expression:
    """A read expression: its exact value (None after a division by zero) and its numbers."""

    value: Fraction | None
    numbers: tuple[int, ...]


def parse_expression(text: str, target: int | None = None) -> Expression:
    """Read and evaluate ``text``.

    With a ``target``, ``= target`` may follow or ``target =`` stand before; any other ``=`` is an
    error.

    Raises:
        ExpressionError: ``text`` is not an expression of the grammar, or is too long or deep.
    """
    if len(text) > MAX_LENGTH:
        raise ExpressionError(f"it is {len(text)} characters long; {MAX_LENGTH} are allowed")
    written = _TIMES.sub("*", _DRESS.sub("", plain(text))).replace("\\div", "/")
    written = _SHORT_FRACTION.sub(r"(\1/\2)", written)
    for _ in range(MAX_DEPTH):
        written, changed = _FRACTION.subn(r"((\1)/(\2))", written)
        if not changed:
            break
    body, equals, other = written.translate(_SAME).replace("==", "=").partition("=")
    if equals and body.strip(" ()") == str(target):
        body, other = other, body
    if equals and (target is None or other.strip(" ()") != str(target)):
        raise ExpressionError("beside `=` only the target itself may stand")
    tokens = _split_tokens(body)
    return Expression(evaluate(tokens), tuple(int(token) for token in tokens if token.isdigit()))


def _split_tokens(text: str) -> list[str]:
    tokens: list[str] = []
    position = 0
    text = text.rstrip()
    while position < len(text):
        match = _TOKEN.match(text, position)
        if match is None:
            rest = text[position:].lstrip()
            raise ExpressionError(f"unexpected {rest[:12]!a}")
        tokens.append(match[1] or match[2])
        position = match.end()
    return tokens


def evaluate(tokens: Sequence[str], *, most_signs: int = 1) -> Fraction | None:
    """Return the exact value of an expression; None after a division by zero.

    Args:
        tokens: whole numbers, ``+ - * /`` and parentheses.
        most_signs: how many signs may stand before an operand.

    Raises:
        ExpressionError: the tokens are no expression.
    """
    reader = _Reader(tokens, most_signs)
    value = reader.sum(0)
    if reader.position < len(tokens):
        raise ExpressionError(f"unexpected `{tokens[reader.position]}`")
    return value


class _Reader:
    """Recursive descent over tokens; a value of None means that a division by zero happened."""

    def __init__(self, tokens: Sequence[str], most_signs: int) -> None:
        self.tokens = tokens
        self.most_signs = most_signs
        self.position = 0

    def sum(self, depth: int) -> Fraction | None:
        value = self.product(depth)
        while (operator := self._next_of("+-")) is not None:
            value = combine(value, operator, self.product(depth))
        return value

    def product(self, depth: int) -> Fraction | None:
        value = self.atom(depth)
        while (operator := self._next_of("*/")) is not None:
            value = combine(value, operator, self.atom(depth))
        return value

    def atom(self, depth: int) -> Fraction | None:
        negative = False
        for _ in range(self.most_signs):
            if (sign := self._next_of("+-")) is None:
                break
            negative ^= sign == "-"
        value = self._unsigned(depth)
        return combine(Fraction(0), "-", value) if negative else value

    def _unsigned(self, depth: int) -> Fraction | None:
        if self.position == len(self.tokens):
            raise ExpressionError("it ends where a number should follow")
        token = self.tokens[self.position]
        self.position += 1
        if token.isdigit():
            return Fraction(int(token))
        if token != "(":
            raise ExpressionError(f"`{token}` where a number or `(` should be")
        if depth == MAX_DEPTH:
            raise ExpressionError(f"more than {MAX_DEPTH} parentheses are open at once")
        value = self.sum(depth + 1)
        if self._next_of(")") is None:
            raise ExpressionError("a parenthesis is not closed")
        return value

    def _next_of(self, wanted: str) -> str | None:
        if self.position < len(self.tokens) and self.tokens[self.position] in wanted:
            self.position += 1
            return self.tokens[self.position - 1]
        return None


def combine(left: Fraction | None, operator: str, right: Fraction | None) -> Fraction | None:
    """Return ``left operator right``; None for a division by zero or when either side is None."""
    if left is None or right is None:
        return None
    match operator:
        case "+":
            return left + right
        case "-":
            return left - right
        case "*":
            return left * right
        case _:
            return left / right if right else None
