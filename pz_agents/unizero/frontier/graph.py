"""What a run has seen of a game: every turn played, and what each command did in each place.

The graph is built from text, commands and score alone. Everything in it follows from its list of
visits, so a checkpoint stores that list.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pz_agents.training._run_files import read_json, write_json
from pz_agents.unizero.frontier.visits import Edge, State, Visit

FILE = "graphs.json"

_KEPT_BEST = 8
_TURNS_PER_OPENING = 4.0
"""A way that has opened one more thing may be this many turns longer and still be preferred."""
_TURNS_PER_RETURN = 50.0
"""About what a failed return wastes."""


@dataclass(slots=True)
class Outcomes:
    """What a command has done in a place; ``target`` is the other place it last led to."""

    tries: int = 0
    deaths: int = 0
    rewards: int = 0
    openings: int = 0
    target: str | None = None


class StateGraph:
    """The visits of one game, and what they say about places and commands.

    Attributes:
        outcomes: by place, and by every command that was ever admitted there.
        exits: by place, the commands that led to another place.
        goals: by start, score and place, the visit that is best to return to.
        arrivals: visits by score and place.
    """

    def __init__(self) -> None:
        self.outcomes: dict[str, dict[str, Outcomes]] = {}
        self.exits: dict[str, dict[str, Outcomes]] = defaultdict(dict)
        self.goals: dict[State, dict[float, dict[str, Visit]]] = {}
        self.arrivals: Counter[tuple[float, str]] = Counter()
        self._visits: list[Visit] = []
        self._committed = 0
        self._edges: dict[tuple[State, str, State], Edge] = defaultdict(Edge)
        self._ends: dict[State, dict[float, list[Visit]]] = {}
        self._commands: set[str] = set()
        # By command and by verb: first tries in a place, and those that found something new.
        self._tried: Counter[str] = Counter()
        self._found: Counter[str] = Counter()
        self._death_cost = 0.0

    def add(self, visit: Visit) -> None:
        """Record a visit; the one before it is recorded already."""
        visit.index = len(self._visits)
        self._visits.append(visit)
        state = visit.state
        if visit.before is None:
            visit.episode = visit.index
        else:
            visit.episode = visit.before.episode
            self._count(visit, visit.before.state)
        if visit.ending:
            return
        listed = self.outcomes.setdefault(state.place, {})
        for command in state.commands:
            if command not in listed:
                listed[command] = Outcomes()
        self._commands.update(state.commands)
        self.arrivals[state.score, state.place] += 1
        goals = self.goals.setdefault(visit.start, {}).setdefault(state.score, {})
        goals[state.place] = max(visit, goals.get(state.place, visit), key=_progress)

    def best_ends(self) -> list[list[Visit]]:
        """Return, for each start, the ends of its best episodes; they have the same score.

        The first has the highest expected score, so a way that took luck loses to a sure one.
        """
        found = []
        for by_score in self._ends.values():
            ranked = [sorted(ends, key=self._rank, reverse=True) for ends in by_score.values()]
            found.append(max(ranked, key=lambda ends: self._rank(ends[0])))
        return found

    def promise(self, command: str) -> float:
        """Return the chance that a command finds something new where it was not tried yet."""
        verb = _verb(command)
        of_verb = (self._found[verb] + 1) / (self._tried[verb] + 2)
        return (self._found[command] + of_verb) / (self._tried[command] + 1)

    def commit(self) -> None:
        """Note that a step is whole: a checkpoint stores no visit after these."""
        self._committed = len(self._visits)

    def metrics(self) -> dict[str, float]:
        """Return what a run logs of the graph."""
        scores = [*map(max, self.goals.values()), *map(max, self._ends.values())]
        return {
            "frontier/places": float(len(self.outcomes)),
            "frontier/best_score": max(scores, default=0.0),
        }

    def stored(self) -> dict[str, Any]:
        """Return the visits of whole steps as plain values."""
        visits = self._visits[: self._committed]
        states = {state: n for n, state in enumerate(dict.fromkeys(v.state for v in visits))}
        rows = [
            (
                _index(v.before),
                _index(v.missed),
                states[v.state],
                v.command,
                v.text,
                v.ending,
                v.opened,
            )
            for v in visits
        ]
        return {"states": list(states), "visits": rows}

    def restore(self, stored: Mapping[str, Any]) -> None:
        """Add what ``stored`` returned to an empty graph."""
        states = [State(place, score, tuple(listed)) for place, score, listed in stored["states"]]
        for *links, state, command, text, ending, opened in stored["visits"]:
            before, missed = (None if index is None else self._visits[index] for index in links)
            self.add(Visit(before, command, states[state], text, ending, opened, missed))
        self.commit()

    def _count(self, visit: Visit, origin: State) -> None:
        """Record what the visit's command did."""
        state, command = visit.state, visit.command
        reward = state.score - origin.score
        visit.edge = self._edges[origin, command, state]
        visit.edge.passes += 1
        if visit.missed is not None:
            visit.missed.edge.misses += 1
        outcomes = self.outcomes[origin.place][command]
        if not outcomes.tries:
            is_new = state.place not in self.outcomes or not self._commands >= set(state.commands)
            for key in (command, _verb(command)):
                self._tried[key] += 1
                self._found[key] += reward > 0 or (is_new and not visit.ending)
        outcomes.tries += 1
        outcomes.rewards += reward > 0
        outcomes.openings += visit.opened
        if visit.ending == "death":
            outcomes.deaths += 1
            self._death_cost = max(self._death_cost, -reward)
        elif not visit.ending and state.place != origin.place:
            outcomes.target = state.place
            self.exits[origin.place][command] = outcomes
        if state.score > visit.start.score and (reward > 0 or visit.loop or visit.ending):
            self._keep_if_best(visit)

    def _keep_if_best(self, visit: Visit) -> None:
        """Keep the best few episodes that end with this start and score, one end of each."""
        by_score = self._ends.setdefault(visit.start, {})
        ends = [visit, *by_score.get(visit.state.score, ())]
        best: dict[int, Visit] = {}
        for end in sorted(ends, key=self._rank, reverse=True):
            best.setdefault(end.episode, end)
        by_score[visit.state.score] = list(best.values())[:_KEPT_BEST]

    def _rank(self, end: Visit) -> tuple[float, bool, int]:
        return end.expected_score(self._death_cost), bool(end.loop or end.ending), -end.depth


def _progress(visit: Visit) -> float:
    """Return how good a visit is to return to, in turns."""
    luck = _TURNS_PER_RETURN * math.log(visit.chance())
    return visit.openings * _TURNS_PER_OPENING - visit.depth + luck


def _index(visit: Visit | None) -> int | None:
    return None if visit is None else visit.index


def _verb(command: str) -> str:
    """Return a command's first word, marked so that it is no command itself."""
    return f"{command.partition(' ')[0]} *"


def save_graphs(graphs: Mapping[str, StateGraph], folder: Path) -> None:
    """Write the graphs of a run's games into a checkpoint."""
    if graphs:
        write_json(folder / FILE, {"games": {env: g.stored() for env, g in graphs.items()}})


def load_graphs(graphs: Mapping[str, StateGraph], folder: Path) -> None:
    """Fill empty graphs from a checkpoint."""
    stored = read_json(folder / FILE)["games"] if graphs else {}
    for env, graph in graphs.items():
        graph.restore(stored[env])
