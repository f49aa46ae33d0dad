"""Chooses the sentences that the mode ``fast`` tries in a state: a small part of all.

A sentence with things is tried for one of two reasons. The code of one of its things, or of the
room, handles its action (``handlers.py``). Or it has an effect in a trial: the game's opening state
on a second interpreter, into which the things are moved with their present attributes.

Both depend on the story and the things alone. So trials are cached on disk, and the
choice does not depend on what was played or listed before. No walkthrough is read.
"""

import functools
import hashlib
import itertools
import threading
import warnings
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from pz_envs.jericho.cache import CommandCache
from pz_envs.jericho.console import READ_CHAR
from pz_envs.jericho.grammar import ALL, HOLE, Template, fill_text, is_unclear, read_dictionary
from pz_envs.jericho.handlers import read_handled_actions
from pz_envs.jericho.objects import CHILD, ObjectTable, read_word
from pz_envs.jericho.probe import Probe

FIGHT_VERBS = ("hit ", "kill ", "attack ", "stab ")
"""Commands that begin so may fail by chance."""

_VERSION = 2
"""Part of the key of a cached trial; it changes whenever a trial may come out differently, and
that of ``admissible.py`` with it."""
_NOT_FOUND = ("",)
_SEED = 1000
_MOST_KEYS = 20
"""Key presses with which the trials' game is taken past its title pages."""
_MOST_NAMESAKES = 6
_ROLLS = (7919, 104_729, 1_299_709)
"""Other random numbers for the trials of a fight."""
_ALWAYS = {False: f"take {HOLE}", True: f"drop {HOLE}"}
"""By whether a thing is held. Taking depends on much that a trial lacks, such as the load."""
_KEPT_TRIALS = 50_000


class Thing(NamedTuple):
    """An object under a name, as a trial sets it up; ``child`` is the first that it holds."""

    name: str
    number: int
    attributes: bytes
    is_held: bool
    child: int


class Referent(NamedTuple):
    """What a name in reach may mean. ``is_around``: it is in the player's location or hands."""

    name: str
    is_held: bool
    is_around: bool
    things: tuple[Thing, ...]


class Screening:
    """The choice of sentences for one story; threads may share it.

    Args:
        engine: makes a ``jericho.FrotzEnv`` of a path and a seed.
        path: the story file.
        templates: the story's, plainest first.
        identity: names the story and the engine's release in the cache.
    """

    def __init__(
        self, engine: Callable[..., Any], path: str, templates: Sequence[Template], identity: str
    ) -> None:
        with warnings.catch_warnings(action="ignore"):
            self._frotz = frotz = engine(path, seed=_SEED)
        frotz.reset()
        for _ in range(_MOST_KEYS):
            if frotz.frotz_lib.get_opcode() == READ_CHAR:
                frotz.step("")
        self._probe, self._opening = Probe(frotz), frotz.get_state()
        self._lock = threading.RLock()
        self._identity, self._cache = f"{identity} trials {_VERSION}", CommandCache(in_memory=0)
        self._by_holes = [[t for t in templates if len(t.many) == holes] for holes in range(3)]
        story = Path(path).read_bytes()
        self._word_length = 6 if story[0] <= 3 else 9
        self._is_inform = story[0] >= 5  # or one of Infocom's last games, where it does no harm
        table, dictionary = ObjectTable(story), read_dictionary(story)
        self._named: defaultdict[str, list[int]] = defaultdict(list)
        for number in range(1, table.count + 1):
            for word in {dictionary.get(value, "") for value in table.property_words(number)}:
                self._named[word].append(number)
        self._variables = self._action_variables()
        self._actions = read_handled_actions(story, self._variables)
        self._for_all = {t.text for t in self._by_holes[2] if t.many[0]}
        self._plain = [template.text for template in self._by_holes[0]]
        self._plain += [fill_text(text, (ALL,)) for text in _ALWAYS.values()]
        self._trial = functools.lru_cache(_KEPT_TRIALS)(self._cached_trial)
        self._singles = functools.lru_cache(_KEPT_TRIALS)(self._single_commands)
        self._pairs = functools.lru_cache(_KEPT_TRIALS)(self._pair_commands)

    def commands(
        self,
        memory: bytes,
        player: int,
        around: Collection[int],
        held: Mapping[str, bool],
        check_time: Callable[[], None],
    ) -> list[str]:
        """Return the commands worth trying.

        Args:
            memory: the story's dynamic memory in the present state.
            player: the player's object.
            around: the objects in the player's location and hands.
            held: the names of the things in reach, and whether each is held.
            check_time: is called between trials, and may raise.
        """
        table = ObjectTable(memory)
        rooms = tuple(table.ancestors(player)) if 0 < player <= table.count else ()
        referents = []
        for name, is_held in held.items():
            numbers = self._objects(name, around)
            things = [
                Thing(name, n, table.attributes(n), is_held, table.link(n, CHILD)) for n in numbers
            ]
            is_around = any(number in around for number in numbers)
            referents.append(Referent(name, is_held, is_around, tuple(things)))
        commands = list(self._plain)
        for first in referents:
            check_time()
            commands += self._singles(first, rooms)
            for second in referents:
                check_time()
                commands += self._pairs(first, second)
        return list(dict.fromkeys(commands))

    def _single_commands(self, referent: Referent, rooms: Sequence[int]) -> list[str]:
        """Return the commands with one thing; all, if no trial tells which."""
        trials = [texts for thing in referent.things if (texts := self._trial(thing)) is not None]
        texts = [template.text for template in self._by_holes[1]]
        if trials:
            handled = self._handled(1, [*rooms, *(thing.number for thing in referent.things)])
            texts = [_ALWAYS[referent.is_held], *handled, *itertools.chain(*trials)]
        return [fill_text(text, (referent.name,)) for text in texts]

    def _pair_commands(self, first: Referent, second: Referent) -> list[str]:
        """Return the commands with two things in this order, and the same with ``all``."""
        is_near = first.is_around and second.is_around
        # Inform picks a thing up by itself, also to put it on scenery such as the floor.
        is_taken = self._is_inform and first.is_around and len(second.things) == 1
        if first == second or not (first.is_held or second.is_held or is_near or is_taken):
            return []
        texts: list[str] = []
        for pair in itertools.product(first.things, second.things):
            if all(self._trial(thing) is not None for thing in pair):
                texts += self._pair_texts(*pair)
        commands = [fill_text(text, (ALL, second.name)) for text in texts if text in self._for_all]
        if is_near and first.is_held != second.is_held:
            handled = self._handled(2, [thing.number for thing in first.things + second.things])
            texts += [text for text in handled if has_tool_first(text) == first.is_held]
        return commands + [fill_text(text, (first.name, second.name)) for text in texts]

    def _pair_texts(self, first: Thing, second: Thing) -> Sequence[str]:
        """Return the templates that may have an effect with two things; all, if no trial tells."""
        useful = self._trial(first, second)
        return [template.text for template in self._by_holes[2]] if useful is None else useful

    def _objects(self, name: str, around: Collection[int]) -> list[int]:
        """Return the objects that a name may mean. Scenery of several rooms is often not around."""
        *adjectives, noun = (word[: self._word_length] for word in name.split())
        numbers = self._named.get(noun, [])
        for word in adjectives:
            numbers = [n for n in numbers if n in self._named.get(word, ())] or numbers
        return [n for n in numbers if n in around] or numbers[:_MOST_NAMESAKES]

    def _handled(self, holes: int, numbers: Iterable[int]) -> list[str]:
        """Return the plainest template for each action that one of these objects handles."""
        actions = set().union(*(self._actions.get(number, ()) for number in numbers))
        texts = []
        for template in self._by_holes[holes]:
            if not actions.isdisjoint(template.actions):
                actions -= template.actions
                texts.append(template.text)
        # "take key from box" does no more than "take key".
        return [text for text in texts if holes == 1 or not text.startswith("take ")]

    def _action_variables(self) -> set[int]:
        """Return the global variables that hold a command's action after it, for some verbs."""
        votes: defaultdict[int, set[int]] = defaultdict(set)
        with self._probe.remembered():
            for template in self._by_holes[0]:
                if len(template.actions) == 1 and not self._frotz.frotz_lib.halted():
                    self._probe.run(template.text)
                    memory = self._frotz.get_state()[0].tobytes()
                    self._probe.restore()
                    start = read_word(memory, 0x0C)
                    for index in range(min(240, (len(memory) - start) // 2)):
                        if (value := read_word(memory, start + 2 * index)) in template.actions:
                            votes[16 + index].add(value)
        most = max(map(len, votes.values()), default=0)
        return {variable for variable, values in votes.items() if len(values) > max(most / 2, 2)}

    def _cached_trial(self, *things: Thing) -> Sequence[str] | None:
        key = hashlib.blake2b(f"{self._identity} {things}".encode(), digest_size=16).digest()
        with self._lock:
            if (texts := self._cache.get(key)) is None:
                texts = self._run_trial(things)
                self._cache.put(key, texts)
        return None if texts == _NOT_FOUND else texts

    def _run_trial(self, things: Sequence[Thing]) -> tuple[str, ...]:
        """Return the plainest template for each effect that needs all of these things.

        Where the parser does not find them in the trial, return ``_NOT_FOUND``.
        """
        texts = [template.text for template in self._by_holes[len(things)]]
        names = [thing.name for thing in things]
        if len({thing.number for thing in things}) < len(things):
            return ()
        simpler = ["look", *(fill_text(_ALWAYS[t.is_held], (t.name,)) for t in things)]
        for thing in things if len(things) > 1 else ():
            simpler += [fill_text(text, (thing.name,)) for text in self._trial(thing) or ()]
        if not self._set_up(things):
            return _NOT_FOUND
        with self._probe.remembered():
            replies = [self._probe.ask(f"examine {name}")[0] for name in names]
            if any(is_unclear(reply.decode("cp1252", "replace")) for reply in replies):
                return _NOT_FOUND
            useful = self._with_new_effects(texts, names, simpler)
            fights = [text for text in texts if text.startswith(FIGHT_VERBS)]
            for number in () if things[0].is_held else _ROLLS:
                self._probe.roll(number)
                useful += self._with_new_effects(fights, names, ["look"])
        return tuple(dict.fromkeys(useful))

    def _with_new_effects(
        self, texts: Sequence[str], names: Sequence[str], simpler: Sequence[str]
    ) -> list[str]:
        """Return the first template for each effect that no ``simpler`` command has."""
        outcomes = self._probe.attempt([*simpler, *(fill_text(text, names) for text in texts)])
        first = dict.fromkeys([None, *(x.effect for x in outcomes[: len(simpler)])], "")
        for text, outcome in zip(texts, outcomes[len(simpler) :], strict=True):
            first.setdefault(outcome.effect, text)
        return [text for text in first.values() if text]

    def _set_up(self, things: Iterable[Thing]) -> bool:
        """Put the interpreter into the opening state with these things; False if it cannot be."""
        memory, *rest = self._opening
        table, player = ObjectTable(memory.tobytes()), self._frotz.player_obj_num
        rooms = table.ancestors(player) if 0 < player <= table.count else []
        if not rooms or self._frotz.frotz_lib.get_opcode() == READ_CHAR:
            return False
        fixed = {player, *rooms}
        movable = [thing for thing in things if thing.number not in fixed]
        for thing in movable:
            for number in self._named.get(thing.name.split()[-1][: self._word_length], ()):
                if number not in fixed:  # the parser would ask which one is meant
                    table.move(number, 0)
            for number in table.children(thing.number):
                table.move(number, 0)
        for thing in movable:
            table.set_attributes(thing.number, thing.attributes)
            table.move(thing.number, player if thing.is_held else rooms[0])
        for thing in movable:
            outer = {*fixed, thing.number, *table.ancestors(thing.number)}
            if 0 < thing.child <= table.count and thing.child not in outer:
                table.move(thing.child, thing.number)
        changed = memory.copy()
        changed[:] = memoryview(table.memory)
        self._frotz.set_state((changed, *rest))
        return True


def has_tool_first(text: str) -> bool:
    """Return whether a template names the held thing first: put key in box, open door with key."""
    return text.split()[-2] not in ("with", "from", "off", HOLE)
