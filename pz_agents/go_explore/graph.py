"""Every turn that a run has played in a game, and the best paths among them.

The graph is built from text, commands and score alone. Everything in it follows from its visits, a
language model's advice on them, and the searches for missing commands, so a checkpoint stores
these.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from pz_agents.go_explore.adventure_knowledge import AdventureExperience
from pz_agents.go_explore.counters import Counters
from pz_agents.go_explore.experience import Experience
from pz_agents.go_explore.missing_commands import MissingCommands, RoomSearch
from pz_agents.go_explore.novelty import NOVEL
from pz_agents.go_explore.places import Outcomes
from pz_agents.go_explore.states import State, is_dark, read_state, write_state
from pz_agents.go_explore.visits import Edge, Replays, Visit
from pz_agents.training._run_files import read_json, write_json
from pz_agents.unizero.sections import ExploreSettings

FILE = "graphs.json"

_KEPT_BEST = 8
_TURNS_PER_OPENING, _TURNS_PER_THING = 1.2, 0.8
"""A path that has opened, or holds, one more thing may be so much longer and still be preferred."""
_TURNS_PER_RETURN = 50.0
"""About what a failed return wastes."""


class StateGraph:
    """The visits of one game.

    Args:
        prior_power: how much a language model's advice counts at first.
        settings: say what it learns of places and commands.

    Attributes:
        known: what the visits say about places and commands.
        counters: the numbers in the text that places ignore.
        missing: the commands that the game's lists have left out.
        goals: by start, score and place, the visit that is best to return to.
        rewards: by start and name, the visit that earned a reward soonest.
        arrivals: visits by score and place.
        edits: episodes by the change of a path that they tried.
        replays: whether the game has been deterministic so far.
        committed_ends: the end of each best path, as of the last whole step.
        best_scores: of each best path that does not finish the game, by its first place, as of the
            last whole step.
        route_turns: the turns of the longest best path, as of the last whole step.
        death_cost: the most points that a death has lost.
    """

    def __init__(self, prior_power: float = 0.0, settings: ExploreSettings | None = None) -> None:
        settings = settings or ExploreSettings()
        kind = AdventureExperience if settings.adventure_rules else Experience
        self.known = kind(prior_power, settings.undo_weight)
        hides = settings.ignore_counters
        self.counters = Counters(hides=settings.adventure_rules if hides is None else hides)
        self.missing = MissingCommands(settings.stall_turns)
        self.goals: dict[State, dict[tuple[float, str], Visit]] = {}
        self.rewards: dict[State, dict[str, Visit]] = defaultdict(dict)
        self.arrivals: Counter[tuple[float, str]] = Counter()
        self.edits: Counter[str] = Counter()
        self.replays = Replays()
        self.committed_ends: list[Visit] = []
        self.best_scores: dict[str, float] = {}
        self.route_turns = 0
        self.death_cost = 0.0
        self._visits: list[Visit] = []
        self._committed = 0
        self._edges: dict[tuple[State, str, State], Edge] = {}
        self._ends: dict[State, dict[float, list[Visit]]] = {}
        # By start and untried command, the best visit that admitted it.
        self._admitting: dict[State, dict[Outcomes, Visit]] = defaultdict(dict)
        # Advice with the number of visits before it, since a try counts the advice that it had.
        self._advice: list[tuple[int, int, list[float]]] = []

    @property
    def visits(self) -> Sequence[Visit]:
        """All visits, oldest first."""
        return self._visits

    def add(self, visit: Visit) -> None:
        """Record a visit; the one before it is recorded already."""
        visit.index = len(self._visits)
        visit.episode = visit.before.episode if visit.before else visit.index
        self._visits.append(visit)
        self.replays.add(visit)
        self.counters.add(visit)
        self.known.add(visit)
        self.missing.add_visit(visit)
        if visit.before is None:
            self.edits[visit.edit] += 1
        else:
            self._add_edge(visit, visit.before.state)
        if not visit.ending:
            self._add_goal(visit)

    def advise(self, visit: Visit, advice: Sequence[float]) -> None:
        """Record what a language model thinks of a visit's commands."""
        self._advice.append((len(self._visits), visit.index, list(advice)))
        for command, factor in zip(visit.state.commands, advice, strict=True):
            self.known.outcomes(visit.state, command).advice = factor

    def candidates(self, start: State) -> list[Visit]:
        """Return the best visits of each score and place, and of each novel command."""
        novel = [
            visit
            for outcomes, visit in self._admitting[start].items()
            if not outcomes.tries and self.known.novelty(outcomes) >= NOVEL
        ]
        visits = dict.fromkeys([*self.goals[start].values(), *novel])
        return [visit for visit in visits if not (visit.depth and is_dark(visit.state.place))]

    def best_ends(self) -> list[list[Visit]]:
        """Return, for each start, the ends of its best episodes; they have the same score.

        The first has the highest expected score, so a path that took luck loses to a sure one.
        """
        # Episodes from before a counter was found have recorded the same start under another name.
        rivals: defaultdict[State, list[list[Visit]]] = defaultdict(list)
        for start in self._ends:
            rivals[self.counters.hide(start)].append(self._best_ends(start))
        return [max(same, key=lambda ends: self._rank(ends[0])) for same in rivals.values()]

    def last_reward(self, start: State) -> Visit | None:
        """Return the visit at which the best episode of a start earned its last reward."""
        path = self._best_ends(start)[0].path() if start in self._ends else []
        return next((visit for visit in reversed(path) if visit.reward), None)

    def commit(self) -> None:
        """Note that a step is whole: a checkpoint stores no visit after these."""
        self._committed = len(self._visits)
        ends = self.committed_ends = [end for end, *_ in self.best_ends()]
        self.best_scores = {end.start.place: end.state.score for end in ends if end.ending != "end"}
        self.route_turns = max((end.depth for end in ends), default=0)

    def metrics(self) -> dict[str, float]:
        """Return what a run logs of the graph."""
        scores = [*(score for score, _ in self.arrivals), *map(max, self._ends.values())]
        return {
            "frontier/places": float(len(self.known.places)),
            "frontier/best_score": max(scores, default=0.0),
            **self.missing.metrics(),
        }

    def stored(self) -> dict[str, Any]:
        """Return the visits of whole steps as plain values."""
        visits = self._visits[: self._committed]
        plain = [write_state(visit.state) for visit in visits]
        states = {state: n for n, state in enumerate(dict.fromkeys(plain))}
        rows = [
            (
                _index(v.before),
                _index(v.missed),
                states[state],
                v.command,
                v.text,
                v.ending,
                v.opened,
                v.edit,
            )
            for v, state in zip(visits, plain, strict=True)
        ]
        advice = [row for row in self._advice if row[0] <= self._committed]
        searches = [search for search in self.missing.searches if search.turn < self._committed]
        return {"states": list(states), "visits": rows, "advice": advice, "searches": searches}

    def restore(self, stored: Mapping[str, Any]) -> None:
        """Add what ``stored`` returned to an empty graph."""
        states = list(map(read_state, stored["states"]))
        advice_after = defaultdict(list)
        for count, index, advice in stored["advice"]:
            advice_after[count].append((index, advice))
        for *links, state, command, text, ending, opened, edit in stored["visits"]:
            before, missed = (None if index is None else self._visits[index] for index in links)
            self.add(Visit(before, command, states[state], text, ending, opened, missed, edit))
            for index, advice in advice_after[len(self._visits)]:
                self.advise(self._visits[index], advice)
        for search in stored.get("searches", ()):
            self.missing.add_search(RoomSearch(*search))
        self.commit()

    def _add_edge(self, visit: Visit, origin: State) -> None:
        """Record that a path has passed from ``origin`` to a visit."""
        state, command = visit.state, visit.command
        edge = Edge(self.known.outcomes(origin, command), self.replays)
        visit.edge = self._edges.setdefault((origin, command, state), edge)
        visit.edge.passes += 1
        if visit.missed is not None:
            visit.missed.edge.misses += 1
            if (outcomes := visit.missed.edge.outcomes) and visit.ending != "death":
                outcomes.failures += 1
        if visit.reward:
            paid = self.rewards[visit.start]
            paid[visit.reward] = min(paid.get(visit.reward, visit), visit, key=lambda v: v.depth)
        if visit.ending == "death":
            self.death_cost = max(self.death_cost, origin.score - state.score)
        is_end = state.score > origin.score or visit.ending == "end"
        if is_end and state.score > visit.start.score:
            self._keep_if_best(visit)

    def _add_goal(self, visit: Visit) -> None:
        """Keep a visit where it is better to return to than those before it."""
        state, key = visit.state, (visit.state.score, visit.state.place)
        self.arrivals[key] += 1
        goals, admitting = self.goals.setdefault(visit.start, {}), self._admitting[visit.start]
        goals[key] = max(visit, goals.get(key, visit), key=_progress_with_luck)
        for command in state.commands:
            if not (outcomes := self.known.outcomes(state, command)).tries:
                admitting[outcomes] = max(admitting.get(outcomes, visit), visit, key=_progress)

    def _keep_if_best(self, visit: Visit) -> None:
        """Keep the best few episodes that end with this start and score, one end of each."""
        by_score = self._ends.setdefault(visit.start, {})
        ends = [visit, *by_score.get(visit.state.score, ())]
        best: dict[int, Visit] = {}
        for end in sorted(ends, key=self._rank, reverse=True):
            best.setdefault(end.episode, end)
        by_score[visit.state.score] = list(best.values())[:_KEPT_BEST]

    def _best_ends(self, start: State) -> list[Visit]:
        ranked = [sorted(ends, key=self._rank, reverse=True) for ends in self._ends[start].values()]
        return max(ranked, key=lambda ends: self._rank(ends[0]))

    def _rank(self, end: Visit) -> tuple[float, bool, int]:
        return end.expected_score(self.death_cost), end.ending == "end", -end.depth


def _progress(visit: Visit) -> float:
    """Return how good a visit is to return to, in turns."""
    things = len(visit.state.held)
    return visit.openings * _TURNS_PER_OPENING + things * _TURNS_PER_THING - visit.depth


def _progress_with_luck(visit: Visit) -> float:
    return _progress(visit) + _TURNS_PER_RETURN * math.log(visit.chance())


def _index(visit: Visit | None) -> int | None:
    return None if visit is None else visit.index


def save_graphs(graphs: Mapping[str, StateGraph], folder: Path) -> None:
    """Write the graphs of a run's games into a checkpoint."""
    if graphs:
        write_json(folder / FILE, {"games": {env: g.stored() for env, g in graphs.items()}})


def load_graphs(graphs: Mapping[str, StateGraph], folder: Path) -> None:
    """Fill empty graphs from a checkpoint, in order: a game's id changes when its file moves."""
    stored = read_json(folder / FILE)["games"] if graphs else {}
    for graph, values in zip(graphs.values(), stored.values(), strict=True):
        graph.restore(values)
