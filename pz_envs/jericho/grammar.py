"""What a story's parser knows: its command templates, and the names of the things in reach.

A story file lists, for each verb, the sentences its parser accepts and the action each stands for.
Two templates with the same action and the same kinds of objects ("put X in Y", "insert X in Y")
reach the same routine, so only one needs trying; two templates with the same kinds of objects
accept and refuse the same names. Three table formats are read: Inform's grammar versions 1 and 2,
and the Infocom tables of version-3 games; their layouts are those of The Inform Technical Manual
and of the ztools documentation. A table that fits none of them yields no knowledge, never a guess:
every template then stands for itself.

Names come from the room's description, the inventory and the object tree around the player, and
from the descriptions of these things; the game's own dictionary says which words are nouns or
adjectives, so no language parser is needed.
"""

import functools
import itertools
import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from pz_envs.jericho.commands import was_refused
from pz_envs.jericho.objects import read_word

_ALPHABETS = ("abcdefghijklmnopqrstuvwxyz", "ABCDEFGHIJKLMNOPQRSTUVWXYZ")
_PUNCTUATION = " ^0123456789.,!?_#'\"/\\-:()"
_INFOCOM_CHECKS = 8 | 4 | 2
"""Flags of an object in Infocom's tables: take it first, may be many, must be held."""
_ACTION_BITS = 0x3FF
"""Inform marks an action whose objects are swapped in a higher bit."""
HOLE = "OBJ"
ALL = "all"
_WORD = re.compile(r"[a-z0-9'-]+")
_STOP_WORDS = """
a all an and another any both but by down each east else every everything except for from he her him
his i in inside into it its me my myself no north northeast northwest not of off on one onto or
other out outside over she some south southeast southwest that the their them then these this those
three to two under up us we west with you your yourself d e n ne nw s se sw u w
"""
_NOT_THINGS = frozenset(_STOP_WORDS.split())
_DARK = re.compile(r"(?i)pitch[- ](?:black|dark)|too dark|darkness|(?:is|'s) (?:\w+ )?dark\b")
_LIGHTS = ("light", "lights", "lamp", "lantern", "flashlight", "torch")
BOOK_ENTRY = re.compile(r"\b([a-z]+) (?:spell|chant)(?::| \()")
"""An entry of a spell book; its name is a verb that no grammar table has in some games."""
_WHICH = re.compile(r"(?is)\bwhich\b.{0,40}\bdo you mean\b([^?]*)")
_MOST_PARTS = 4
"""Things in one state that only another thing's description names."""
# Lower is plainer: the parser's own choices, nouns, names of the tree, adjectives.
_CHOICE, _NOUN, _NAME, _ADJECTIVE = -1, 0, 1, 2


@dataclass(frozen=True, slots=True)
class Template:
    """One command template and what the story's grammar says of it."""

    text: str
    """Words and up to two ``OBJ`` holes, e.g. ``put OBJ in OBJ``."""
    signature: int | None
    """Stands for the kinds of objects the parser wants: equal ones accept the same names."""
    many: tuple[bool, ...]
    """Whether each ``OBJ`` hole may be filled with ``all``."""
    actions: frozenset[int] = frozenset()
    """Numbers of the actions that it may stand for; empty where the grammar is not known."""


@dataclass(frozen=True, slots=True)
class Surroundings:
    """What the engine shows of the current state."""

    look: str
    inventory: str
    here: tuple[str, ...]
    """Names of the objects in the player's location, all levels down."""
    carried: tuple[str, ...]
    """Names of the objects the player holds, all levels down."""


@dataclass(frozen=True, slots=True)
class Vocabulary:
    """The words that the game's parser takes for things."""

    nouns: frozenset[str]
    adjectives: frozenset[str]
    length: int

    def words(self, text: str) -> Sequence[tuple[str, int]]:
        """Return the nouns and adjectives in ``text`` with their rank."""
        return _ranked_words(self, text)


@functools.lru_cache(maxsize=8192)
def _ranked_words(vocabulary: Vocabulary, text: str) -> tuple[tuple[str, int], ...]:
    ranks = ((vocabulary.nouns, _NOUN), (vocabulary.adjectives, _ADJECTIVE))
    words = [word for word in _WORD.findall(text.lower()) if word not in _NOT_THINGS]
    ranked = (
        (word, next((rank for known, rank in ranks if word[: vocabulary.length] in known), None))
        for word in words
    )
    return tuple((word, rank) for word, rank in ranked if rank is not None)


@dataclass(frozen=True, slots=True)
class _Token:
    """A hole (``kind`` is set) or a literal (any word whose number is in ``words``)."""

    kind: object = None
    many: bool = False
    words: frozenset[int] = frozenset()


@dataclass(frozen=True, slots=True)
class _Line:
    action: int
    tokens: tuple[_Token, ...]


@dataclass(frozen=True, slots=True)
class _Grammar:
    """Lines by verb number, and the numbers of verbs and literal words."""

    verbs: dict[str, tuple[_Line, ...]]
    literals: dict[str, int]
    word_length: int

    def lines(self, template: str) -> list[_Line]:
        """Return the lines that ``template`` spells out, in the parser's order."""
        verb, *rest = template.split()
        numbers: list[int | None] = []
        for word in rest:
            if word == HOLE:
                numbers.append(None)
                continue
            number = self.literals.get(word[: self.word_length])
            if number is None:
                return []
            numbers.append(number)
        return [
            line
            for line in self.verbs.get(verb[: self.word_length], ())
            if len(line.tokens) == len(numbers)
            and all(
                token.kind is not None if number is None else number in token.words
                for token, number in zip(line.tokens, numbers, strict=True)
            )
        ]


def read_templates(
    story: bytes, templates: Iterable[str], rank: Callable[[str], object]
) -> tuple[Template, ...]:
    """Return the templates worth trying, one for each action and kinds of objects.

    Args:
        story: the whole story file.
        templates: command templates with at most two ``OBJ`` holes.
        rank: sort key of a template's text; the lowest of several synonyms stands for them.
    """
    grammar = _read(story)
    groups: dict[object, list[tuple[str, list[_Line]]]] = {}
    for text in dict.fromkeys(templates):
        lines = grammar.lines(text)
        holes = text.split().count(HOLE)
        key: object = tuple((line.action, _kinds(line)) for line in lines) if lines else text
        groups.setdefault((holes, key), []).append((text, lines))
    chosen = []
    signatures: dict[object, int] = {}
    for group in groups.values():
        group.sort(key=lambda item: (rank(item[0]), item[0]))
        text, lines = group[0]
        kinds = tuple(_kinds(line) for line in lines)
        chosen.append(
            Template(
                text=text,
                signature=signatures.setdefault(kinds, len(signatures)) if lines else None,
                many=_many(lines, text.split().count(HOLE)),
                actions=frozenset(line.action & _ACTION_BITS for line in lines),
            )
        )
    return tuple(chosen)


def fill_text(text: str, names: Sequence[str]) -> str:
    """Return a template's text with names in its holes."""
    for name in names:
        text = text.replace(HOLE, name, 1)
    return text


def read_dictionary(story: bytes) -> dict[int, str]:
    """Return the words of the parser's dictionary by their addresses."""
    size = 2 if story[0] <= 3 else 3
    return {address: _decode(story, address, size) for address in _entries(story)}


def read_vocabulary(story: bytes) -> Vocabulary:
    """Return the nouns and adjectives of the parser's dictionary.

    A story that marks no word as a noun gives every word that is neither verb nor preposition.
    """
    size = 4 if story[0] <= 3 else 6
    nouns, adjectives, others = set(), set(), set()
    for address in _entries(story):
        text, flags = _decode(story, address, size // 2), story[address + size]
        if flags & 0x80:
            nouns.add(text)
        elif story[0] <= 3 and flags & 0x20:
            adjectives.add(text)
        elif not flags & (0x48 if story[0] <= 3 else 0x09):
            others.add(text)
    length = 6 if story[0] <= 3 else 9
    return Vocabulary(frozenset(nouns or others), frozenset(adjectives), length)


def things(
    surroundings: Surroundings, vocabulary: Vocabulary, examine: Callable[[str], str | None]
) -> dict[str, bool]:
    """Return the plainest name of each thing in reach, by the alphabet, and whether it is held.

    Names with the same ``examine`` reply are taken for one thing, so a list is a function of what
    ``look`` and ``inventory`` print and of the object tree, never of earlier replies. A part that
    only a thing's description names (the handle of a machine) is in reach too. Things that share a
    noun are told apart as the parser does when it asks which one is meant.

    Args:
        surroundings: what the engine shows.
        vocabulary: the game's words for things.
        examine: gives a name's ``examine`` reply, or None where the parser does not know it here.
    """
    ranks = _rank_names(surroundings, vocabulary)
    aliases: dict[str, list[str]] = {}
    for name in sorted(ranks):
        reply = examine(name)
        if reply is not None:
            aliases.setdefault(reply, []).append(name)
    _add_namesakes(aliases, ranks, vocabulary, examine)
    _add_parts(aliases, ranks, vocabulary, examine)
    held = _held_names(surroundings, vocabulary)
    return dict(
        sorted(
            (
                min(names, key=lambda name: (ranks[name], len(name), name)),
                not held.isdisjoint(names),
            )
            for names in aliases.values()
            if names
        )
    )


@functools.lru_cache(maxsize=4096)
def is_unclear(reply: str) -> bool:
    """Return whether the parser refused a name, or asked which thing it means."""
    return was_refused(reply) or _WHICH.search(reply) is not None


def by_own_nouns(
    held: Mapping[str, bool], surroundings: Surroundings, examine: Callable[[str], str | None]
) -> dict[str, bool]:
    """Return ``held`` with each thing called by the noun of its name in the object tree.

    The shortest word for a thing depends on the texts around it ("light" for a lantern that
    provides light), and what was learned under one name is not known under another.
    """
    names = (name.lower().partition(" of ")[0] for name in surroundings.here + surroundings.carried)
    nouns = sorted({name.split()[-1] for name in names if name.split()}, reverse=True)
    by_reply = {examine(noun): noun for noun in nouns if noun.isalpha()}
    alike = Counter(map(examine, held))
    return {
        by_reply.get(examine(name), name) if alike[examine(name)] == 1 else name: is_held
        for name, is_held in held.items()
    }


def candidate_names(surroundings: Surroundings, vocabulary: Vocabulary) -> dict[str, bool]:
    """Return every name that the surroundings show, unexamined, and whether it is held."""
    held = _held_names(surroundings, vocabulary)
    return {name: name in held for name in _rank_names(surroundings, vocabulary)}


def _held_names(surroundings: Surroundings, vocabulary: Vocabulary) -> set[str]:
    held = {name.lower() for name in surroundings.carried}
    for text in (surroundings.inventory, *surroundings.carried):
        held.update(word for word, _ in vocabulary.words(text))
    return held


def _add_namesakes(
    aliases: dict[str, list[str]],
    ranks: dict[str, int],
    vocabulary: Vocabulary,
    examine: Callable[[str], str | None],
) -> None:
    """Add the choices of each question like "Which do you mean, the iron door or the oak door?"."""
    for question in list(aliases):
        asked = _WHICH.search(question)
        replies = set()
        for choice in re.split(r",|\bor\b", asked[1]) if asked else ():
            words = [word for word, _ in vocabulary.words(choice)]
            name = " ".join(words[-2:])
            reply = examine(name) if len(words) > 1 else None
            if reply is None or is_unclear(reply):
                continue
            # Two choices are two things, even if they look the same.
            if reply in replies:
                if name in aliases[reply]:
                    aliases[reply].remove(name)
                aliases[f"{reply} {name}"] = [name]
            else:
                aliases.setdefault(reply, []).append(name)
            replies.add(reply)
            ranks[name] = _CHOICE  # a single word may mean another of the choices


def _add_parts(
    aliases: dict[str, list[str]],
    ranks: dict[str, int],
    vocabulary: Vocabulary,
    examine: Callable[[str], str | None],
) -> None:
    """Add the things that only the descriptions of the others name."""
    limit = len(aliases) + _MOST_PARTS
    told = " ".join(text for text in aliases if not BOOK_ENTRY.search(text))
    for word, rank in vocabulary.words(told):
        if word in ranks or rank != _NOUN or len(aliases) >= limit:
            continue
        ranks[word] = rank
        reply = examine(word)
        if reply is not None and reply not in aliases and not was_refused(reply):
            aliases[reply] = [word]


def unseen_lights(surroundings: Surroundings, vocabulary: Vocabulary) -> list[str]:
    """Return the game's words for a light if it is dark, when no text would name one."""
    if not _DARK.search(surroundings.look):
        return []
    return [name for name, _ in vocabulary.words(" ".join(_LIGHTS))]


def _rank_names(surroundings: Surroundings, vocabulary: Vocabulary) -> dict[str, int]:
    """Return every name worth examining with its rank (lower is plainer)."""
    ranks: dict[str, int] = {}

    def add(name: str, rank: int) -> None:
        ranks[name] = min(rank, ranks.get(name, rank))

    for text in (surroundings.look, surroundings.inventory):
        for word, rank in vocabulary.words(text):
            add(word, rank)
    for name in (*surroundings.here, *surroundings.carried):
        *first, last = name.lower().split() or [""]
        for word in first:
            for noun, _ in vocabulary.words(word):
                add(noun, _ADJECTIVE)
        for noun, _ in vocabulary.words(last):
            add(noun, _NOUN)
        if first:
            add(" ".join((*first, last)), _NAME)
    return ranks


def _kinds(line: _Line) -> tuple[object, ...]:
    return tuple(token.kind for token in line.tokens if token.kind is not None)


def _many(lines: Sequence[_Line], holes: int) -> tuple[bool, ...]:
    if not lines:
        return (True,) * holes
    slots = [[token.many for token in line.tokens if token.kind is not None] for line in lines]
    return tuple(any(slot[index] for slot in slots) for index in range(holes))


def _read(story: bytes) -> _Grammar:
    """Return the grammar in ``story``, an empty one when its tables are of no known format."""
    unknown = _Grammar({}, {}, 0)
    if len(story) < 64:
        return unknown
    table = read_word(story, 0x0E)
    first = read_word(story, table)
    if not table < first < len(story) or (first - table) % 2:
        return unknown
    starts = [read_word(story, table + 2 * index) for index in range((first - table) // 2)]
    spans = list(itertools.pairwise(starts))
    if any(end <= start for start, end in spans):
        return unknown
    if story[0] <= 3:
        readers = [(_infocom_line, False)]
    else:
        readers = [(_inform2_line, True), (_inform1_line, False)]
    for reader, variable in readers:
        lines = [_verb_lines(story, start, end, reader, variable) for start, end in spans]
        last = _verb_lines(story, starts[-1], None, reader, variable)
        if last is not None and all(item is not None for item in lines):
            return _with_dictionary(story, [item or () for item in [*lines, last]], variable)
    return unknown


def _verb_lines(
    story: bytes,
    start: int,
    end: int | None,
    reader: Callable[[bytes, int], tuple[_Line, int] | None],
    variable: bool,
) -> tuple[_Line, ...] | None:
    """Read one verb's lines; None unless they fill ``start`` to ``end`` (one byte of padding)."""
    lines, position = [], start + 1
    for _ in range(story[start]):
        entry = reader(story, position) if position + 8 <= len(story) else None
        if entry is None:
            return None
        line, position = entry
        lines.append(line)
    slack = 0 if end is None else end - position
    return tuple(lines) if slack == 0 or (slack == 1 and not variable) else None


def _infocom_line(story: bytes, at: int) -> tuple[_Line, int] | None:
    objects, prep1, prep2, _, _, where1, where2, action = story[at : at + 8]
    if objects > 2:
        return None
    tokens: list[_Token] = []
    for index, (preposition, where) in enumerate(((prep1, where1), (prep2, where2))):
        if preposition:
            tokens.append(_Token(words=frozenset((preposition,))))
        if index < objects:
            # The other flags say where to look for an object the player did not name.
            tokens.append(_Token(kind=where & _INFOCOM_CHECKS, many=bool(where & 4)))
    return _Line(action, tuple(tokens)), at + 8


def _inform1_line(story: bytes, at: int) -> tuple[_Line, int] | None:
    count, *numbers, action = story[at : at + 8]
    tokens: list[_Token] = []
    for number in numbers:
        if number >= 176:
            tokens.append(_Token(words=frozenset((number,))))
        elif count > 0:
            count -= 1
            tokens.append(_Token(kind=number, many=number not in (0, 1, 6)))
        else:
            break
    return (_Line(action, tuple(tokens)), at + 8) if count == 0 else None


def _inform2_line(story: bytes, at: int) -> tuple[_Line, int] | None:
    action = read_word(story, at)
    at += 2
    tokens: list[_Token] = []
    while story[at] != 15:
        kind, data = story[at], read_word(story, at + 1)
        at += 3
        if at + 3 > len(story) or not 1 <= kind & 15 <= 6:
            return None
        if kind & 15 != 2:
            many = (kind & 15, data) not in ((1, 0), (1, 1), (1, 6))
            tokens.append(_Token(kind=(kind & 15, data), many=many))
        elif kind & 0x10 and tokens and tokens[-1].words:
            tokens[-1] = _Token(words=tokens[-1].words | {data})
        else:
            tokens.append(_Token(words=frozenset((data,))))
    return _Line(action, tuple(tokens)), at + 1


def _with_dictionary(
    story: bytes, by_number: Sequence[tuple[_Line, ...]], addresses: bool
) -> _Grammar:
    """Attach the words: verbs to their lines, literals to the numbers that lines use."""
    text_size = 4 if story[0] <= 3 else 6
    verbs: dict[str, tuple[_Line, ...]] = {}
    literals: dict[str, int] = {}
    for address in _entries(story):
        text = _decode(story, address, text_size // 2)
        flags, first, second = story[address + text_size : address + text_size + 3]
        if story[0] <= 3:
            verb = first if flags & 3 == 1 else second
            is_verb, is_literal, number = flags & 0x40, flags & 8, second if flags & 3 else first
        else:
            verb, is_verb, is_literal = first, flags & 1, True
            number = address if addresses else second
        if is_verb and 255 - verb < len(by_number):
            verbs[text] = by_number[255 - verb]
        if is_literal:
            literals[text] = number
    return _Grammar(verbs, literals, 6 if story[0] <= 3 else 9)


def _entries(story: bytes) -> range:
    """Return the addresses of the dictionary's words."""
    start = read_word(story, 8)
    length, count = story[start + 1 + story[start]], read_word(story, start + 2 + story[start])
    first = start + 4 + story[start]
    return range(first, first + count * length, length)


def _decode(story: bytes, address: int, words: int) -> str:
    """Return a dictionary word (letters and punctuation of the standard alphabets)."""
    codes = []
    for index in range(words):
        word = read_word(story, address + 2 * index)
        codes += [word >> 10 & 31, word >> 5 & 31, word & 31]
    letters: list[str] = []
    shift = 0
    for code in codes:
        if code in (4, 5):
            shift = code - 3
        elif code >= 6:
            letters.append(_PUNCTUATION[code - 6] if shift == 2 else _ALPHABETS[shift][code - 6])
            shift = 0
    return "".join(letters)
