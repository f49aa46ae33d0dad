"""Behaviour cloning: turns a graph's best episodes into segments with their commands as targets."""

import itertools
from collections import Counter
from collections.abc import Callable, Sequence

import numpy as np

from pz_agents.go_explore.graph import StateGraph
from pz_agents.go_explore.paths import moves_of
from pz_agents.go_explore.states import State
from pz_agents.go_explore.visits import Visit
from pz_agents.worldmodel.replay import Segment
from pz_agents.worldmodel.texts import Texts

_MOST_STARTS = 64


def best_segments(
    graph: StateGraph, texts: Texts, ending: Callable[[Visit], list[Visit]] | None = None
) -> list[Segment]:
    """Return the best episodes of each start, for the starts with the highest scores.

    Episodes of one start agree: in a state that a better one passes, its command is the target.
    ``ending`` returns the turns to add after an episode's last visit.
    """
    starts = sorted(reversed(graph.best_ends()), key=lambda ends: -ends[0].state.score)
    segments = []
    for ends in starts[:_MOST_STARTS]:
        targets: dict[State, str] = {}
        # In a deterministic game the best path is sure, and others would only blur it.
        for end in ends[:1] if graph.replays.is_deterministic else ends:
            visits = shown_path(graph, end) + (ending(end) if ending else [])
            segments.append(_segment(visits, targets, texts))
            targets = _commands(visits) | targets
    return segments


def best_commands(graph: StateGraph) -> dict[State, str]:
    """Return what the best episode of each start plays in its states."""
    paths = (shown_path(graph, end) for end, *_ in graph.best_ends())
    return {state: command for path in paths for state, command in moves_of(path)}


def shown_path(graph: StateGraph, end: Visit) -> list[Visit]:
    """Return an episode without the loops in which nothing happened.

    In a deterministic game the loops stay: without them, later random events would differ.
    """
    if graph.replays.is_deterministic:
        return end.path()
    kept: list[Visit] = []
    for visit in end.path():
        kept.append(visit)
        turns = visit.loop
        is_loop = 0 < turns < len(kept) and kept[-1 - turns].state == visit.state
        if is_loop and _is_idle(kept[:-turns], kept[-turns:]):
            del kept[-turns:]
    return kept


def _is_idle(before: Sequence[Visit], loop: Sequence[Visit]) -> bool:
    """Return whether a loop only walked about, or stayed in one place and opened nothing."""
    pairs = list(itertools.pairwise([before[-1], *loop]))
    moved = [here.state.place != there.state.place for here, there in pairs]
    return all(moved) or not (any(moved) or any(visit.opened for visit in loop))


def _commands(visits: Sequence[Visit]) -> dict[State, str]:
    """Return the command played in each state, for states in which it is always the same."""
    moves = dict.fromkeys(moves_of(visits))
    counts = Counter(state for state, _ in moves)
    return {state: command for state, command in moves if counts[state] == 1}


def _segment(visits: Sequence[Visit], targets: dict[State, str], texts: Texts) -> Segment:
    pairs = list(itertools.pairwise(visits))
    wanted = [targets.get(here.state, there.command) for here, there in pairs]
    lists = [here.state.commands for here, _ in pairs]
    return Segment(
        observations=tuple(visit.text for visit in visits),
        actions=tuple(texts.intern(there.command) for _, there in pairs),
        rewards=tuple(there.state.score - here.state.score for here, there in pairs),
        lists=tuple(tuple(map(texts.intern, listed)) for listed in lists),
        policy_target=tuple(
            np.array([float(command == target) for command in listed])
            for listed, target in zip(lists, wanted, strict=True)
        ),
        terminated=bool(visits[-1].ending),
    )
