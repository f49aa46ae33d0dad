"""The preconditions and effects of commands that the explorer has learned.

A step is read as *events*: the player came to a place, got a thing, a thing changed or moved, the
score rose. A state's *facts* are all events on the way to it, and what is held now. Both are sets
of bits, numbered as they are met.
"""

import functools
import math
import re
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, Literal, Self

from pz_envs.textenv import World

Kind = Literal["at", "holds", "scored", "changed"]

ANSWERS = ("yes", "no")
FUSE_TURNS = 4
"""Most turns from lighting a thing until it is gone, for that to count as a fuse."""
_FAILURES = 8
"""Failures of a rule that are remembered."""
_SUSPECTS = 3
"""Facts that a failure may lack for each of them to be taken as needed."""
_WAITING = 0.03
"""Least promise of waiting at a new place."""
_SENTENCE = re.compile(r"\w[^.!?\n]*")
_DIGITS = re.compile(r"\d+")


@dataclass(slots=True, eq=False)
class State:
    """A state that the explorer was in.

    text: the observation. place: the event of coming here.
    before, command, depth: how it was reached, and by how many commands.
    events: of the last step. lost: what was held before it and is no longer.
    undoes: the last step made something as it was at the start, like closing a door.
    new: it was the first to bring about one of its events here. unheard: a sentence was new.
    caught: the known ways out of this place have failed, here or in a state before.
    """

    text: str
    score: float
    place: int
    facts: int
    before: Self | None = None
    command: str = ""
    depth: int = 0
    over: bool = False
    events: int = 0
    lost: int = 0
    undoes: bool = False
    new: bool = False
    unheard: bool = False
    caught: bool = False

    @property
    def asks(self) -> bool:
        """Whether the observation ends with a question."""
        return self.text.rstrip('"> \n').endswith("?")

    def path(self) -> list[Self]:
        """Return the states from the start to this one."""
        states = [self]
        while (before := states[-1].before) is not None:
            states.append(before)
        return states[::-1]

    def script(self) -> list[str]:
        """Return the commands that lead here from the start."""
        return [state.command for state in self.path()[1:]]


@dataclass(slots=True, eq=False)
class Rule:
    """At some place, ``command`` has brought about the event ``goal``.

    common: facts of all states in which it did. failures: facts of states in which it did not.
    costs: what is no longer held after it. tools: that, and what is held and named in it.
    source: of a rule that gets a thing, the thing and what it was in.
    end: the place that it led to. fined: it lowered the score.
    repeats: how often it was given in vain right before it worked, at most.
    """

    command: str
    goal: int
    kind: Kind
    common: int
    costs: int
    tools: int
    source: tuple[int, int] | None
    end: int = 0
    fined: bool = False
    repeats: int = 0
    worked: int = 0
    failed: int = 0
    failures: list[int] = field(default_factory=list)

    def chance(self, facts: int) -> float:
        """Return how likely it is to work, 0 to 1.

        What every success had and a failure lacked may be what it takes.
        """
        if self.tools & ~facts:
            return 0.0
        chance = (self.worked + 1) / (self.worked + self.failed + 1)
        for failure in self.failures:
            if missed := self.common & ~failure:
                chance = min(chance, (missed & facts).bit_count() / missed.bit_count())
        return chance

    def fail(self, facts: int) -> None:
        """Record that it did not work; that counts against it unless a missing fact explains it."""
        self.failures = [*self.failures[1 - _FAILURES :], facts]
        self.failed += self.kind == "changed" or not self.common & ~facts


@dataclass(slots=True)
class Place:
    """What is known of a place.

    rules: by command and goal. exits: those that lead to another place. deeds: the others.
    events: that were brought about from here.
    visits: at which commands were tried. seen: the facts that anybody had then.
    promise: the greatest that a command had after the last one; high before the first.
    treasury: it has scored to part with a thing here. bare: visits with empty hands.
    """

    rules: dict[tuple[str, int], Rule] = field(default_factory=dict)
    exits: list[Rule] = field(default_factory=list)
    deeds: list[Rule] = field(default_factory=list)
    events: int = 0
    visits: int = 0
    seen: int = 0
    promise: float = 3.0
    treasury: bool = False
    bare: int = 0

    def is_trap(self) -> bool:
        """Return whether several visits have found no way out."""
        return self.visits > 2 and not self.exits


class Knowledge:
    """Rules by place, and how often commands have led to something new or helped.

    Args:
        start: the world in which the episode begins.

    Attributes:
        revised: False repeats the choices of the first release, so that its files can be resumed.
        all: every event of a kind.
        effects: what a command last got or changed without a loss, at whatever place.
        aim: how surely a command leads where it led before, 0 to 1; some lead anywhere.
        fuses: commands after which a thing was soon gone, like lighting a match, with that thing.
        precious: things that scored when they were taken, or changed while held, like a lamp.
        fitted: events of putting a thing into what has taken no other, like coal into a furnace.
        full_hands: how many things were held when one last had to be put down for another.
        lines_with: by event, how many lines of play have had it.
        unremedied: by refusal of the game's, how often nothing has helped of late.
    """

    def __init__(self, start: World) -> None:
        self.revised = True
        self.places: defaultdict[int, Place] = defaultdict(Place)
        self.all: defaultdict[Kind, int] = defaultdict(int)
        self.effects: dict[str, int] = {}
        self.aim: defaultdict[str, float] = defaultdict(lambda: 1.0)
        self.fuses: dict[str, int] = {}
        self.precious = self.fitted = 0
        self.full_hands = math.inf
        self.lines_with: Counter[int] = Counter()
        self.unremedied: Counter[str] = Counter()
        self._start = start
        self._bits: dict[Hashable, int] = {}
        self._meanings: dict[int, tuple[Any, ...]] = {}
        self._reached = 0
        self._rooms: set[int] = set()
        self._named: dict[str, int] = {}
        self._named_in: dict[str, int] = {}
        self._placed: defaultdict[int, dict[int, int]] = defaultdict(dict)
        self._heard: set[str] = set()
        self._trials: dict[Hashable, tuple[int, int]] = {}

    def first_state(self, text: str, score: float) -> State:
        """Return the state in which the episode begins."""
        player, holders, _ = self._start
        place = self._place_of(self._start)
        held = (holders == player).nonzero()[0].tolist()
        self._reached = place + sum(self._event("holds", thing) for thing in held)
        return State(text, score, place, self._reached)

    def learn(self, state: State, old: World, now: World) -> bool:
        """Fill in what happened in the step to ``state``; return whether it never had before.

        Args:
            state: still with the place and facts of the one before it.
            old: the world before the step.
            now: the world after it.
        """
        before = state.before
        assert before is not None
        place = self.places[before.place]
        goals = [] if state.over else self._read(state, before, old, now)
        state.facts = (before.facts | state.events) & ~state.lost
        if state.text not in self._heard:
            sentences = {*_SENTENCE.findall(_DIGITS.sub("", state.text))}
            state.unheard = not sentences <= self._heard
            self._heard.update(sentences, [state.text])
        discovered = state.events & ~self._reached
        # A second way to a place is news; a second place to light the lamp at is not.
        is_way = state.events & self.all["at"] & ~place.events and self.aim[state.command] > 0.5
        state.new = bool(discovered or is_way)
        self._reached |= state.events
        place.events |= state.events
        if state.place == before.place:
            state.caught = before.caught
            self.effects[state.command] = 0 if state.lost else state.events
        _, *words = state.command.split()
        handled = state.lost | state.events & self.all["holds"]
        if len(words) == 1 and handled.bit_count() == 1 and self._named.get(words[0]) != handled:
            self._named[words[0]] = handled
            self._named_in.clear()
        if state.lost and not self.names_in(state.command):
            self._note_fuse(state)
        for goal in goals:
            self._add_rule(goal, state, before, old)
        for goal in bits(state.events):
            if rule := place.rules.get((state.command, goal)):
                rule.worked += 1
                rule.repeats = max(rule.repeats, _repeats(state))
                rule.common &= before.facts
                rule.costs &= state.lost
                rule.tools &= before.facts
        return bool(discovered)

    def held(self, state: State) -> int:
        """Return how many things are held."""
        return (state.facts & self.all["holds"]).bit_count()

    def names_in(self, command: str) -> int:
        """Return the things that a command names, of those that were ever taken or put down."""
        if command not in self._named_in:
            self._named_in[command] = sum({self._named.get(x, 0) for x in command.split()[1:]})
        return self._named_in[command]

    def needed(self, facts: int) -> int:
        """Return what it seems to take to bring about the events that are not among ``facts``."""
        needed = 0
        for place in self.places.values():
            for rule in place.rules.values():
                if not rule.goal & facts:
                    if rule.kind != "changed" or (rule.command.count(" ") > 2 and not rule.costs):
                        needed |= rule.tools
                    for failure in rule.failures:
                        if (missed := rule.common & ~failure).bit_count() <= _SUSPECTS:
                            needed |= missed
        return needed

    def count_trial(self, place: int, command: str, new: bool) -> None:
        """Record whether a command led to something new."""
        verb = _verb(command)
        keys: list[Hashable] = [(place, command)]
        if (place, command) not in self._trials:
            keys += [(verb, place), command if command in self._trials else (verb,)]
            self._trials.setdefault(command, (0, 0))
        self._count(keys, new)

    def promise(self, place: int, command: str) -> float:
        """Return how likely a command is to lead to something new, 0 to 1.

        It is judged by its verb, by what it did at other places, and by what it did here.
        """
        verb = _verb(command)
        tries, news = self._trials.get((verb,), (0, 0))
        promise = (news + 1) / (tries + 1)
        waits = self.revised and command == "wait"
        if (verb != command or waits) and command in self._trials:
            tries, news = self._trials[command]
            promise = max((news + promise / 4) / (tries + 1), _WAITING * waits)
        elif verb == command != "wait":
            promise = 1.0
        tries, news = self._trials.get((verb, place), (0, 0))
        promise = max(promise, news / (tries + 1), 0.004)
        tries, _ = self._trials.get((place, command), (0, 0))
        return promise / (1 + 3 * tries) ** 2

    def count_move(self, command: str, *, arrived: bool) -> None:
        """Record whether a command led to the place that it had led to before."""
        key = ("move", "by", command)
        self._count([key], arrived)
        tries, arrivals = self._trials[key]
        self.aim[command] = (arrivals + 3) / (tries + 3)

    def count_remedy(self, refusal: str, command: str, *, helped: bool) -> None:
        """Record whether a command helped against a refusal of the game's."""
        if helped:
            self.unremedied[refusal] = -8
        self._count(_remedy_keys(refusal, command), helped)

    def help_of(self, refusal: str, command: str) -> float:
        """Return how likely a command is to help against a refusal, 0 to 1."""
        chance = 0.3
        for key in _remedy_keys(refusal, command):
            tries, helps = self._trials.get(key, (0, 0))
            chance = (helps + chance) / (tries + 1)
        named = any(word in refusal for word in command.split()[1:] if len(word) > 3)
        return max(chance, 0.5 / (1 + tries) ** 2) if named else chance

    def _count(self, keys: Iterable[Hashable], success: bool) -> None:
        for key in keys:
            tries, successes = self._trials.get(key, (0, 0))
            self._trials[key] = (tries + 1, successes + success)

    def _note_fuse(self, state: State) -> None:
        """Note what was done to a thing shortly before it was gone by itself."""
        for earlier in state.path()[-1 - FUSE_TURNS : -1]:
            changes = earlier.events and not earlier.events & ~self.all["changed"]
            if changes and self.names_in(earlier.command) == state.lost:
                self.fuses.setdefault(earlier.command, state.lost)

    def _add_rule(self, goal: int, state: State, before: State, old: World) -> None:
        """Make a rule of a step, unless one that is as good would have done."""
        place = self.places[before.place]
        rules = place.rules
        kind, thing, *_ = self._meanings[goal]
        if (state.command, goal) in rules or (kind == "changed" and not state.new):
            return
        others = (
            rule
            for rule in rules.values()
            if rule.goal == goal
            and not (rule.failed or rule.fined)
            and self.aim[rule.command] > 0.5
        )
        if all(rule.costs & ~state.lost or rule.chance(before.facts) < 1 for rule in others):
            tools = state.lost | self.names_in(state.command) & before.facts
            source = (thing, int(old.holders[thing])) if kind == "holds" else None
            fined = state.score < before.score
            rule = rules[state.command, goal] = Rule(
                state.command,
                goal,
                kind,
                before.facts,
                state.lost,
                tools,
                source,
                state.place,
                fined,
            )
            (place.exits if kind == "at" else place.deeds).append(rule)

    def _read(self, state: State, before: State, old: World, now: World) -> list[int]:
        """Set a state's place, events and losses; return the events that are worth a rule."""
        player = now.player
        state.place = self._place_of(now)
        goals = [state.place] if state.place != before.place else []
        changes = []
        changed = (old.holders != now.holders) | (old.attributes != now.attributes)
        for thing in changed.nonzero()[0].tolist():
            was, holder = int(old.holders[thing]), int(now.holders[thing])
            flipped = int(old.attributes[thing] ^ now.attributes[thing])
            away = flipped & int(now.attributes[thing] ^ self._start.attributes[thing])
            if thing == player or (state.place != before.place and thing in self._rooms):
                continue  # a room notes that it was visited
            if was == player != holder:
                state.lost |= self._event("holds", thing)
                changes += self._put(thing, holder, now)
                if away and holder in self._rooms and not state.command.startswith("drop"):
                    changes.append(self._event("changed", thing, "set up in", holder))
            elif holder == player != was:
                goals.append(self._event("holds", thing))
            elif was != holder:
                if _is_near(thing, old) or _is_near(thing, now):  # others wander about
                    changes.append(self._event("changed", thing, "moved" if holder else "gone"))
            elif away or not holder:
                if holder == player and not state.command.startswith(("open", "close")):
                    self.precious |= self._event("holds", thing)
                # What is nowhere may be a counter, of which every value is an event.
                values = bits(away) if holder else [int(now.attributes[thing])]
                changes += [self._event("changed", thing, value) for value in values]
            elif inside := [x for x in self._placed.get(thing, ()) if now.holders[x] == thing]:
                changes.append(self._event("changed", thing, "shut on", min(inside)))
            else:
                state.undoes = True
        if state.command in ANSWERS and before.asks and state.asks:
            changes.append(self._event("changed", player, state.text))
        if state.score > before.score:
            cause = goals[0] if goals else (state.lost or (before.place, state.command),)
            self.places[before.place].treasury |= bool(state.lost)
            self.precious |= sum(goals) & self.all["holds"]
            goals.append(self._event("scored", cause))
        state.events = sum({*goals, *changes})
        changes.sort(key=lambda event: bool(event & self._reached))
        return goals or changes[:1]

    def _put(self, thing: int, holder: int, world: World) -> list[int]:
        """Return the event of putting a thing into another that is not held, if it is one.

        It is for the first two things only: what takes everything is a shelf and no machine.
        """
        if not 0 < holder < len(world.holders) or holder in self._rooms:
            return []
        placed = self._placed[holder]
        if len(placed) < 2 and thing not in placed and world.holders[holder] != world.player:
            placed[thing] = self._event("changed", thing, "in", holder)
            self.fitted ^= next(iter(placed.values()))  # set by the first, cleared by the second
        return [placed[thing]] if thing in placed else []

    def _place_of(self, world: World) -> int:
        """Return where the player is; a vehicle is another place at each of its stops."""
        room = int(world.holders[world.player])
        self._rooms.add(room)
        return self._event("at", room, int(world.holders[room]) if room < len(world.holders) else 0)

    def _event(self, kind: Kind, *what: Hashable) -> int:
        event = self._bits.get((kind, *what))
        if event is None:
            event = self._bits[kind, *what] = 1 << len(self._bits)
            self._meanings[event] = (kind, *what)
            self.all[kind] |= event
        return event


def bits(number: int) -> Iterator[int]:
    """Yield the powers of two that a number is the sum of."""
    while number:
        lowest = number & -number
        number ^= lowest
        yield lowest


def share_a_name(one: str, other: str) -> bool:
    """Return whether two commands have a word in common behind their verbs."""
    return not set(one.split()[1:]).isdisjoint(other.split()[1:])


def _is_near(thing: int, world: World) -> bool:
    """Return whether a thing is where the player is, up to three levels down."""
    for _ in range(3):
        thing = int(world.holders[thing]) if thing < len(world.holders) else 0
        if thing == world.holders[world.player]:
            return True
    return False


def _remedy_keys(refusal: str, command: str) -> tuple[Hashable, ...]:
    """Return what a remedy is judged by, from the general to the particular."""
    verb = _verb(command)
    return ("remedy", refusal.split()[0] == "take", verb), (refusal, verb), (refusal, "", command)


def _repeats(state: State) -> int:
    """Return how often a state's command was given in vain right before, up to 4."""
    count, before = 0, state.before
    while count < 4 and before and before.command == state.command and not before.events:
        count, before = count + 1, before.before
    return count


@functools.lru_cache(maxsize=2**14)
def _verb(command: str) -> str:
    """Return the first word, and a mark for each of up to three others."""
    first, *others = command.split()
    return first + " _" * min(len(others), 3)
