"""Goal selection: the state that an episode returns to, and the path there.

This is the "return" of Go-Explore (Ecoffet et al., 2021), by replaying commands. A goal is drawn in
proportion to ``(novelty * p_arrive / ((10 + depth) * sqrt(arrivals) * rank ** 1.5)) ** 1.5``.
``rank`` counts the higher scores, each by the best chance of arriving at it.
"""

import itertools
from typing import NamedTuple

import numpy as np

from pz_agents.go_explore.adventure_edits import AdventureEditor
from pz_agents.go_explore.edits import Editor
from pz_agents.go_explore.graph import StateGraph
from pz_agents.go_explore.novelty import NOVEL
from pz_agents.go_explore.paths import Move, moves_of
from pz_agents.go_explore.states import State
from pz_agents.go_explore.values import draw
from pz_agents.go_explore.visits import Visit
from pz_agents.unizero.sections import ExploreSettings

_FEWEST_TURNS = 10
"""Turns to explore that a return must leave, or a third of a short episode."""
_MOST_DIRECT = 6
"""Tries of a direct path to a goal whose own path leaves fewer turns."""
_DIRECT_LENGTH = 0.75
"""Where a direct path is not needed, it is taken if it has at most this share of the turns."""
_FLOOR = 0.03
"""The novelty of a state in which everything was tried."""
_GREED = 1.5
"""Goals are drawn by their weight to this power."""
_MOST_ADDED = 3
"""Turns that a path may grow by taking the things along it."""


class Return(NamedTuple):
    """The moves that begin an episode.

    path: the recorded visits that they follow; empty for an edited path.
    edit: names the change, so that one which fails is tried less often.
    """

    moves: list[Move]
    path: list[Visit]
    edit: str = ""

    @property
    def is_direct(self) -> bool:
        """Whether it leaves out rewards, to save turns for exploring."""
        return self.edit.startswith("direct ")


def choose_return(
    graph: StateGraph,
    settings: ExploreSettings,
    start: State,
    turns: int,
    random: np.random.Generator,
) -> Return:
    """Return the beginning of an episode of at most ``turns`` turns.

    While the best path lacks a known reward or is new, some episodes improve or confirm it. The
    others go where much is left to try.
    """
    if start not in graph.goals:
        return Return([], [])
    kind = AdventureEditor if settings.adventure_rules else Editor
    editor, share = kind(graph.known, start.place, random), settings.improve_share
    if best := graph.last_reward(start):
        found = _with_missing_reward(graph, editor, best, share, random)
        if found and len(found.moves) <= turns:
            return found
        replays = graph.edits[_shortening(best)] + best.edge.passes - 1
        if best.depth <= turns and random.random() < share / (1 + replays / 2):
            found = _path_to(graph, editor, best, random)
            if found.edit or not graph.replays.is_deterministic:
                return found
    latest = turns - min(_FEWEST_TURNS, turns // 3)
    visits = graph.candidates(start)
    near = [visit for visit in visits if visit.depth <= latest]
    far = [
        visit
        for visit in visits
        if latest < visit.depth <= turns
        and graph.edits[_direct(visit)] < _MOST_DIRECT
        and graph.known.state_novelty(visit.state) >= NOVEL
    ]
    goal = _draw_goal(graph, near + far, random)
    if goal and goal.depth > latest:
        moves = editor.direct(goal)
        if len(moves) < turns:
            return Return(moves, [], _direct(goal))
        goal = _draw_goal(graph, near, random)
    elif goal and settings.direct_returns and not graph.edits[_direct(goal)]:
        moves = editor.direct(goal)
        if 0 < len(moves) <= _DIRECT_LENGTH * goal.depth:
            return Return(moves, [], _direct(goal))
    return _path_to(graph, editor, goal, random) if goal else Return([], [])


def _with_missing_reward(
    graph: StateGraph, editor: Editor, best: Visit, share: float, random: np.random.Generator
) -> Return | None:
    """Return the best path with a known reward that it lacks, at most ``share`` of the time."""
    taken = {visit.reward for visit in best.path()}
    rewards = graph.rewards[best.start].items()
    missing = {f"merge {name}": paid for name, paid in rewards if name not in taken}
    chances = np.array([1 / (1 + graph.edits[edit]) ** 1.5 for edit in missing])
    if random.random() >= share * min(chances.sum(), 1.0):
        return None
    edit = list(missing)[draw(chances * [paid.points for paid in missing.values()], random)]
    return Return(editor.merged(best, missing[edit]), [], edit)


def _path_to(graph: StateGraph, editor: Editor, goal: Visit, random: np.random.Generator) -> Return:
    """Return the recorded path to a visit or, the less often that has failed, a shorter one."""
    path, failures = goal.path(), graph.edits[_shortening(goal)]
    if random.random() < 1 / (1 + failures / 2):
        # One move with a hidden effect spoils a whole path, so later tries leave a part alone.
        moves = editor.shortened(goal, int(random.integers(len(path))) if failures else 0)
        is_changed = [command for _, command in moves] != [visit.command for visit in path[1:]]
        if is_changed and len(moves) <= goal.depth + _MOST_ADDED:
            return Return(moves, [], _shortening(goal))
    return Return(moves_of(path), path)


def _shortening(goal: Visit) -> str:
    return f"shorten {goal.index}"


def _direct(goal: Visit) -> str:
    return f"direct {goal.index}"


def _draw_goal(graph: StateGraph, goals: list[Visit], random: np.random.Generator) -> Visit | None:
    """Draw a visit with a high score, a short and sure path, and much left to try."""
    visits = sorted(goals, key=lambda visit: -visit.state.score)
    weights: list[float] = []
    rank = 1.0
    for _, level in itertools.groupby(visits, key=lambda visit: visit.state.score):
        chances = {visit: visit.chance() for visit in level}
        for visit, chance in chances.items():
            state = visit.state
            novelty = _FLOOR + graph.known.state_novelty(state)
            cost = (_FEWEST_TURNS + visit.depth) * graph.arrivals[state.score, state.place] ** 0.5
            weights.append(novelty * chance / cost / rank**1.5)
        rank += max(chances.values())
    return visits[draw(np.array(weights) ** _GREED, random)] if visits else None
