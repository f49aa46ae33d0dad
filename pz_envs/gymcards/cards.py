"""What the games share: playing cards, pictures of the table, and the base of the environments.

A deck is infinite: every card is drawn from all 52, whatever was drawn before. Jack, queen and
king count 10 and the ace 1; what else an ace may count is Blackjack's own business.

Pictures are for models that see: plain numpy, no fonts, no image library. Every picture has the
same size, so that those of many environments stack. Characters are 5 x 7 dots; a glyph is seven
digits to the base 32, one a row, whose bits are the dots.
"""

import functools
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np
from numpy.typing import NDArray

from pz_envs.errors import EnvError
from pz_envs.textenv import Info, Outcome, ReplyFormat, TextEnv

_RANKS = {1: "A", 11: "J", 12: "Q", 13: "K"}
_SUITS = "CDHS"
_SUIT_SIGNS = "♣♦♥♠"
_EZPOINTS_FACTORS = (2, 3, 4, 6)

HEIGHT, WIDTH = 240, 320
"""Pixels of every picture."""

_GLYPHS = {
    **{"0": "EHJLPHE", "1": "4C4444E", "2": "EH1248V", "3": "V2421HE", "4": "26AIV22"},
    **{"5": "VGU11HE", "6": "68GUHHE", "7": "V124888", "8": "EHHEHHE", "9": "EHHF12C"},
    **{"A": "EHHVHHH", "C": "EHGGGHE", "D": "SIHHHIS", "E": "VGGUGGV", "G": "EHGNHHF"},
    **{"J": "72222IC", "K": "HIKOKIH", "L": "GGGGGGV", "N": "HHPLJHH", "O": "EHHHHHE"},
    **{"Q": "EHHHLID", "R": "UHHUKIH", "T": "V444444", "U": "HHHHHHE", "Y": "HHA4444"},
    **{"+": "044V440", "-": "000V000", "*": "04LEL40", "/": "01248G0", "(": "2488842"},
    **{")": "8422248", "=": "00V0V00", "_": "000000V", "?": "EH12404", " ": "0000000"},
    **{"♣": "EELVL4E", "♦": "04EVE40", "♥": "0AVVE40", "♠": "04EVVLE"},
}
_DOT = 3
_LINE, _ROW, _CARD = 33, 84, 56  # heights of a line and of a row of cards, width of a card
_LINE_CHARACTERS = (WIDTH - 16) // (6 * _DOT)
_FELT, _PAPER, _BACK = (16, 96, 56), (255, 255, 255), (40, 60, 160)
_RED, _BLACK = (200, 0, 0), (0, 0, 0)


@dataclass(frozen=True, slots=True)
class Card:
    """A card by its number in the deck: ``index`` in [0, 52), four suits of thirteen ranks."""

    index: int

    @property
    def rank(self) -> int:
        """Ace 1, jack 11, queen 12, king 13."""
        return self.index % 13 + 1

    @property
    def value(self) -> int:
        """What the card counts: 1 to 10."""
        return min(self.rank, 10)

    def __str__(self) -> str:
        """Rank and suit, e.g. ``KH`` or ``10S``."""
        return f"{_RANKS.get(self.rank, self.rank)}{_SUITS[self.index // 13]}"


def shown(cards: Sequence[Card]) -> str:
    """Return the cards' names with spaces between."""
    return " ".join(map(str, cards))


def draw(rng: np.random.Generator, count: int) -> tuple[Card, ...]:
    """Return ``count`` cards of an infinite deck."""
    return tuple(Card(int(index)) for index in rng.integers(0, 52, count))


def deal_ezpoints(rng: np.random.Generator) -> tuple[Card, ...]:
    """Return two cards that make 12 by a sum or a product, as the original deals them.

    The first has rank 2 to 13; the second completes a product when the first divides 12 and a coin
    says so, else a sum; another coin swaps them.
    """
    rank = int(rng.integers(2, 14))
    value = min(rank, 10)
    by_product = value in _EZPOINTS_FACTORS and rng.random() <= 0.5
    other = 12 // value if by_product else 12 - value
    first, second = (
        Card(13 * int(suit) + number - 1)
        for suit, number in zip(rng.integers(0, 4, 2), (rank, other), strict=True)
    )
    return (second, first) if rng.random() <= 0.5 else (first, second)


def picture(rows: Sequence[str | Sequence[Card | None]]) -> NDArray[np.uint8]:
    """Return [240, 320, 3] uint8 RGB: lines of text and rows of cards, from the top.

    A card that is None lies face down. Cards of a long row overlap; a long text goes on below.
    """
    pixels = np.full((HEIGHT, WIDTH, 3), _FELT, np.uint8)
    top = 2
    for row in rows:
        if isinstance(row, str):
            for start in range(0, len(row), _LINE_CHARACTERS):
                _write(pixels, row[start : start + _LINE_CHARACTERS], top + 6, 8, _PAPER)
                top += _LINE
            continue
        step = min(_CARD + 8, (WIDTH - 16 - _CARD) // max(len(row) - 1, 1))
        for number, card in enumerate(row):
            _lay(pixels, card, top, 8 + number * step)
        top += _ROW
    return pixels


def _lay(pixels: NDArray[np.uint8], card: Card | None, top: int, left: int) -> None:
    bottom, right = top + _ROW - 4, left + _CARD
    pixels[top:bottom, left:right] = _BLACK  # the rim
    pixels[top + 1 : bottom - 1, left + 1 : right - 1] = _BACK if card is None else _PAPER
    if card is None:
        _write(pixels, "?", top + 30, left + 21, _PAPER)
        return
    rank, suit = str(card)[:-1], _SUIT_SIGNS[card.index // 13]
    colour = _RED if suit in "♦♥" else _BLACK
    _write(pixels, rank, top + 8, left + 5, colour)
    _write(pixels, suit, top + 44, left + 5, colour)


def _write(
    pixels: NDArray[np.uint8], text: str, top: int, left: int, colour: tuple[int, int, int]
) -> None:
    for number, character in enumerate(text):
        x = left + number * 6 * _DOT
        pixels[top : top + 7 * _DOT, x : x + 5 * _DOT][_mask(character)] = colour


@functools.cache
def _mask(character: str) -> NDArray[np.bool_]:
    """Return which pixels [21, 15] of a character's box are drawn."""
    rows = [int(digit, 32) for digit in _GLYPHS[character]]
    dots = np.array([[row >> (4 - bit) & 1 for bit in range(5)] for row in rows], np.bool_)
    return dots.repeat(_DOT, 0).repeat(_DOT, 1)


class GymCardsEnv(TextEnv):
    """Base of the four games: commands that can be declined, pictures, snapshots of one game only.

    A game sets ``_label``, which names what its snapshots fit, and implements ``_rows``, ``_state``
    and ``_resume`` beside what every ``TextEnv`` has.

    Args:
        admissible_commands: whether info lists them.
        image: whether ``info["extra"]["image"]`` holds a picture, [240, 320, 3] uint8 RGB.
        reply_format: see ``TextEnv``.
        render_mode: see ``TextEnv``.
    """

    family: ClassVar[str] = "gymcards"
    can_snapshot: ClassVar[bool] = True
    _reset_options = ("expert",)
    _label: str

    def __init__(
        self,
        *,
        admissible_commands: bool = True,
        image: bool = False,
        reply_format: ReplyFormat = "auto",
        render_mode: str | None = None,
    ) -> None:
        super().__init__(reply_format=reply_format, render_mode=render_mode)
        self._listed = admissible_commands
        self._image = image

    def state_key(self) -> str:
        """Return all that the game's further course depends on."""
        return json.dumps(self._state())

    def _rows(self, over: bool) -> Sequence[str | Sequence[Card | None]]:
        """Return what a picture shows, see ``picture``."""
        raise NotImplementedError

    def _state(self) -> Sequence[Any]:
        """Return the game's state as plain JSON values."""
        raise NotImplementedError

    def _resume(self, state: Sequence[Any]) -> None:
        """Take up a state that ``_state`` returned."""
        raise NotImplementedError

    def _info(self, outcome: Outcome, *, format_error: bool) -> Info:
        info = super()._info(outcome, format_error=format_error)
        if self._image:
            info["extra"]["image"] = picture(self._rows(outcome.terminated))
        return info

    def _save(self) -> bytes:
        return json.dumps([self._label, *self._state()]).encode()

    def _load(self, engine: bytes, header: Mapping[str, Any]) -> None:
        label, *state = json.loads(engine)
        if label != self._label:
            raise EnvError(f"this snapshot is of {label}, the environment {self._label}")
        self._resume(state)
