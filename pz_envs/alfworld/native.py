"""The native engine: an ALFWorld household played from its game file, in plain Python.

The rules of the one PDDL domain that all ALFWorld files share are written out here; a file with
another domain is refused. Texts come from the file's grammar. What the reference engine
(textworld 1.7.0 over Fast Downward) answers is reproduced, oddities included: only a held object
can be examined (the domain's other branch has a misprinted type), a thing put down beside the
place it was taken from shows up "next to" it, and things of a kind are numbered from the last id.
"""

import functools
import hashlib
import itertools
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass
from typing import Any

from pz_envs.alfworld.parsing import (
    Existential,
    Expression,
    Fact,
    Facts,
    Grammar,
    NotCoveredError,
    parse,
    parse_problem,
    predicates,
    read_existential,
)
from pz_envs.errors import DataError

NOTHING = "Nothing happens."
"""The game's answer to a command that is not admissible."""

_RULES_DIGEST = "93ccf384743f4990"
_CLEAN_DIGESTS = {
    "92426f71472379da": ("sinktype", "sinkbasintype"),
    "722984a68a379190": ("sinkbasintype",),
}
_WORDINGS = {"move X to Y": "move {o} to {r}", "put X in/on Y": "put {o} in/on {r}"}
"""The two published grammars, by how an object is put down."""
_PUT = re.compile(r"(?:put (?P<o>.+) (?:in/on|in|on)|move (?P<moved>.+) to) (?P<r>.+)")
_TASK = re.compile(r"Your task is to: [\w ,.]*")
_TASK_MARK = "<the task>"
"""Stands for the task in a grammar. Games differ in nothing else, so they share one grammar."""
_RULES = {
    "look": "+checked l",
    "inventory": "+checked a",
    "help": "+checked a",
    "examinereceptacle": "+checked r, +visited r",
    "examineobject": "+checked o",
    "gotolocation": "-atlocation a lstart, +atlocation a lend, +visited r",
    "openobject": "+opened r, +checked r, +searched r",
    "closeobject": "-opened r",
    "pickupobject": "-inreceptacle o r, +not_inreceptacle o r, -objectatlocation o l, "
    "+holds a o, +holdsany a",
    "putobject": "+inreceptacle o r, -not_inreceptacle o r, +objectatlocation o l, "
    "-holds a o, -holdsany a",
    "cleanobject": "+isclean o",
    "heatobject": "+ishot o, -iscool o",
    "coolobject": "+iscool o, -ishot o",
    "toggleobject": "~ison o, +istoggled o",
    "sliceobject": "+issliced co",
}
"""The facts that each action adds (+), removes (-) or toggles (~), with the domain's parameters.

``visited`` and ``searched`` are not the domain's: they keep what the player has seen.
"""
_EFFECTS = {
    action: [(head[0], head[1:], terms) for head, *terms in map(str.split, changes.split(", "))]
    for action, changes in _RULES.items()
}
_CHANGED = {action: {effect[1] for effect in effects} for action, effects in _EFFECTS.items()}
"""The predicates that each action changes."""
_CHANGING = sorted(set().union(*_CHANGED.values()))
_KNOWLEDGE = {"checked", "visited", "searched"}
"""Those of them that say what the player has looked at."""

_TREATMENTS = {"isclean": "clean", "ishot": "heat", "iscool": "cool"}
_WISHES = frozenset(("inreceptacle", "holds", "istoggled", "atlocation", *_TREATMENTS))


@dataclass(frozen=True, slots=True)
class Record:
    """A game file's content; an empty domain means the rules as this engine has them."""

    domain: str
    problem: str
    grammar: str
    walkthrough: tuple[str, ...]

    @property
    def wording(self) -> str:
        """Which of the two published grammars, ``move X to Y`` or ``put X in/on Y``, or neither."""
        templates = _WORDINGS.items()
        return next((name for name, text in templates if f'"{text}"' in self.grammar), "unknown")

    def worded(self, command: str) -> str:
        """Return a command to put something down in this game's own wording, others as they are."""
        put = _PUT.fullmatch(command.strip())
        template = _WORDINGS.get(self.wording) if put else None
        if put is None or template is None:
            return command
        return template.format(o=put["o"] or put["moved"], r=put["r"])

    @property
    def task(self) -> str:
        """The task as the game states it: ``Your task is to: ...``."""
        return task_line(self.grammar)


@dataclass(frozen=True, slots=True)
class Move:
    """An action with its arguments by the domain's parameter names."""

    action: str
    bound: Mapping[str, str]


class World:
    """All of a game that never changes; games in play share it."""

    def __init__(self, domain: str, problem: str, grammar: str) -> None:
        """Parse a game file's three texts.

        Raises:
            NotCoveredError: the domain, the goal or the grammar is not one that this engine plays.
            DataError: a text is broken, or the grammar has an expression that nothing may evaluate.
        """
        self._texts = (domain, problem, grammar)
        sinks, has_help = _check_domain(domain)
        facts, self.formula, self.goal = parse_problem(problem)
        self.goal_predicates = predicates(self.formula)
        if len(facts.get("atlocation", ())) != 1:
            raise DataError("the PDDL problem must place exactly one agent")
        ((self.agent, _),) = facts["atlocation"]
        self.start = {name: frozenset(facts.get(name, ())) for name in _CHANGING}
        self.facts = Facts(facts, _names(facts.values()))
        task = _TASK.search(grammar)
        self._task = task[0] if task else _TASK_MARK
        self.grammar = _compile_grammar(grammar.replace(self._task, _TASK_MARK))
        self._names_origin = "lstart" in grammar
        self.has_help = has_help and "help" in self.grammar.actions
        self.things = {thing for thing, _ in facts.get("objecttype", ())}
        self.spots = {r: spot for r, spot in self.facts.rows("receptacleatlocation", (None, None))}
        self.receptacles: defaultdict[str, list[str]] = defaultdict(list)
        for receptacle, spot in self.spots.items():
            self.receptacles[spot].append(receptacle)
        self.openable, self.pickupable, self.toggleable, self.sliceable = map(
            self._unary, ("openable", "pickupable", "toggleable", "sliceable")
        )
        self.can = {kind: self._unary(f"{kind}able") for kind in ("clean", "heat", "cool")}
        self.appliance = {
            "clean": self._of_type("receptacletype", sinks),
            "heat": self._of_type("receptacletype", ("microwavetype",)),
            "cool": self._of_type("receptacletype", ("fridgetype",)),
        }
        self.knives = self._of_type("objecttype", ("knifetype", "butterknifetype"))
        self.fit = functools.cache(self._fit)
        self.command = functools.cache(self._command)
        self._routes = functools.cache(self._list_routes)
        view = self.facts.with_changing({name: set(rows) for name, rows in self.start.items()})
        self.introduction = self.render("#intro#", view, {})
        self.won_at_start = self.goal(view, {})
        self.first_moves: tuple[dict[str, Move], tuple[str, ...]] | None = None

    def __reduce__(self) -> tuple[type[World], tuple[str, str, str]]:
        """Copy and pickle the texts; what was made of them holds functions."""
        return World, self._texts

    @functools.cached_property
    def flat_goal(self) -> Existential | None:
        """The goal as variables and facts; None where it has another form."""
        return read_existential(self.formula)

    @functools.cached_property
    def choices(self) -> dict[str, list[str]]:
        """For each variable of the goal, the things or receptacles that the fixed facts allow."""
        return _list_choices(self, self.flat_goal) if self.flat_goal else {}

    @functools.cached_property
    def goal_things(self) -> frozenset[str]:
        """All that the goal may be about; no plan depends on where other things are."""
        atoms = self.flat_goal.atoms if self.flat_goal else ()
        return frozenset().union(*self.choices.values(), *(terms for _, terms in atoms))

    def render(self, text: str, facts: Facts, bound: Mapping[str, str]) -> str:
        """Expand a text of the grammar with the variables of ``bound``."""
        return self.grammar.render(text, facts, dict(bound)).replace(_TASK_MARK, self._task)

    def travel(self, here: str) -> dict[str, Move]:
        """Return every ``go to`` command from ``here``; the caller binds ``lstart`` to play one."""
        routes = self._routes(here if self._names_origin else "")
        return {command: move for spot, command, move in routes if spot != here}

    def _fit(self, thing: str, receptacle: str) -> tuple[str, str] | None:
        """Return the types by which ``receptacle`` can contain ``thing``, or None."""
        return next(
            (
                (kind, holder)
                for _, kind in self.facts.rows("objecttype", (thing, None))
                for _, holder in self.facts.rows("receptacletype", (receptacle, None))
                if self.facts.rows("cancontain", (holder, kind))
            ),
            None,
        )

    def _command(self, action: str, **bound: str) -> tuple[str, Move]:
        """Return how an action is typed here, and the move that it makes."""
        if action not in self.grammar.actions:
            raise DataError(f"the game's grammar has no action `{action}`")
        move = Move(action, {"a": self.agent, **bound})
        template, _ = self.grammar.actions[action]
        return self.render(template, self.facts, move.bound), move

    def _list_routes(self, origin: str) -> list[tuple[str, str, Move]]:
        """Return the spot, the ``go to`` command and the move for each receptacle."""
        return [
            (spot, *self._command("gotolocation", lstart=origin, lend=spot, r=receptacle))
            for spot, receptacles in self.receptacles.items()
            for receptacle in receptacles
        ]

    def _unary(self, name: str) -> frozenset[str]:
        return frozenset(row[0] for row in self.facts.rows(name, (None,)))

    def _of_type(self, name: str, kinds: Iterable[str]) -> frozenset[str]:
        return frozenset(row[0] for kind in kinds for row in self.facts.rows(name, (None, kind)))


class Household:
    """A game in play: ``begin``, ``admissible``, ``play``, ``won``, ``plan``, and its state."""

    def __init__(self, world: World) -> None:
        self.world = world
        self._state: dict[str, set[Fact]] = {}
        self._facts = world.facts
        self._moves: dict[str, Move] | None = None
        self._listed: tuple[str, ...] | None = None
        self.won = False
        """Whether the goal of the PDDL problem holds."""
        self.begin()

    def begin(self) -> str:
        """Put everything back to the start and return the introduction with the task."""
        world = self.world
        self._set({name: set(rows) for name, rows in world.start.items()}, world.won_at_start)
        if world.first_moves is None:
            world.first_moves = (self._options(), self.admissible())
        self._moves, self._listed = world.first_moves
        return world.introduction

    def admissible(self) -> tuple[str, ...]:
        """Return the commands that do something now, sorted."""
        if self._listed is None:
            self._listed = tuple(sorted(self._options()))
        return self._listed

    def play(self, command: str) -> str | None:
        """Carry out a command and return the game's answer, or None if it is not admissible."""
        move = self._options().get(command.strip())
        if move is None:
            return None
        bound = move.bound
        if move.action == "gotolocation":
            bound = {**bound, "lstart": self.spot}
        for sign, predicate, terms in _EFFECTS[move.action]:
            fact = tuple([bound[term] for term in terms])
            facts = self._state[predicate]
            if sign == "+" or (sign == "~" and fact not in facts):
                facts.add(fact)
            else:
                facts.discard(fact)
        changed = _CHANGED[move.action]
        if not changed <= {"checked", "visited"}:
            self._moves = self._listed = None
        if not self.world.goal_predicates.isdisjoint(changed):
            self.won = self.world.goal(self._facts, {})
        _, feedback = self.world.grammar.actions[move.action]
        return self.world.render(feedback, self._facts, bound)

    @property
    def spot(self) -> str:
        """Where the player stands."""
        ((_, here),) = self._state["atlocation"]
        return here

    @property
    def unseen(self) -> set[str]:
        """The receptacles whose content the player has not seen."""
        state, world = self._state, self.world
        shown = {
            r for (r,) in state["visited"] if r not in world.openable or (r,) in state["opened"]
        }
        return world.spots.keys() - shown - {r for (r,) in state["searched"]}

    def facts(self, predicate: str) -> Set[Fact]:
        """Return the rows of a predicate that can change, as they are now."""
        return self._state[predicate]

    def plan(self) -> tuple[str, ...] | None:
        """Return commands that win from here, or None where no plan is known."""
        commands = self.plan_with(self._state["inreceptacle"])
        if commands is None:
            return None
        trial = self.copy()
        answers = [trial.play(command) for command in commands]
        return commands if trial.won and None not in answers else None

    def plan_with(self, contents: Set[Fact]) -> tuple[str, ...] | None:
        """Return what would win if ``contents``, (thing, receptacle) pairs, were where things are.

        Empty: nothing would be left to do. None: no plan is known.
        """
        return _plan(self.world, {**self._state, "inreceptacle": set(contents)})

    def state(self) -> dict[str, list[list[str]]]:
        """Return all that can change, as JSON data."""
        return {name: sorted(map(list, rows)) for name, rows in self._state.items()}

    def set_state(self, state: Mapping[str, Any]) -> None:
        """Go to a state that ``state`` returned."""
        self._set({name: {tuple(row) for row in state[name]} for name in _CHANGING})

    def changes(self) -> list[list[Fact]]:
        """Return the facts that hold now or held at the start, not both, by predicate.

        Those about what the player has looked at are left out.
        """
        start = self.world.start
        return [
            sorted(rows ^ start[name])
            for name, rows in sorted(self._state.items())
            if name not in _KNOWLEDGE
        ]

    def copy(self) -> Household:
        """Return an independent copy that shares the world."""
        other = Household(self.world)
        other._set({name: set(rows) for name, rows in self._state.items()}, self.won)
        return other

    def _set(self, state: dict[str, set[Fact]], won: bool | None = None) -> None:
        self._state = state
        self._facts = self.world.facts.with_changing(state)
        self._moves = self._listed = None
        self.won = self.world.goal(self._facts, {}) if won is None else won

    def _options(self) -> dict[str, Move]:
        """Return every admissible command and its move."""
        if self._moves is not None:
            return self._moves
        world, state = self.world, self._state
        ((agent, here),) = state["atlocation"]
        held = next((thing for holder, thing in state["holds"] if holder == agent), None)
        moves = world.travel(here)
        commands = [world.command("look", l=here), world.command("inventory")]
        if world.has_help:
            commands.append(world.command("help"))
        if held is not None:
            commands.append(world.command("examineobject", o=held))
        for receptacle in world.receptacles.get(here, ()):
            commands.append(world.command("examinereceptacle", r=receptacle))
            closed = False
            if receptacle in world.openable:
                closed = (receptacle,) not in state["opened"]
                action = "openobject" if closed else "closeobject"
                commands.append(world.command(action, l=here, r=receptacle))
            for thing, holder in state["inreceptacle"]:
                if holder != receptacle:
                    continue
                if held is None and not closed and thing in world.pickupable:
                    commands.append(world.command("pickupobject", l=here, o=thing, r=receptacle))
                if thing in world.toggleable:
                    commands.append(world.command("toggleobject", l=here, o=thing, r=receptacle))
            if held is None:
                continue
            fit = None if closed else world.fit(held, receptacle)
            if fit is not None:
                kind, holder = fit
                commands.append(
                    world.command("putobject", l=here, o=held, r=receptacle, ot=kind, rt=holder)
                )
            for verb in ("clean", "heat", "cool"):
                if receptacle in world.appliance[verb] and held in world.can[verb]:
                    commands.append(world.command(f"{verb}object", l=here, r=receptacle, o=held))
        if held in world.knives and held is not None:
            for thing, spot in state["objectatlocation"]:
                if spot == here and thing in world.sliceable:
                    commands.append(world.command("sliceobject", l=here, co=thing, ko=held))
        moves.update(commands)
        self._moves = moves
        return moves


class _Draft:
    """A plan under construction and the part of the state that it changes."""

    def __init__(self, world: World, state: Mapping[str, set[Fact]]) -> None:
        self.world = world
        ((_, self.here),) = state["atlocation"]
        self.held = next((thing for _, thing in state["holds"]), None)
        self.opened = {row[0] for row in state["opened"]}
        places = sorted(row for row in state["inreceptacle"] if row[0] in world.goal_things)
        self.where = {thing: receptacle for thing, receptacle in places}
        self.moves: list[tuple[str, dict[str, str]]] = []

    def copy(self) -> _Draft:
        other = _Draft.__new__(_Draft)
        other.world, other.here, other.held = self.world, self.here, self.held
        other.opened, other.where = set(self.opened), dict(self.where)
        other.moves = list(self.moves)
        return other

    def act(self, action: str, **bound: str) -> None:
        self.moves.append((action, bound))

    def cost(self, receptacle: str) -> int:
        """Return how many commands it takes until things can be put into ``receptacle``."""
        closed = receptacle in self.world.openable and receptacle not in self.opened
        return (self.world.spots[receptacle] != self.here) + closed

    def go(self, receptacle: str) -> None:
        spot = self.world.spots[receptacle]
        if spot != self.here:
            self.act("gotolocation", lstart=self.here, lend=spot, r=receptacle)
            self.here = spot

    def open(self, receptacle: str) -> None:
        self.go(receptacle)
        if receptacle in self.world.openable and receptacle not in self.opened:
            self.act("openobject", l=self.here, r=receptacle)
            self.opened.add(receptacle)

    def put(self, receptacle: str) -> None:
        """Put what is held into a receptacle that can contain it."""
        assert self.held is not None
        fit = self.world.fit(self.held, receptacle)
        assert fit is not None
        self.open(receptacle)
        self.act("putobject", l=self.here, o=self.held, r=receptacle, ot=fit[0], rt=fit[1])
        self.where[self.held] = receptacle
        self.held = None

    def take(self, thing: str) -> bool:
        """Take a thing, putting down first what is in the way; False where it cannot be taken."""
        if self.held == thing:
            return True
        receptacle = self.where.get(thing)
        if receptacle is None or thing not in self.world.pickupable:
            return False
        if self.held is not None and not self._free_hand(receptacle):
            return False
        self.open(receptacle)
        self.act("pickupobject", l=self.here, o=thing, r=receptacle)
        self.held = thing
        del self.where[thing]
        return True

    def treat(self, verb: str) -> bool:
        """Clean, heat or cool what is held; False where the household has nothing to do it with."""
        appliances = sorted(self.world.appliance[verb] & self.world.spots.keys())
        if self.held is None or self.held not in self.world.can[verb] or not appliances:
            return False
        nearest = min(appliances, key=lambda name: self.world.spots[name] != self.here)
        self.go(nearest)
        self.act(f"{verb}object", l=self.here, r=nearest, o=self.held)
        return True

    def switch(self, lamp: str) -> bool:
        receptacle = self.where.get(lamp)
        if receptacle is None or lamp not in self.world.toggleable:
            return False
        self.go(receptacle)
        self.act("toggleobject", l=self.here, o=lamp, r=receptacle)
        return True

    def serve(self, thing: str, treatments: Sequence[str], target: str | None) -> bool:
        """Fetch a thing, treat it and bring it to ``target`` (None: keep it in hand)."""
        if not self.take(thing) or not all(map(self.treat, treatments)):
            return False
        if target is not None:
            self.put(target)
        return True

    def _free_hand(self, towards: str) -> bool:
        """Put what is held into the nearest receptacle, one on the way where there is a choice."""
        assert self.held is not None
        goal = self.world.spots[towards]
        fitting = [r for r in self.world.spots if self.world.fit(self.held, r) is not None]
        if not fitting:
            return False
        self.put(min(fitting, key=lambda r: (self.cost(r), self.world.spots[r] != goal, r)))
        return True


def _plan(world: World, state: Mapping[str, set[Fact]]) -> tuple[str, ...] | None:
    """Return the commands of the shortest plan of a fixed shape that meets the goal, or None.

    A goal is read as the things that must be somewhere, in hand, clean, hot, cool or switched on;
    every choice of things and places that the game allows is drafted (fetch each, treat it, bring
    it, then the lamps). A plan's rest is itself such a plan, so that planning anew after every
    command leads to the goal. Goals of all six task types have this form; for any other, and where
    nothing can meet the goal, there is no plan. The planner sees into closed places.
    """
    goal = world.flat_goal
    if goal is None:
        return None
    start = _Draft(world, state)
    drafts = (
        draft.moves
        for bound in _assignments(world, start, goal)
        for draft in _drafts(state, start, goal, bound)
    )
    best = min(drafts, key=len, default=None)
    if best is None:
        return None
    return tuple(world.command(action, **arguments)[0] for action, arguments in best)


def _list_choices(world: World, goal: Existential) -> dict[str, list[str]]:
    """Return the things or receptacles for each variable that the goal's fixed facts allow."""
    choices: dict[str, list[str]] = {}
    for variable, kind in goal.variables.items():
        if kind not in ("object", "receptacle"):
            continue
        things = sorted(world.spots) if kind == "receptacle" else sorted(world.things)
        for name, terms in goal.atoms:
            if name in _WISHES or terms[0] != variable or goal.variables.keys() & terms[1:]:
                continue
            things = [thing for thing in things if world.facts.holds(name, (thing, *terms[1:]))]
        choices[variable] = things
    return choices


def _assignments(world: World, start: _Draft, goal: Existential) -> Iterator[Mapping[str, str]]:
    """Yield the values for the goal's variables with which it may be met."""
    choices = world.choices
    inside = [terms for name, terms in goal.atoms if name == "inreceptacle"]
    for values in itertools.product(*choices.values()):
        bound = dict(zip(choices, values, strict=True))
        if any(bound.get(a, a) == bound.get(b, b) for a, b in goal.unequal):
            continue
        if all(_can_be(start, bound.get(o, o), bound.get(r, r)) for o, r in inside):
            yield bound


def _can_be(start: _Draft, thing: str, receptacle: str) -> bool:
    if start.where.get(thing) == receptacle:
        return True
    return thing in start.world.pickupable and start.world.fit(thing, receptacle) is not None


def _drafts(
    state: Mapping[str, set[Fact]], start: _Draft, goal: Existential, bound: Mapping[str, str]
) -> Iterator[_Draft]:
    """Yield a draft for every order of the jobs that ``bound`` means."""
    targets: dict[str, str | None] = {}
    treatments: dict[str, list[str]] = {}
    lamps: list[str] = []
    for name, terms in goal.atoms:
        thing, *rest = (bound.get(term, term) for term in terms)
        if name == "inreceptacle":
            targets[thing] = rest[0]
        elif name == "holds":
            targets[rest[0]] = None
        elif name == "istoggled" and (thing,) not in state[name]:
            lamps.append(thing)
        elif name in _TREATMENTS and (thing,) not in state[name]:
            treatments.setdefault(thing, []).append(_TREATMENTS[name])
    jobs = []
    for thing, target in (dict.fromkeys(treatments) | targets).items():
        is_done = start.held == thing if target is None else start.where.get(thing) == target
        if thing in treatments or not is_done:
            jobs.append((thing, treatments.get(thing, ()), target))
    last = [job for job in jobs if job[2] is None]
    end = _end(goal, bound)
    for order in itertools.permutations([job for job in jobs if job[2] is not None]):
        draft = start.copy()
        if all(draft.serve(*job) for job in (*order, *last)) and all(map(draft.switch, lamps)):
            if end is not None:
                draft.go(end)
            yield draft


def _end(goal: Existential, bound: Mapping[str, str]) -> str | None:
    """Return the receptacle where the agent must be at the end, if the goal names one."""
    spots = {terms[1] for name, terms in goal.atoms if name == "atlocation"}
    for name, terms in goal.atoms:
        if name == "receptacleatlocation" and terms[1] in spots:
            return bound.get(terms[0], terms[0])
    return None


def task_line(grammar: str) -> str:
    """Return the sentence of a grammar that states the task.

    Raises:
        ValueError: the grammar has none.
    """
    return grammar[grammar.index("Your task is to: ") :].partition('"')[0]


def _names(rows: Iterable[Iterable[Fact]]) -> dict[str, str]:
    """Name every thing that a fact mentions: ``drawer 3``; the last id of a kind is number 1."""
    names = {}
    counts: Counter[str] = Counter()
    for thing in sorted({term for facts in rows for fact in facts for term in fact}, reverse=True):
        kind, bar, _ = thing.partition("_bar_")
        if not bar:
            names[thing] = f"{thing} "
            continue
        kind += "basin" if "basin" in thing else ""
        counts[kind] += 1
        names[thing] = f"{kind} {counts[kind]}"
    return names


@functools.lru_cache(maxsize=8)
def _compile_grammar(text: str) -> Grammar:
    return Grammar(text, _EFFECTS)


@functools.lru_cache(maxsize=8)
def _check_domain(text: str) -> tuple[tuple[str, ...], bool]:
    """Return the types that clean, and whether there is a ``help`` action.

    An empty text means the engine's own rules, which generated games use.
    """
    if not text:
        return ("sinkbasintype",), True
    rules: list[Expression] = []
    clean, has_help = "", False
    for part in parse(text):
        name = part[1] if isinstance(part, list) and part[:1] == [":action"] else None
        if name == "help":
            has_help = True
        elif name == "cleanobject":
            clean = _digest(part)
        else:
            rules.append(part)
    if _digest(rules) != _RULES_DIGEST or clean not in _CLEAN_DIGESTS:
        raise NotCoveredError(
            f"the game's PDDL domain is not one that the native engine covers "
            f"(rules {_digest(rules)}, clean {clean or 'absent'})"
        )
    return _CLEAN_DIGESTS[clean], has_help


def _digest(expression: Expression) -> str:
    return hashlib.sha256(repr(expression).encode()).hexdigest()[:16]
