"""The mode ``wide``: lists that cost less than ``fast``'s in a large game, and have hidden effects.

It differs from ``fast`` in four ways.

- ``fast`` has a trial of every pair of things. Here a thing has trials with one plain stand-in, and
  with the things that its own code or properties name. One thing of a pair must be held.
- A command is also listed if it changes a variable that the object tree does not show, such as a
  position in a desert. Variables that the parser uses are found once, in the story's opening.
- A few common verbs, such as `unlock`, are tried on all that the room shows.
- A person is asked about the words that its own code tests for.

A list depends on the state and the story alone. No walkthrough is read.
"""

import functools
import itertools
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, ClassVar

from pz_envs.jericho._batches import Names
from pz_envs.jericho._beyond_grammar import DIRECTION, pushes
from pz_envs.jericho.admissible import AdmissibleCommands, plainness
from pz_envs.jericho.commands import refusal, was_refused
from pz_envs.jericho.grammar import (
    ALL,
    HOLE,
    Surroundings,
    Template,
    fill_text,
    read_dictionary,
    read_vocabulary,
)
from pz_envs.jericho.handlers import read_constants
from pz_envs.jericho.objects import PARENT, ObjectTable, read_word
from pz_envs.jericho.probe import Outcome
from pz_envs.jericho.screening import Referent, Screening, Thing, has_tool_first

_GLOBAL_BYTES = 480
_MOST_STAND_INS = 24
"""Objects that are examined for whether they can stand in."""
_MOST_MEANINGS = 2
"""Things of one name that are tried in pairs."""
_MOST_TOPICS = 40
_MOST_VERBS = 2
"""A variable that more verbs change alike belongs to the parser, as that for "him" does."""
_MOST_WAYS = 3
"""More directions that do the same are moves that fail, and note only that."""
_MOST_HIDDEN = 8
"""Commands with a hidden effect in one list, besides moves."""
_COMMON = ("open", "unlock", "push", "pull", "move", "enter", "search")
"""Tried on all that is not held: a trial lacks the key, and some stories keep no code by object."""


class WideScreening(Screening):
    """Chooses sentences without trying every pair; the arguments are those of ``Screening``.

    Attributes:
        common: the templates that are tried on all that is not held.
        watched: a mask of the dynamic memory, with the bits that may hold a hidden effect.
    """

    def __init__(
        self, engine: Any, path: str, templates: Sequence[Template], identity: str
    ) -> None:
        super().__init__(engine, path, templates, identity)
        story = Path(path).read_bytes()
        table, dictionary = ObjectTable(story), read_dictionary(story)
        constants = read_constants(story, self._variables)
        self._mentions = {n: {*constants[n], *table.property_words(n)} for n in constants}
        can_ask = {"ask", "about"} <= {*dictionary.values()}
        self._topics = {
            number: sorted(dictionary[x] for x in values if dictionary.get(x, "").isalpha())
            for number, values in (constants.items() if can_ask else ())
        }
        common = {f"{verb} {HOLE}" for verb in _COMMON}
        self.common = [template.text for template in templates if template.text in common]
        plain = self._find_plain_things(read_vocabulary(story).nouns)
        self._stand_in = plain[0] if plain else None
        self.watched = self._find_watched(plain)

    def _single_commands(self, referent: Referent, rooms: Sequence[int]) -> list[str]:
        topics = [word for x in referent.things for word in self._topics.get(x.number, ())]
        commands = super()._single_commands(referent, rooms)
        if referent.is_held:
            return commands
        commands += [fill_text(text, (referent.name,)) for text in self.common]
        asked = topics[:_MOST_TOPICS] if referent.is_around else ()
        return commands + [f"ask {referent.name} about {word}" for word in asked]

    def _pair_commands(self, first: Referent, second: Referent) -> list[str]:
        # Where the game would pick a thing up by itself, taking it is listed.
        if not (first.is_held or second.is_held):
            return []
        return super()._pair_commands(self._likeliest(first), self._likeliest(second))

    def _likeliest(self, referent: Referent) -> Referent:
        """Return a referent with only the first few of its things that a trial finds."""
        things = [thing for thing in referent.things if self._trial(thing) is not None]
        return referent._replace(things=tuple(things[:_MOST_MEANINGS]) or referent.things)

    def _pair_texts(self, first: Thing, second: Thing) -> Sequence[str]:
        if self._stand_in is None or self._are_related(first.number, second.number):
            return super()._pair_texts(first, second)
        texts: list[str] = []
        if first.is_held:
            texts += self._trial(self._stand_in, second) or ()
        if second.is_held:
            texts += self._trial(first, self._stand_in) or ()
        if first.is_held and second.is_held:
            for target, is_second in ((first, False), (second, True)):
                handled = self._handled(2, [target.number])
                texts += [text for text in handled if has_tool_first(text) == is_second]
        return texts

    def _are_related(self, first: int, second: int) -> bool:
        return first in self._mentions[second] or second in self._mentions[first]

    def _find_plain_things(self, nouns: frozenset[str]) -> list[Thing]:
        """Return up to two held things that can be taken, with the least code and attributes."""
        table = ObjectTable(self._opening[0].tobytes())
        names = {
            numbers[0]: word
            for word, numbers in sorted(self._named.items())
            if len(numbers) == 1 and word in nouns and word.isalpha() and len(word) > 2
        }

        def oddness(number: int) -> tuple[int, int, int]:
            bits = int.from_bytes(table.attributes(number), "big").bit_count()
            return len(self._actions[number]), bits, number

        plain: list[Thing] = []
        for number in sorted(names, key=oddness)[:_MOST_STAND_INS]:
            thing = Thing(names[number], number, table.attributes(number), True, 0)
            if len(plain) < 2 and self._set_up([thing._replace(is_held=False)]):
                with self._probe.remembered():
                    after = ObjectTable(self._probe.memory_after(f"take {thing.name}"))
                plain += [thing] if after.link(number, PARENT) == self._frotz.player_obj_num else []
        return plain

    def _find_watched(self, plain: Sequence[Thing]) -> bytes:
        """Return the mask of variables, without those that commands change in the opening."""
        things = [x._replace(is_held=number == 0) for number, x in enumerate(plain)]
        if not self._set_up(things):
            self._frotz.set_state(self._opening)
        names = [*(thing.name for thing in things), ALL, "me", "it", "7"]
        fillings: list[list[Names]] = [[()], [*zip(names)], [*itertools.permutations(names[:2], 2)]]
        commands = [
            fill_text(template.text, filling)
            for templates, by_holes in zip(self._by_holes, fillings, strict=True)
            for template, filling in itertools.product(templates, by_holes)
        ]
        commands += [f"ask me about {topic}" for topic in (*names, "north wall")]
        noise, probe = 0, self._probe
        with probe.remembered():
            table = ObjectTable(probe.memory())
            before = int.from_bytes(table.memory, "big")
            for command in commands:
                noise |= before ^ int.from_bytes(probe.memory_after(command), "big")
        return _mask_variables(table, noise.to_bytes(len(table.memory), "big"))


class WideCommands(AdmissibleCommands):
    """Lists a state's commands; the arguments are those of ``AdmissibleCommands``, but the mode."""

    _screening_class: ClassVar[type[Screening]] = WideScreening

    def __init__(self, frotz: Any, **options: Any) -> None:
        super().__init__(frotz, mode="fast", **options)
        self._engine += " wide"
        self._watched = b""

    def _screened_search(self, screening: Any, memory: bytes, deadline: float) -> tuple[str, ...]:
        self._watched = screening.watched
        self._probe.watch(self._watched)
        return super()._screened_search(screening, memory, deadline)

    def _pushable(self, held: Mapping[str, bool], working: Collection[str]) -> Mapping[str, bool]:
        """Return the things that do not get the game's usual answer at one of the exits."""
        tries = list(pushes(held, [*filter(DIRECTION.fullmatch, working)][:1]))
        outcomes = self._probe.attempt([fill_text(*sentence) for sentence in tries])
        counts = Counter(outcome.reply for outcome in outcomes)
        return {
            name: False
            for (_, (name,)), outcome in zip(tries, outcomes, strict=True)
            if counts[outcome.reply] == 1 or outcome.effect
        }

    def _more_tries(
        self, screening: Any, surroundings: Surroundings, examine: Callable[[str], str | None]
    ) -> list[str]:
        """Return common verbs with the room's nouns that the parser knows, but will not examine."""
        nouns = dict.fromkeys(word for word, _ in self._story.vocabulary.words(surroundings.look))
        refused = [noun for noun in nouns if was_refused(examine(noun) or "")]
        return [fill_text(text, (noun,)) for noun in refused for text in screening.common]

    def _hidden(self, outcomes: Mapping[str, Outcome], idle: bytes | None) -> list[str]:
        """Return the plainest command for each change of the watched variables alone."""
        by_trace: defaultdict[int, list[str]] = defaultdict(list)
        for command, (effect, refused, reply, trace) in outcomes.items():
            is_turn = reply is not None and not (refused and self._counts_turns)
            if is_turn and effect in (None, idle) and ALL not in command.split():
                by_trace[trace].append(command)
        for outcome in self._probe.attempt(["look", "inventory"]):
            by_trace.pop(outcome.trace, None)
        moves, others = [], []
        for commands in by_trace.values():
            verbs = {command.partition(" ")[0] for command in commands}
            ways = [command for command in commands if DIRECTION.fullmatch(command)]
            if ways and len(ways) <= _MOST_WAYS and len(verbs) <= len(ways) + _MOST_VERBS:
                moves.append(min(ways, key=plainness))
            elif not ways and len(verbs) <= _MOST_VERBS:
                others.append(min(commands, key=plainness))
        allowed = [command for command in others if refusal(command, self._story.refused) is None]
        real = filter(self._does_more_than_name, sorted(allowed, key=plainness))
        return [*moves, *itertools.islice(real, _MOST_HIDDEN)]

    def _does_more_than_name(self, command: str) -> bool:
        """Return whether a command does more than leave a thing in reach in a global, as "her"."""
        idle, after = (self._probe.memory_after(text) for text in ("look", command))
        named = {*itertools.chain(*self._probe.around(self._frotz.player_obj_num))}
        start, changed = read_word(after, 0x0C), bytearray(after)
        for at in range(start, min(start + _GLOBAL_BYTES, len(after) - 1), 2):
            if read_word(after, at) in named:
                changed[at : at + 2] = idle[at : at + 2]
        before, now, mask = (int.from_bytes(x, "big") for x in (idle, changed, self._watched))
        return bool((before ^ now) & mask)


def _mask_variables(table: ObjectTable, noise: bytes) -> bytes:
    """Return a mask of globals, properties and the last 16 attributes, without ``noise``."""
    mask = bytearray(len(noise))
    first_global = read_word(table.memory, 0x0C)
    properties = table.property_bytes()
    # Inform keeps further properties between these and the globals.
    ends = max(properties.stop, first_global if first_global > properties.start else 0)
    for at in range(properties.start, min(ends, len(mask))):
        mask[at] = 0 if any(noise[at : at + 2]) else 0xFF  # a number's high byte comes first
    for at in range(first_global, min(first_global + _GLOBAL_BYTES, len(mask) - 1), 2):
        mask[at] = mask[at + 1] = 0 if any(noise[at : at + 2]) else 0xFF
    for column in table.late_attribute_bytes():
        # The parser marks any object with the same attribute.
        marks = functools.reduce(int.__or__, (noise[at] for at in column), 0)
        for at in column:
            mask[at] = 0xFF ^ marks
    return bytes(mask)
