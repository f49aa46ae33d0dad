"""EZPoints and Points24: build a formula of the cards symbol by symbol, then say ``=``.

Rules of RL4VLM's gym_cards: a symbol pays 0; a number that is on no remaining card pays -1, leaves
a blank in the formula, and play goes on; ``=`` ends the episode with +10 when the formula makes
the target of all cards, else -1; a symbol sent when the formula is already longer than the limit
is not read and ends the episode with -1.

Two things differ on purpose. A reply that is no symbol of the game is treated like a refused
number (the original plays a random symbol). A formula is read as arithmetic in exact fractions;
the original evaluates its text as Python floats, where ``8/(3-8/3)`` misses 24 and the neighbours
``2 4`` and ``* *`` are read as 24 and a power.

A formula is a tuple of symbols: whole numbers, ``+ - * / ( )``, and ``_`` where a symbol was
refused, which counts as a place but not for the value. Numbers side by side are no formula and
neither are ``* *`` and ``/ /``; signs may stand before an operand.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from fractions import Fraction
from typing import Any, Literal

from pz_envs._arguments import check_choice
from pz_envs.countdown.expression import ExpressionError, evaluate
from pz_envs.countdown.puzzles import solve
from pz_envs.errors import EnvError
from pz_envs.gymcards.cards import Card, GymCardsEnv, deal_ezpoints, draw, shown
from pz_envs.seeding import generator
from pz_envs.textenv import Outcome, ReplyFormat

_SAME = str.maketrans("×·∗＊÷／−–－＋（）＝", "****//---+()=")
_DEALS = ("original", "solvable")
_ATTEMPTS = 1000
_SYMBOL = re.compile(r"\d+|\D")
_NEW_PAIRS = 2  # four operands never need more pairs of parentheses

BLANK = "_"
"""What a refused symbol leaves behind."""


@dataclass(frozen=True, slots=True)
class _Game:
    """What to make, of which symbols besides numbers; a formula may have ``limit`` symbols."""

    target: int
    operators: str
    limit: int


_GAMES = {"ezpoints": _Game(12, "+*", 5), "points24": _Game(24, "+-*/()", 20)}


class PointsEnv(GymCardsEnv):
    """Cards in, one symbol of a formula out; score 1 and success when the formula is right.

    Args:
        game: ``"ezpoints"`` (two cards, 12, ``+ *``) or ``"points24"`` (four cards, 24,
            ``+ - * / ( )``).
        deal: in Points24, ``"original"`` also deals unsolvable hands; ``"solvable"`` does not.
            EZPoints hands always have a solution.
        admissible_commands: whether info lists the symbols that are not refused.
        image: put a 240×320 RGB picture into ``info["extra"]["image"]``. Its type is uint8.
        reply_format: see ``TextEnv``.
        render_mode: see ``TextEnv``.

    Raises:
        ConfigError: no such game or deal.
    """

    fully_observed = True

    def __init__(
        self,
        *,
        game: str = "points24",
        deal: Literal["original", "solvable"] = "original",
        admissible_commands: bool = True,
        image: bool = False,
        reply_format: ReplyFormat = "auto",
        render_mode: str | None = None,
    ) -> None:
        super().__init__(
            admissible_commands=admissible_commands,
            image=image,
            reply_format=reply_format,
            render_mode=render_mode,
        )
        check_choice("game", game, _GAMES)
        check_choice("deal", deal, _DEALS)
        self._game = _GAMES[game]
        self._label = game
        self._deal = deal
        self._cards: tuple[Card, ...] = ()
        self._left: tuple[int, ...] = ()
        self._formula: tuple[str, ...] = ()
        self._plan: tuple[str, ...] = ()  # the expert's, from the last time it was asked

    def expert_action(self) -> str | None:
        """Return the best next symbol: towards a right formula, else ``=``, which loses least.

        Exhaustive: ``=`` before the formula is right means that no completion of it is.
        """
        if self._outcome is None or self._outcome.terminated:
            return None
        done = len(self._formula)
        if self._plan[:done] != self._formula or not self._plan:
            self._plan = self._formula + self._ending()
        return (*self._plan, "=")[done]

    def _ending(self) -> tuple[str, ...]:
        """Return symbols that make the formula right; none when it is, or when nothing does."""
        game = self._game
        solution = solve([card.value for card in self._cards], game.target)
        if solution is None:
            return ()
        if not self._formula:
            return tuple(_SYMBOL.findall(solution))
        room = game.limit - len(self._formula)
        return completion(self._formula, self._left, game.target, room, game.operators) or ()

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        game = self._game
        self._cards = self._deal_cards(seed)
        self._left = tuple(card.value for card in self._cards)
        self._formula = ()
        self._task_id = f"{self._label}/{'-'.join(map(str, self._cards))}"
        self._max_score = 1.0
        self._plan = ()
        symbols = " ".join(game.operators)
        self._instruction = (
            f"Make {game.target} of the numbers on the cards, each used exactly once; J, Q and K "
            f"count 10, A counts 1. Answer one symbol at a time: a number, {symbols} or =, which "
            f"ends the formula. A refused symbol leaves {BLANK} in the formula, which may have "
            f"{game.limit} symbols."
        )
        return self._continue("", reward=0.0, valid=True)

    def _deal_cards(self, seed: int) -> tuple[Card, ...]:
        rng = generator(self._label, seed)
        if self._label == "ezpoints":
            return deal_ezpoints(rng)
        for _ in range(_ATTEMPTS):
            cards = draw(rng, 4)
            if self._deal == "original" or solve([card.value for card in cards], 24) is not None:
                return cards
        raise EnvError(f"no solvable hand in {_ATTEMPTS} deals; reset with another seed")

    def _advance(self, command: str) -> Outcome:
        symbol = command.translate(_SAME).strip("'\"` ")
        if self._too_long():
            return self._cut()
        if symbol == "=":
            return self._evaluate()
        if symbol.isascii() and symbol.isdigit() and len(symbol) <= 2:
            return self._number(int(symbol))
        if len(symbol) == 1 and symbol in self._game.operators:
            self._formula += (symbol,)
            return self._continue("", reward=0.0, valid=True)
        allowed = " ".join(self._game.operators)
        return self._refuse(f"{command[:40]!r} is no symbol; allowed are 1 to 10, {allowed} and =.")

    def _unreadable(self, last: Outcome, complaint: str) -> Outcome:
        return self._cut() if self._too_long() else self._refuse(complaint)

    def _number(self, number: int) -> Outcome:
        if number not in self._left:
            return self._refuse(f"{number} is on no remaining card.")
        at = self._left.index(number)
        self._left = self._left[:at] + self._left[at + 1 :]
        self._formula += (str(number),)
        return self._continue("", reward=0.0, valid=True)

    def _refuse(self, complaint: str) -> Outcome:
        self._formula += (BLANK,)
        return self._continue(f"{complaint} ", reward=-1.0, valid=False)

    def _evaluate(self) -> Outcome:
        made = value(self._formula)
        right = not self._left and made == self._game.target
        if right:
            message = "Correct."
        elif made is None:
            message = "That is no formula with a value."
        elif self._left:
            message = f"It makes {made}, and cards are left."
        else:
            message = f"It makes {made}."
        return Outcome(
            f"{message} {self._statement()}",
            score=float(right),
            reward=10.0 if right else -1.0,
            terminated=True,
            success=right,
            extra=self._extra(cut=False),
        )

    def _too_long(self) -> bool:
        return len(self._formula) > self._game.limit

    def _cut(self) -> Outcome:
        return Outcome(
            f"The formula is too long. {self._statement()}",
            score=0.0,
            reward=-1.0,
            terminated=True,
            valid=False,
            extra=self._extra(cut=True),
        )

    def _continue(self, complaint: str, *, reward: float, valid: bool) -> Outcome:
        numbers = (str(number) for number in dict.fromkeys(self._left))
        commands = (*numbers, *self._game.operators, "=")
        return Outcome(
            complaint + self._statement(),
            score=0.0,
            reward=reward,
            valid=valid,
            admissible_commands=commands if self._listed else None,
            extra=self._extra(cut=False),
        )

    def _statement(self) -> str:
        numbers = " ".join(str(card.value) for card in self._cards)
        formula = " ".join(self._formula) or "(empty)"
        return f"Cards: {shown(self._cards)}. Numbers: {numbers}. Formula: {formula}"

    def _extra(self, *, cut: bool) -> dict[str, Any]:
        return {
            "cards": [str(card) for card in self._cards],
            "numbers": [card.value for card in self._cards],
            "formula": list(self._formula),
            "cut": cut,
        }

    def _rows(self, over: bool) -> Sequence[str | Sequence[Card]]:
        return self._cards, "".join(self._formula)

    def _state(self) -> Sequence[Any]:
        return [card.index for card in self._cards], self._left, self._formula

    def _resume(self, state: Sequence[Any]) -> None:
        cards, left, formula = state
        self._cards = tuple(map(Card, cards))
        self._left, self._formula = tuple(left), tuple(formula)
        self._plan = ()


def value(formula: Sequence[str]) -> Fraction | None:
    """Return what a formula is worth; None when it is malformed or divides by zero."""
    symbols = [symbol for symbol in formula if symbol != BLANK]
    try:
        return evaluate(symbols, most_signs=len(symbols))
    except ExpressionError:
        return None


def completion(
    formula: tuple[str, ...], numbers: tuple[int, ...], target: int, room: int, operators: str
) -> tuple[str, ...] | None:
    """Return symbols that complete ``formula`` to the target, or None when nothing does.

    Exhaustive up to parentheses that change no value.

    Args:
        formula: what stands already.
        numbers: the numbers that are left; each has to be used once.
        target: what the whole must be worth.
        room: how many symbols may be added.
        operators: the symbols besides numbers that the game has; parentheses if it has ``(``.
    """
    shape = _shape(formula)
    if shape is None:
        return None
    joins = [symbol for symbol in operators if symbol not in "()"]
    pairs = _NEW_PAIRS if "(" in operators else 0
    endings = _endings(*shape, tuple(sorted(numbers)), room, joins, pairs)
    return next((ending for ending in endings if value(formula + ending) == target), None)


def _shape(formula: Sequence[str]) -> tuple[bool, int] | None:
    """Return whether an operand is due and how many parentheses are open; None if malformed."""
    operand_due, depth = True, 0
    for symbol in formula:
        if symbol == BLANK:
            continue
        if operand_due:
            if symbol in ("*", "/", ")"):
                return None
            depth += symbol == "("
            operand_due = symbol in ("(", "+", "-")
        elif symbol == ")":
            depth -= 1
            if depth < 0:
                return None
        elif symbol in ("+", "-", "*", "/"):
            operand_due = True
        else:
            return None
    return operand_due, depth


def _endings(
    operand_due: bool,
    depth: int,
    numbers: tuple[int, ...],
    room: int,
    joins: Sequence[str],
    pairs: int,
) -> Iterator[tuple[str, ...]]:
    """Yield every ending of the shape, plain ones first."""
    if not numbers and not operand_due:
        if depth <= room:
            yield (")",) * depth
        return
    if not numbers or room <= 0:
        return
    if operand_due:
        for number in dict.fromkeys(numbers):
            at = numbers.index(number)
            rest = numbers[:at] + numbers[at + 1 :]
            for ending in _endings(False, depth, rest, room - 1, joins, pairs):
                yield (str(number), *ending)
        if pairs and len(numbers) > 1:
            for ending in _endings(True, depth + 1, numbers, room - 1, joins, pairs - 1):
                yield ("(", *ending)
        return
    for join in joins:
        for ending in _endings(True, depth, numbers, room - 1, joins, pairs):
            yield (join, *ending)
    if depth:
        for ending in _endings(False, depth - 1, numbers, room - 1, joins, pairs):
            yield (")", *ending)
