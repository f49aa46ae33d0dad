"""``Line``: one line of play from an archived position. A step that does harm is taken back.

It takes turns at two things:

1. It *travels*, by the rules that are known, to where it can still score, get or change something,
   or to where nobody has been with its facts. Where a rule fails, it looks for a remedy.
2. It *tries* the commands there that promise something new, and keeps those that add a fact.

Every line draws its own wishes, so one leaves closed the door that another opens. The numbers were
set by hand, the same for all games. Methods that play yield after each step of the environment.
"""

import heapq
import itertools
import math
import random
from collections import Counter
from collections.abc import Generator, Iterator

from pz_agents.baselines.explore._position import Commands, Position
from pz_agents.baselines.explore.archive import Archive
from pz_agents.baselines.explore.knowledge import (
    ANSWERS,
    FUSE_TURNS,
    Rule,
    State,
    bits,
    share_a_name,
)

Way = tuple[Rule, ...]

_WORTH = {"scored": 8.0, "holds": 3.0, "changed": 1.0}
"""Of an event that the line has not had."""
_DEAR = 10.0
"""Wish for a thing that it does not put down for another."""
_PATIENCE = 80
"""Steps without a new fact after which it ends."""
_DOOMED = 4
"""Deaths in a row that make a dead end."""
_RETREATS = 3
"""Dead ends that it goes back from."""
_INSIST = 8
"""Most times in a row that a command is given without an effect, as in a fight."""
_REMEDIES = 6
"""Most remedies that are tried for one failure."""
_STALE = 8
"""Eagerness from which it tries what seldom helps."""
_LISTS = 24
"""Most lists of commands at one visit of a place."""
_MOVES_THINGS = ("take", "drop", "put", "empty", "throw")
"""Verbs that are newly listed after almost any step."""


class Line:
    """A line of play; ``at`` is where it has come to."""

    def __init__(self, archive: Archive, dice: random.Random, start: Position) -> None:
        self._archive, self._knowledge, self._dice = archive, archive.knowledge, dice
        self.at = start
        self._diligence = dice.choice((0.5, 0.8, 1.0, 1.0))
        """Share of the things and changes that it cares for."""
        self._greed = dice.choice((1, 4, 20))
        """Factor on the worth of scoring, and of what that takes."""
        self._pays = dice.random() < 0.15
        """Whether it takes ways that cost points, and lights fuses anywhere."""
        self._reads = dice.random() < 0.3
        """Whether it examines what it has taken: that may change what no object shows."""
        self._read = {state.command for state in start.state.path()} if self._reads else set()
        self._traps = {
            number
            for number, place in self._knowledge.places.items()
            if place.is_trap() and dice.random() < 0.8
        }
        """Places that it stays out of."""
        self._needed = self._knowledge.needed(start.state.facts)
        self._wishes: dict[int, float] = {}
        self._dropped = 0
        """What it has put down, and does not take again."""
        self._barred: dict[Rule, int] = {}
        """By rule that failed, the depth until which it is left alone."""
        self._failures: Counter[Rule] = Counter()
        self._visits: Counter[int] = Counter()
        self._moves: list[tuple[Position, Rule]] = []
        """Where it has left a place or scored, and by which rule."""
        self._shut: set[str] = set()
        """Ways out of this place that have failed."""
        self._deaths = self._retreats = 0
        self._last_gain = archive.steps

    def play(self, *, brief: bool = False) -> Iterator[None]:
        """Play while there is something to gain; if ``brief``, while there are discoveries."""
        archive, began, stuck = self._archive, self._archive.steps, 0
        while archive.steps - self._last_gain < _PATIENCE:
            if stuck >= 3 or self._deaths >= _DOOMED or self._is_caught():
                if not self._retreat():
                    break
                stuck = 0
            way, at = self._plan(), self.at
            for rule in way:
                if not (yield from self._follow(rule)):
                    break
            else:
                if not way or way[-1].kind == "at" or self._is_rare(self.at.state):
                    yield from self._try_commands(at_least=0 if way else 2)
            stuck = stuck + 1 if self.at is at and not way else 0
            if brief and archive.steps - max(began, archive.last_discovery) > _PATIENCE / 2:
                break
        self._knowledge.lines_with.update(bits(self.at.state.facts))

    def look_around(self) -> Iterator[None]:
        """Try what is promising where it is, without travelling."""
        return self._try_commands(at_least=2)

    def catch_up(self, other: State) -> Iterator[None]:
        """Do, in the same order, what was done on the way to another state and not on this one.

        Rules do not know that the stove must be lit before the powder goes into the kettle.
        """
        knowledge, given = self._knowledge, {*self.at.state.script()}
        things, wanted = knowledge.all["holds"], self._lacks(other)
        self._wishes |= dict.fromkeys(bits(wanted & things), _DEAR)
        for before, state in itertools.pairwise(other.path()):
            goal = state.events & wanted & ~self.at.state.facts
            is_unread = state.command.startswith("examine") and state.command not in given
            tools = knowledge.names_in(state.command) & before.facts
            if not (goal or is_unread) or tools & ~self.at.state.facts:
                continue
            if not (yield from self._go_to(before.place)) or self._deaths >= _DOOMED:
                return
            after = yield from self._step(self.at, state.command)
            if goal & things and not (after.state.events & goal or after.state.over):
                after = yield from self._remedy(self._archive.keep(after), goal, _DEAR)
            if not after.state.over and after.state.score >= self.at.state.score:
                self._advance(after)

    def _lacks(self, other: State) -> int:
        """Return the points and changes that only another state has, and the things they took."""
        knowledge = self._knowledge
        deeds = (knowledge.all["scored"] | knowledge.all["changed"]) & ~self.at.state.facts
        lacking = other.facts & (deeds | self._needed & knowledge.precious)
        for state in other.path():
            if state.events & deeds:
                lacking |= knowledge.names_in(state.command)
        return lacking

    def _go_to(self, place: int) -> Generator[None, None, bool]:
        """Travel to a place, by another way if one fails; return whether it is reached."""
        for _ in range(3):
            for rule in next((way for end, _, way in self._ways() if end == place), ()):
                if not (yield from self._follow(rule)):
                    break
        return self.at.state.place == place

    def _is_caught(self) -> bool:
        """Return whether all of several ways out have failed; mark the states with this score."""
        state, exits = self.at.state, self._knowledge.places[self.at.state.place].exits
        if len(self._shut) < 2 or any(rule.command not in self._shut for rule in exits):
            return False
        for earlier in reversed(state.path()):
            if (earlier.place, earlier.score) != (state.place, state.score):
                break
            earlier.caught = True
        return True

    def _retreat(self) -> bool:
        """Take back the move into a dead end, unless it has done so too often; return whether."""
        self._retreats += 1
        if not self._moves or self._retreats > _RETREATS:
            return False
        self.at, rule = self._moves.pop()
        self._barred[rule], self._deaths = self.at.state.depth + _PATIENCE // 2, 0
        self._shut.clear()
        rule.failed += 2 * (rule.kind != "at")
        return True

    def _step(self, at: Position, command: str) -> Generator[None, None, Position]:
        after = yield from self._archive.step(at, command)
        self._deaths = self._deaths + 1 if after.state.over else 0
        return after

    def _advance(self, after: Position) -> None:
        if after.state.facts & ~self._had():
            self._last_gain = self._archive.steps
        self._dropped |= self.at.state.facts & ~after.state.facts
        self.at = self._archive.keep(after)

    def _had(self) -> int:
        return self.at.state.facts | self._dropped

    def _is_rare(self, state: State) -> bool:
        """Return whether the step to a state made a change that few lines have seen."""
        changes = bits(state.events & self._knowledge.all["changed"])
        return any(self._knowledge.lines_with[change] < 2 for change in changes)

    def _spares(self, command: str) -> bool:
        """Return whether it keeps for later the thing that a command would use up."""
        return command in self._knowledge.fuses and not self._pays

    def _wish(self, event: int) -> float:
        """Return how much the line cares for an event: 0, or about 1."""
        if event not in self._wishes:
            knowledge = self._knowledge
            sure = event & (knowledge.all["scored"] | self._needed)
            middle = 0.3 * bool(event & self._archive.best.facts)
            middle += 0.7 * (bool(event & self._needed) + bool(event & knowledge.precious))
            cares = sure or self._dice.random() < self._diligence
            self._wishes[event] = self._dice.lognormvariate(middle, 0.5) if cares else 0.0
        return self._wishes[event]

    # Travelling.

    def _plan(self) -> Way:
        """Return the way to what is worth most for its distance; empty to try commands here."""
        had = self._had()
        best: tuple[float, Way] = (0.0, ())
        for place, length, way in self._ways():
            if (worth := self._worth_of_place(place) / (length + 0.3)) > best[0]:
                best = (worth, way)
            for rule in self._knowledge.places[place].deeds:
                if rule.goal & had or self._is_barred(rule):
                    continue
                if (worth := self._worth_of_rule(rule) / (length + 0.3)) > best[0]:
                    best = (worth, (*way, rule))
        return best[1]

    def _is_barred(self, rule: Rule) -> bool:
        state = self.at.state
        into_trap = rule.end in self._traps and rule.end != state.place
        too_dear = rule.fined and not self._pays
        return into_trap or too_dear or self._barred.get(rule, -1) >= state.depth

    def _ways(self) -> Iterator[tuple[int, float, Way]]:
        """Yield each place within reach, the way's length with its risks, and the way."""
        state = self.at.state
        found: dict[int, tuple[float, Way]] = {state.place: (0.0, ())}
        queue = [(0.0, state.place)]
        while queue:
            length, place = heapq.heappop(queue)
            shortest, way = found[place]
            if length > shortest:
                continue
            yield place, length, way
            for rule in self._knowledge.places[place].exits:
                if rule.goal in found and found[rule.goal][0] <= length + 1:
                    continue
                if not self._is_barred(rule) and (chance := rule.chance(state.facts)) > 0.1:
                    cost = 1 + 20 * bool(rule.costs or rule.fined)
                    longer = (length + cost / self._knowledge.aim[rule.command] ** 2) / chance
                    if rule.goal not in found or longer < found[rule.goal][0]:
                        found[rule.goal] = (longer, (*way, rule))
                        heapq.heappush(queue, (longer, rule.goal))

    def _worth_of_place(self, number: int) -> float:
        """Return the worth of trying commands there: more with facts that nobody had there."""
        knowledge, place = self._knowledge, self._knowledge.places[number]
        unseen = self.at.state.facts & ~place.seen
        things = (unseen & knowledge.all["holds"]).bit_count()
        changes = (unseen & knowledge.all["changed"]).bit_count()
        worth = place.promise + (0.5 + min(1.3 * things + 0.3 * changes, 4)) / (8 + place.visits)
        worth /= (1 + self._visits[number]) ** 2
        if place.treasury:
            worth += 0.3 * things + 3 * self._greed * (unseen & knowledge.precious).bit_count()
        return worth

    def _worth_of_rule(self, rule: Rule) -> float:
        knowledge, state = self._knowledge, self.at.state
        if rule.source and self.at.world.holders[rule.source[0]] != rule.source[1]:
            return 0.0
        if rule.kind == "changed" and self._spares(rule.command):
            return 0.0
        wish, least = self._wish(rule.goal), 0.0
        if rule.costs and rule.kind != "scored":
            least = 3.0 if rule.costs & knowledge.precious else 1.6
            least /= 3 if rule.goal & knowledge.fitted else 1
        elif rule.kind == "holds" and knowledge.held(state) >= knowledge.full_hands:
            least = 1.5
        if wish <= least:
            return 0.0
        if rule.kind == "scored" or rule.goal & (self._needed | knowledge.precious):
            wish *= self._greed
        return _WORTH[rule.kind] * wish * rule.chance(state.facts) ** 2

    def _follow(self, rule: Rule) -> Generator[None, None, bool]:
        """Give a rule's command, if need be after a remedy; return whether it worked."""
        old, after, is_way = self.at.state, self.at, rule.kind == "at"
        for _ in range(1 + 2 * rule.repeats):
            after = yield from self._step(after, rule.command)
            if after.state.over or after.state.events & rule.goal:
                break
        in_vain = after.state.place == old.place and after.state.score <= old.score
        if in_vain and not after.state.events & rule.goal and rule.kind != "changed":
            worth = self._wish(rule.goal) if rule.kind == "holds" else math.inf
            after = yield from self._remedy(after, rule.goal, worth)
        state = after.state
        worked = bool(state.events & rule.goal) and (
            (is_way and self._pays) or state.score >= old.score
        )
        moved = is_way and state.place != old.place
        if moved:
            self._knowledge.count_move(rule.command, arrived=worked)
        went_astray = moved and not state.lost and state.score >= old.score
        if worked or went_astray or (state.score > old.score and not state.over):
            if moved or state.score > old.score:
                self._shut.clear()
                self._moves.append((self.at, rule))
            self._advance(after)
        elif is_way and not moved:
            self._shut.add(rule.command)
        if not worked:
            rule.fail(old.facts)
            self._failures[rule] += 1
            self._barred[rule] = old.depth + (3 if is_way else 20) ** self._failures[rule]
        return worked

    def _remedy(self, failed: Position, goal: int, worth: float) -> Generator[None, None, Position]:
        """Look for what makes a command work: opening a door, emptying a hand, waiting.

        Args:
            failed: what came of the command, and what is returned if nothing helps.
            goal: the event that it should bring about; 0 for getting anything.
            worth: what is wished more than this is not put down.
        """
        knowledge, old, wanted = self._knowledge, self.at.state, failed.state.command
        refusal = f"{wanted.split()[0]} {failed.state.text.partition('.')[0][-40:]}"
        if self._dice.random() * knowledge.unremedied[refusal] > 2:
            return failed
        knowledge.unremedied[refusal] += 1
        for remedy, commands in self._remedies(refusal, worth):
            between = self.at
            for command in commands:
                after = yield from self._step(between, command)
                wasted = after.state.lost and not remedy.startswith(("drop", "give"))
                if wasted or _leaves_or_loses(old, after.state):
                    continue
                between = self._archive.keep(after)
                after = yield from self._step(between, wanted)
                if after.state.events & (goal or knowledge.all["holds"] & ~old.facts):
                    knowledge.count_remedy(refusal, remedy, helped=True)
                    if remedy == "drop" and after.state.place == old.place:
                        knowledge.full_hands = knowledge.held(old)
                    return after
            knowledge.count_remedy(refusal, remedy, helped=False)
        return failed

    def _remedies(self, refusal: str, worth: float) -> Iterator[tuple[str, list[str]]]:
        """Yield likely remedies with their commands; ``drop`` puts down one thing after another."""
        knowledge, dice = self._knowledge, self._dice
        exits = {rule.command for rule in knowledge.places[self.at.state.place].exits}
        commands = [each for each in self._archive.commands(self.at) if each not in exits]
        remedies = {each: [each] for each in commands if not each.startswith("drop")}
        if drops := self._drops(worth):
            remedies["drop"] = drops[: 2 + int(dice.expovariate(0.3))]
        draws = {each: dice.uniform(0.3, 1) * knowledge.help_of(refusal, each) for each in remedies}
        for remedy in heapq.nlargest(_REMEDIES, draws, key=draws.__getitem__):
            if draws[remedy] < 0.05 * dice.random():
                return
            yield remedy, remedies[remedy]

    def _drops(self, worth: float) -> list[str]:
        """Return commands that put down what is wished less than ``worth``, the least first."""
        needed = self._knowledge.needed(self.at.state.facts) | self._knowledge.precious
        wishes = {}
        for command in self._archive.commands(self.at):
            if command.startswith("drop") and command != "drop all":
                thing = self._knowledge.names_in(command)
                wishes[command] = self._wish(thing) + 2 * bool(thing & needed)
        return sorted((each for each in wishes if wishes[each] < worth), key=wishes.__getitem__)

    # Trying.

    def _try_commands(self, at_least: int) -> Iterator[None]:
        """Try what is promising here; the longer nothing was discovered, the more is."""
        archive, knowledge, number = self._archive, self._knowledge, self.at.state.place
        place, seen = knowledge.places[number], knowledge.places[number].seen
        self._visits[number] += 1
        place.visits += 1
        eagerness = 4 + (archive.steps - archive.last_discovery) / 40
        if place.visits <= 2 and knowledge.held(self.at.state) >= knowledge.full_hands:
            yield from self._free_a_hand()
        if self._reads and eagerness > _STALE:
            yield from self._examine_held()
        if eagerness > _STALE and self._dice.random() < 0.3 / (1 + place.bare) ** 2:
            yield from self._try_empty_handed()
        for _ in range(_LISTS):
            start, commands = self.at.state, archive.commands(self.at)
            place.seen |= start.facts
            promises = self._promises(commands, start.facts & ~seen)
            draws = {command: self._dice.random() / promise for command, promise in promises}
            limit = max([eagerness, *heapq.nsmallest(at_least, draws.values())])
            for command in commands:
                if draws[command] <= limit and self._deaths < _DOOMED:
                    yield from self._try(command)
                    state = self.at.state
                    got = state.events & knowledge.all["holds"]
                    if state is not start and state.new and not got:
                        break  # list anew: what it has made possible may not last
            if self.at.state.facts == start.facts:
                break
        for fuse, thing in list(knowledge.fuses.items()):
            if thing & self.at.state.facts and self._dice.random() < eagerness / (eagerness + 50):
                yield from self._try_fuse(fuse, thing)
        place.promise = max(commands[each] * knowledge.promise(number, each) for each in commands)

    def _examine_held(self) -> Iterator[None]:
        """Examine the things held, each once in a script."""
        for drop in self._drops(math.inf):
            if (command := drop.replace("drop", "examine", 1)) not in self._read:
                self._read.add(command)
                after = yield from self._step(self.at, command)
                if not _leaves_or_loses(self.at.state, after.state):
                    self._advance(after)

    def _try_empty_handed(self) -> Iterator[None]:
        """Put everything down and try what is listed only then, like a narrow passage."""
        archive, bare, usual = self._archive, self.at, self._archive.commands(self.at)
        self._knowledge.places[bare.state.place].bare += 1
        for drop in self._drops(math.inf):
            after = yield from self._step(bare, drop)
            if not _leaves_or_loses(bare.state, after.state):
                bare = archive.keep(after)
        for command in archive.commands(bare):
            if command not in usual and not self._knowledge.names_in(command):
                after = yield from self._step(bare, command)
                if after.state.new and not after.state.over:
                    self.at = archive.keep(after)  # not by ``_advance``: it wants its things back
                    return

    def _try_fuse(self, fuse: str, thing: int) -> Iterator[None]:
        """Light a thing, use it on something here, and wait for what comes of it."""
        archive, old = self._archive, self.at.state
        lit = yield from self._step(self.at, fuse)
        if _leaves_or_loses(old, lit.state):
            return
        uses = [
            command
            for command in archive.commands(archive.keep(lit))
            if command.count(" ") > 1 and self._knowledge.names_in(command) & thing
        ]
        for command in (self._dice.choice(uses), *["wait"] * FUSE_TURNS) if uses else ():
            lit = yield from self._step(lit, command)
            if _leaves_or_loses(old, lit.state):
                return
            if lit.state.score > old.score:
                self._advance(lit)
                return

    def _free_a_hand(self) -> Iterator[None]:
        """Put a thing down if another can be taken then: with full hands that is not listed."""
        for drop in self._drops(1.5)[:1]:
            after = yield from self._step(self.at, drop)
            if not _leaves_or_loses(self.at.state, after.state) and any(
                command.startswith("take") and not share_a_name(command, drop)
                for command in self._archive.commands(self._archive.keep(after))
            ):
                self._advance(after)

    def _promises(self, commands: Commands, unseen: int) -> Iterator[tuple[str, float]]:
        """Yield each command with its promise for this line, which has ``unseen`` facts here."""
        knowledge, state = self._knowledge, self.at.state
        place, is_rare = knowledge.places[state.place], self._is_rare(state)
        known = {rule.command for rule in place.exits if rule.chance(state.facts) > 0.8}
        treasures = unseen & knowledge.precious if place.treasury else 0
        asks, missing = state.asks, ~self._had()
        for command, weight in commands.items():
            promise = weight * knowledge.promise(state.place, command)
            if command in known and not asks:
                promise /= 50
            elif knowledge.names_in(command) & treasures or (asks and command in ANSWERS):
                promise = max(promise, 0.3)
            elif knowledge.effects.get(command, 0) & missing or (
                is_rare and not knowledge.names_in(command) and command != "wait"
            ):
                promise = max(promise, 0.15)
            yield command, promise

    def _try(self, command: str) -> Iterator[None]:
        """Give a command, again while nothing comes of it; keep what is worth keeping."""
        knowledge, after, old = self._knowledge, self.at, self.at.state
        # What is listed does something sooner or later.
        patience = min(0.8, 0.2 + 5 * knowledge.promise(old.place, command))
        for _ in range(_INSIST):
            after = yield from self._step(after, command)
            state = after.state
            if state.over or state.events or state.lost or state.undoes:
                break
            if command.startswith("take") and knowledge.held(old) > 1:
                # What seems needed may not be, so a thing that nobody has had is worth anything.
                worth = 3.0 if knowledge.names_in(command) else math.inf
                after = yield from self._remedy(self._archive.keep(after), 0, worth)
                break
            if not state.unheard and self._dice.random() > patience:
                break
        if self._deaths < 2:  # else it may not be this command's fault
            knowledge.count_trial(old.place, command, after.state.new)
        if self._dice.random() < self._chance_to_keep(old, after.state):
            self._advance(after)
        elif (after.state.new or after.state.unheard) and not _leaves_or_loses(old, after.state):
            yield from self._look_behind(self._archive.keep(after))

    def _look_behind(self, after: Position) -> Iterator[None]:
        """Before a step is taken back, try what only it has made possible."""
        usual = self._archive.commands(self.at)
        for command in self._archive.commands(after):
            if command not in usual and not command.startswith(_MOVES_THINGS):
                then = yield from self._step(after, command)
                scored = then.state.score > after.state.score
                if scored and not _leaves_or_loses(after.state, then.state):
                    self._advance(then)
                    return

    def _chance_to_keep(self, old: State, state: State) -> float:
        if _leaves_or_loses(old, state):
            return 0.0
        if state.score > old.score:
            return 1.0
        if self._spares(state.command) and not state.new:
            return 0.0
        if state.lost:
            return 0.3 if state.new and not state.lost & self._knowledge.precious else 0.0
        if state.new or any(map(self._wish, bits(state.events & ~self._had()))):
            return 1.0
        return 0.5 if state.unheard and not state.undoes else 0.0


def _leaves_or_loses(old: State, state: State) -> bool:
    return state.over or state.place != old.place or state.score < old.score
