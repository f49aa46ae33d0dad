"""Commands that no template of the grammar spells out with the names of the things in reach.

Each function reads what the game shows and proposes commands, some as a template and the names that
fill it. The lists keep those that have an effect.
"""

import itertools
import re
import string
from collections.abc import Collection, Iterable, Iterator, Mapping

from pz_envs.jericho.grammar import BOOK_ENTRY, HOLE

Sentence = tuple[str, tuple[str, ...]]
"""A template and the names that fill it."""

SPELL_LISTS = frozenset(("spells", "chants", "memory"))
"""Commands that print the spells which the player knows."""
DIRECTION = re.compile(r"(?:north|south)(?:east|west)?|east|west|[ns][ew]|up|down")

_KNOWN_SPELL = re.compile(r"\b(?!(?:no|any|a|the|other)\b)([a-z]+) (?:spell|chant)\b")
_KEYPAD = re.compile(r"(?i)\b(?:key ?pad|numbered|buttons|digits)\b")
"""Words for a thing whose parts are numbers, which no dictionary has as nouns."""
_CLUE = re.compile(r"\b(\d{2,6})\b|[\"']([A-Za-z]{3,})[.!]?[\"']|\b([A-Z]{3,})\b")
_ORDERS = ("follow me", "hello", "north", "south", "east", "west", "up", "down")


def spell_books(descriptions: Mapping[str, str], known: str = "") -> dict[str, str]:
    """Return each spell's name with the book or scroll that has it; "" for one only in memory.

    Args:
        descriptions: of the things in reach, by name.
        known: the game's reply to one of ``SPELL_LISTS``.
    """
    books = {
        spell: book for book in descriptions for spell in BOOK_ENTRY.findall(descriptions[book])
    }
    return dict.fromkeys(_KNOWN_SPELL.findall(known), "") | books


def castings(spell: str, target: str) -> list[Sentence]:
    """Return the ways to cast a spell on a thing. Most spells must be learned before each use."""
    return [(f"{spell} {HOLE}", (target,)), (f"learn {spell}. {spell} {HOLE}", (target,))]


def spells(books: Mapping[str, str], targets: Iterable[str]) -> Iterator[Sentence]:
    """Yield the sentences that learn a spell, or cast it alone, on a thing or on another spell."""
    for spell in books:
        yield from ((text, ()) for text in (spell, f"learn {spell}", f"learn {spell}. {spell}"))
    for spell, target in itertools.product(books, dict.fromkeys([*targets, *books])):
        if spell != target:
            yield from castings(spell, target)


def keys(texts: Iterable[str]) -> Iterator[Sentence]:
    """Yield the sentences that press a digit, if one of the texts tells of a keypad."""
    if any(_KEYPAD.search(text) for text in texts):
        for text in (f"press {HOLE}", f"press button {HOLE}"):
            yield from ((text, (digit,)) for digit in string.digits)


def pushes(held: Mapping[str, bool], working: Collection[str]) -> Iterator[Sentence]:
    """Yield the sentences that push a thing through an exit.

    Args:
        held: the things in reach, and whether each is held.
        working: commands that have an effect here; the directions among them are the exits.
    """
    for way in filter(DIRECTION.fullmatch, working):
        yield from ((f"push {HOLE} {way}", (name,)) for name in held if not held[name])


def clues(text: str) -> list[str]:
    """Return the numbers of a text, and the words that it quotes or writes in capitals."""
    return [next(filter(None, groups)).lower() for groups in _CLUE.findall(text)]


def uses_of_clues(words: Iterable[str], fixtures: Collection[str]) -> Iterator[str]:
    """Yield the commands that say a word, or enter a number into one of the ``fixtures``."""
    for word in words:
        if word.isdigit():
            yield from (f"{verb} {word}" for verb in ("type", "dial", "press"))
            yield from (f"{verb} {x} to {word}" for verb in ("turn", "set") for x in fixtures)
        else:
            yield from (word, f"say {word}", f'say "{word}"', f"type {word}")


def talk(person: str, topics: Iterable[str], held: Mapping[str, bool]) -> Iterator[str]:
    """Yield the commands that ask a person about a topic, or give an order.

    Args:
        person: who is addressed.
        topics: nouns that the player has read.
        held: the things in reach, and whether each is held.
    """
    yield from (f"{person}, {order}" for order in _ORDERS)
    for name in held:
        if name != person and not held[name]:
            yield from (f"{person}, {verb} {name}" for verb in ("give me", "take", "open", "push"))
    yield from (f"ask {person} about {topic}" for topic in topics)


def walls() -> list[str]:
    """Return the commands that look for a secret door; no text names a room's walls."""
    return [f"push {side} wall" for side in ("north", "south", "east", "west")]
