"""Finds a way to survive after the last known reward, where a death costs points.

A list of commands offers no way to stop. So a best episode is continued into a terminal safe set,
as in model predictive control: a recorded loop of two turns that has never lost points. The policy
imitates this ending like the rest of the episode.
"""

import heapq
import itertools
import math
from collections import defaultdict
from dataclasses import replace

from pz_agents.go_explore.graph import StateGraph
from pz_agents.go_explore.states import State, is_dark
from pz_agents.go_explore.visits import Visit

_LAPS = 3
_TURNS_PER_DEATH = 100.0
"""A turn costs 1, plus this many times the death rate of the place that it leads to."""
_LOOP_WEIGHT = 10.0
"""A loop is played many times, and the way to it once."""


class SafeLoops:
    """The recorded turns at one score whose command has always kept that score in its state."""

    def __init__(self, graph: StateGraph, score: float) -> None:
        self._places = graph.known.places
        played: dict[tuple[State, str], list[Visit]] = defaultdict(list)
        self._seen: dict[str, dict[State, Visit]] = defaultdict(dict)
        for visit in graph.visits:
            if visit.state.score == score and not visit.ending and not is_dark(visit.state.place):
                self._seen[visit.state.place][visit.state] = visit
            if visit.before is not None and visit.before.state.score == score:
                played[visit.before.state, visit.command].append(visit)
        # By origin and result, the visits of the command that was played most often.
        self._turns: dict[State, dict[State, list[Visit]]] = defaultdict(dict)
        for (origin, _), visits in sorted(played.items(), key=lambda item: len(item[1])):
            states = [visit.state for visit in visits]
            usual = max(dict.fromkeys(states), key=states.count)
            is_safe = all(not visit.ending and visit.state.score == score for visit in visits)
            # A command that seems to change nothing may have a hidden effect, and work only once.
            is_sure = usual != origin or any(x.before is y for y, x in itertools.pairwise(visits))
            if is_safe and is_sure and not is_dark(usual.place):
                self._turns[origin][usual] = [visit for visit in visits if visit.state == usual]

    def ending(self, start: State) -> list[Visit]:
        """Return the cheapest way into a loop, with a few laps; empty if none is known."""
        if recorded := self._search(start):
            return recorded
        self._assume_exits()
        return self._search(start)

    def _assume_exits(self) -> None:
        """Add the exits that other states of a place took, each to the most similar state there."""
        for origin in [state for states in self._seen.values() for state in states]:
            listed = set(origin.commands)
            for command, outcomes in self._places[origin.place].exits.items():
                beyond = self._seen.get(outcomes.target)
                if beyond and command in listed and not outcomes.losses:
                    _, there = min((len(listed ^ set(state.commands)), state) for state in beyond)
                    self._turns[origin].setdefault(there, [replace(beyond[there], command=command)])

    def _search(self, start: State) -> list[Visit]:
        queue: list[tuple[float, State, list[Visit]]] = [(0.0, start, [])]
        reached, lowest = {start}, math.inf
        best: list[Visit] = []
        while queue:
            cost, here, way = heapq.heappop(queue)
            for there, visits in self._turns[here].items():
                total = cost + _LOOP_WEIGHT * (self._cost(here) + self._cost(there))
                if here in self._turns[there] and total < lowest:
                    lowest, best = total, way + _laps(visits, self._turns[there][here])
                if there not in reached:  # all turns into a state cost the same
                    reached.add(there)
                    heapq.heappush(queue, (cost + self._cost(there), there, [*way, visits[0]]))
        return best

    def _cost(self, state: State) -> float:
        place = self._places[state.place]
        return 1 + _TURNS_PER_DEATH * place.deaths / (place.turns + 1)


def _laps(forth: list[Visit], back: list[Visit]) -> list[Visit]:
    """Return laps with different recorded texts: a room is described in full only once."""
    sides = [list({visit.text: visit for visit in side}.values()) for side in (forth, back)]
    return [side[lap % len(side)] for lap in range(_LAPS) for side in sides]
