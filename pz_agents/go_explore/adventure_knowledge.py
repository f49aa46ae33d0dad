"""What `adventure_rules` learn from a run's turns, beside the map: doors, treasures and ballast."""

import math
import re
from collections import Counter, defaultdict
from collections.abc import Container
from dataclasses import dataclass, field

from pz_agents.go_explore.experience import Experience
from pz_agents.go_explore.novelty import WAYS_BACK, Novelty, gets_rid
from pz_agents.go_explore.places import Outcomes, Place
from pz_agents.go_explore.states import News, State, is_dark, room_of
from pz_agents.go_explore.visits import Visit

_CARRYING = re.compile(r"(take|get|go|enter|exit|out|look)\b")
_OFFERING_VERBS = ("put", "insert", "give", "drop")
_IN_DESERT = ("a move among equal rooms",)
_BALLAST_SHARE = 0.2
"""A thing that was of no use in this share of the known places is ballast."""


def is_deed(command: str) -> bool:
    """Return whether a command does more than walk or move a thing; it may change other places."""
    return not (command in WAYS_BACK or _CARRYING.match(command) or gets_rid(command))


def infer_held(before: frozenset[str], command: str, state: State) -> frozenset[str]:
    """Return what the player holds after a command, also where nothing may be dropped."""
    return state.held if state.held or gets_rid(command) else before


@dataclass(slots=True)
class Notes:
    """What is known of a place beside its commands.

    openers: by command, the one that has last made it admissible.
    deposits: the commands that were paid for giving up a thing, as the texts around its name.
    seen_after: the deeds after which an episode has been here.
    lightest: the fewest things that an episode has held here.
    """

    openers: dict[str, str] = field(default_factory=dict)
    deposits: set[tuple[str, str]] = field(default_factory=set)
    seen_after: set[str] = field(default_factory=set)
    lightest: float = math.inf


class AdventureExperience(Experience):
    """Also learns what things are good for. One more room of a desert is no find here.

    Attributes:
        notes: by place.
        treasures: the things whose taking has earned a reward.
        has_load_limit: taking one thing has left several others that could not be taken.
    """

    def __init__(self, prior_power: float, undo_weight: float = 1.0) -> None:
        super().__init__(prior_power, undo_weight)
        self.novelty = Novelty(prior_power, undo_weight, death_weight=1.0)
        self._news = News(room_of)
        self.notes: defaultdict[str, Notes] = defaultdict(Notes)
        self.treasures: set[str] = set()
        self.has_load_limit = False
        self._tools: set[str] = set()
        self._places_of: Counter[str] = Counter()
        self._deeds: defaultdict[int, set[str]] = defaultdict(set)
        self._held: defaultdict[int, frozenset[str]] = defaultdict(frozenset)

    def add(self, visit: Visit) -> None:
        """Record what led to a visit, and what it admits."""
        state, deeds = visit.state, self._deeds[visit.episode]
        held = infer_held(self._held[visit.episode], visit.command, state)
        self._held[visit.episode] = held
        self._places_of.update(held - self.places.get(state.place, Place()).brought)
        super().add(visit)
        if visit.ending:
            return
        if visit.before is not None:
            deeds.update(filter(is_deed, [visit.command]))
            self._learn_things(visit, visit.before)
        self.places[state.place].brought |= held
        notes = self.notes[state.place]
        notes.seen_after |= deeds
        notes.lightest = min(notes.lightest, len(held))

    def find_ballast(self) -> set[str]:
        """Return the things that were carried far and never of use."""
        fewest = _BALLAST_SHARE * len(self.places)
        carried = {thing for thing, places in self._places_of.items() if places > fewest}
        return carried - self._tools - self.treasures

    def find_opener(self, place: str, command: str, listed: Container[str]) -> str | None:
        """Return a listed command that has made ``command`` admissible in a place."""
        opener = self.notes[place].openers.get(command, "")
        return opener if opener in listed else None

    def _learn_things(self, visit: Visit, before: Visit) -> None:
        origin, state = before.state, visit.state
        has_moved = state.place != origin.place
        if visit.reward or has_moved:
            self._tools |= origin.held.intersection(visit.command.split(" "))
        if has_moved:
            return
        notes, taken = self.notes[state.place], state.held - origin.held
        if state.held >= origin.held:
            opened = set(state.commands).difference(origin.commands)
            notes.openers |= dict.fromkeys(opened, visit.command)
        if len(taken) == 1 and len(origin.lying.keys() - state.lying.keys() - state.held) > 1:
            self.has_load_limit = True
        if visit.reward:
            self.treasures |= taken
            # Some games add the points a turn late.
            notes.deposits |= _read_deposits(visit) or _read_deposits(before)

    def _describe(self, place: Place, state: State, command: str) -> Outcomes:
        outcomes, (verb, *words) = super()._describe(place, state, command), command.split(" ")
        if command in WAYS_BACK and room_of(state.place) != state.place:
            outcomes.kinds = _IN_DESERT
        elif verb in _OFFERING_VERBS and not self.treasures.isdisjoint(words[:1]):
            outcomes.kinds = tuple(f"treasure {kind}" for kind in outcomes.kinds)
            outcomes.offers = words[-1] not in self._news.things
            outcomes.undoes &= not outcomes.offers
        return outcomes

    def _add_exit(self, outcomes: Outcomes, command: str, target: str) -> None:
        """Keep the place that an exit leads to with a light, if an episode takes it without one."""
        if not (is_dark(target) and outcomes.target and not is_dark(outcomes.target)):
            super()._add_exit(outcomes, command, target)


def _read_deposits(visit: Visit) -> set[tuple[str, str]]:
    """Return the texts around the name of each thing that the command to a visit has given up."""
    lost = visit.before.state.held - visit.state.held if visit.before else ()
    parts = (visit.command.partition(thing) for thing in lost)
    return {(before, after) for before, thing, after in parts if thing}
