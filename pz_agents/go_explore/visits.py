"""The states that episodes have passed, each linked to the one before it."""

import math
from dataclasses import dataclass, field
from typing import Literal

from pz_agents.go_explore.places import Outcomes
from pz_agents.go_explore.states import State

Ending = Literal["", "end", "death"]
"""A death ends the episode without a win or a reward."""

_LONGEST_LOOP = 6
_ASSUMED_PASSES = 2.0
"""Pseudo-count, for an edge, of its command's risk in its place."""


class Replays:
    """Tests whether a game is deterministic: the same commands have always had the same results."""

    def __init__(self) -> None:
        self.is_deterministic = True
        self._first: dict[tuple[int, str] | State, Visit] = {}
        self._same_as: list[int] = []

    def add(self, visit: Visit) -> None:
        """Compare the graph's next visit with the first one that had the same commands."""
        if self.is_deterministic:
            before = visit.before
            key = (self._same_as[before.index], visit.command) if before else visit.state
            first = self._first.setdefault(key, visit)
            self._same_as.append(first.index)
            self.is_deterministic = (first.state, first.text) == (visit.state, visit.text)


@dataclass(slots=True)
class Edge:
    """How often a command led from one state to another, and how often a return failed there."""

    outcomes: Outcomes | None = None
    replays: Replays | None = None
    passes: int = 0
    misses: int = 0

    @property
    def chance(self) -> float:
        """The chance that a return gets past it. The first pass may have been luck."""
        if self.outcomes is None or (self.replays and self.replays.is_deterministic):
            return 1.0
        failures = self.misses + _ASSUMED_PASSES * self.outcomes.risk
        return 1 - failures / (self.passes - 1 + self.misses + _ASSUMED_PASSES)


@dataclass(slots=True, eq=False)
class Visit:
    """A state as one episode reached it, by ``command`` from the visit ``before``.

    text: the number of what the network reads there.
    opened: the command stayed in its place and admitted a command that was new in the episode.
    missed: the recorded visit that the episode's return has just failed to get past.
    edit: in an episode's first visit, how its return changes a recorded path.
    index: its place among the graph's visits. episode: the index of the episode's first.
    start: that one's state. depth, openings: turns and openings since then.
    peak: the highest score since then.
    loop: the turns since the episode was last in this state, if that was just now; else 0.
    """

    before: Visit | None
    command: str
    state: State
    text: int
    ending: Ending = ""
    opened: bool = False
    missed: Visit | None = None
    edit: str = ""
    index: int = field(init=False, default=0)
    edge: Edge = field(init=False, default_factory=Edge)
    episode: int = field(init=False, default=0)
    start: State = field(init=False)
    depth: int = field(init=False, default=0)
    openings: int = field(init=False, default=0)
    loop: int = field(init=False, default=0)
    peak: float = field(init=False)

    def __post_init__(self) -> None:
        earlier = self.before
        self.start = earlier.start if earlier else self.state
        self.peak = max(self.state.score, earlier.peak) if earlier else self.state.score
        if earlier:
            self.depth, self.openings = earlier.depth + 1, earlier.openings + self.is_gain
        for turns in range(1, _LONGEST_LOOP + 1):
            if earlier is None or earlier.state == self.state:
                self.loop = turns if earlier and not self.ending else 0
                break
            earlier = earlier.before

    @property
    def is_gain(self) -> bool:
        """Whether the command opened something and lost no thing."""
        return self.opened and self.before is not None and self.state.held >= self.before.state.held

    @property
    def points(self) -> float:
        """How far the command raised the episode's highest score."""
        return self.peak - self.before.peak if self.before else 0.0

    @property
    def reward(self) -> str:
        """Names the reward that the command earned: by the place entered, or by the command."""
        if self.before is None or not self.points:
            return ""
        moved = self.state.place != self.before.state.place
        return self.state.place if moved else f"{self.state.place} > {self.command}"

    def path(self) -> list[Visit]:
        """Return the visits of the episode from its start up to this one."""
        visits = [self]
        while (before := visits[-1].before) is not None:
            visits.append(before)
        return visits[::-1]

    def chance(self) -> float:
        """Return the chance that a return along this path arrives here."""
        return math.prod(visit.edge.chance for visit in self.path())

    def expected_score(self, death_cost: float) -> float:
        """Return the mean final score of playing this path again, where a failure is a death."""
        score = self.state.score
        visit = self
        while (before := visit.before) is not None:
            score += (1 - visit.edge.chance) * (before.state.score - death_cost - score)
            visit = before
        return score
