"""Makes new paths from recorded ones: shorter, or with a reward that another episode has found.

A path is reduced to its key moves, and the walks between them are planned anew on the map. The
result is a guess. It replaces a recorded path only after an episode has played it and done better.
"""

import functools
import itertools
import math
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from pz_agents.go_explore.experience import Experience
from pz_agents.go_explore.paths import Move
from pz_agents.go_explore.places import Place
from pz_agents.go_explore.states import State, is_dark, words_of
from pz_agents.go_explore.visits import Visit

_DETOURS = (0, 0, 2, 6)
"""An edit allows one of these numbers of turns of walking for an opening that is not needed."""
_WHOLE = 0.3
"""Chance that a reward is added with all the openings before it: a need may not show in a list."""
_NO_WALK = 1000
"""The length that counts for a walk which the map does not have."""


class _Key(NamedTuple):
    """A move that an edit keeps.

    target: the place that it leaves the player in.
    is_needed: False for an opening that no later move is seen to depend on.
    walked: the exits that its episode had used by then, by place and command.
    depth: its turn in that episode; 0 if the edit adds it.
    """

    place: str
    command: str
    target: str
    is_needed: bool
    walked: dict[str, dict[str, str]]
    depth: int = 0


class Editor:
    """Plans paths from the place ``start`` on the known map."""

    def __init__(self, known: Experience, start: str, random: np.random.Generator) -> None:
        self._known, self._start, self._random = known, start, random
        self._exits = functools.cache(lambda place: known.places.get(place, Place()).sure_exits())

    def shortened(self, goal: Visit, fixed: int) -> list[Move]:
        """Return a path to a visit without idle moves after the first ``fixed`` ones."""
        return self._moves(self._trimmed(goal, fixed))

    def direct(self, goal: Visit) -> list[Move]:
        """Return a path to a visit that leaves out the rewards which cost a detour."""
        return self._moves(self._trimmed(goal, 0, keeps_rewards=False))

    def merged(self, goal: Visit, paid: Visit) -> list[Move]:
        """Return a path to ``goal`` that also takes the reward of ``paid``, with a short detour."""
        keys, whole = self._trimmed(goal, 0), self._random.random() < _WHOLE
        at = 0
        for key in self._keys(paid.path(), set()):
            same = [n for n, other in enumerate(keys) if other[:2] == key[:2]]
            if same and key.is_needed:
                at = max(at, same[0] + 1)
            elif not same and (key.is_needed or whole):
                detours = [self._detour(keys, n, key) for n in range(at, len(keys) + 1)]
                at += int(np.argmin(detours + 2 * self._random.random(len(detours))))
                keys.insert(at, key)
                at += 1
        return self._moves(keys)

    def _trimmed(self, goal: Visit, fixed: int, *, keeps_rewards: bool = True) -> list[_Key]:
        """Return the moves that a path's rewards need, and the other openings that lie along it."""
        path, random = goal.path(), self._random
        paying = [visit.depth for visit in path if visit.reward and keeps_rewards]
        # Some games add the points a turn late.
        early = [turn - 1 for turn in paying if _stays(path[turn - 1]) and random.random() < 0.5]
        keys = list(self._keys(path, {*paying, *early, *range(fixed + 1)}))
        kept, most = [key for key in keys if key.is_needed], int(random.choice(_DETOURS))
        most = most if keeps_rewards else 0
        at = 0
        for key in keys:
            if not key.is_needed and self._detour(kept, at, key) <= most:
                kept.insert(at, key)
            at += at < len(kept) and kept[at] is key
        return kept

    def _keys(self, path: Sequence[Visit], wanted: set[int]) -> Iterator[_Key]:
        """Yield the needed moves and the lasting openings of a path.

        Where turns are ``wanted`` beside its last, also yield takings of some things that it left.
        """
        needed = _needed(path, wanted)
        things = {thing for visit in path for thing in visit.state.held}
        walked: dict[str, dict[str, str]] = {}
        is_lost = False
        for before, visit in itertools.pairwise(path):
            place, target = before.state.place, visit.state.place
            is_lost = is_dark(place) and (is_lost or is_dark(target))
            if target != place and not is_lost:
                walked = walked | {place: walked.get(place, {}) | {visit.command: target}}
            for thing in sorted(before.state.lying.keys() - things):
                if wanted and self._random.random() < 0.5:
                    yield _Key(place, before.state.lying[thing], place, False, walked)
            things.update(before.state.lying)
            if (is_needed := visit.depth in needed) or self._may_help(path, visit.depth):
                yield _Key(place, visit.command, target, is_needed, walked, visit.depth)

    def _may_help(self, path: Sequence[Visit], turn: int) -> bool:
        """Return whether a move is worth keeping, though no later one is seen to need it."""
        return path[turn].is_gain and self._lasts(path[turn - 1 :])

    def _lasts(self, path: Sequence[Visit]) -> bool:
        """Return whether the first move of a path closed no exit, and was not soon undone."""
        (before, visit), command = path[:2], path[1].command
        closed = {*before.state.commands} - {*visit.state.commands}
        undone = sum(command in later.state.commands for later in path[2:])
        exits = self._known.places[before.state.place].exits
        return closed.isdisjoint(exits.keys() - {command}) and 2 * undone < len(path)

    def _detour(self, keys: Sequence[_Key], at: int, key: _Key) -> int:
        """Return the turns of walking that it adds to play ``key`` before ``keys[at]``."""
        here = keys[at - 1].target if at else self._start

        def turns(place: str, to: _Key) -> int:
            walk = self._walk(place, to)
            return _NO_WALK if walk is None else len(walk)

        if at == len(keys):
            return turns(here, key)
        return turns(here, key) + turns(key.target, keys[at]) - turns(here, keys[at])

    def _moves(self, keys: Sequence[_Key], start: str = "") -> list[Move]:
        """Return the key moves with walks between them, but for those that no walk leads to."""
        moves: list[Move] = []
        place = start or self._start
        for key in keys:
            if (walk := self._walk(place, key)) is not None:
                moves += [*walk, plan_move(key.place, key.command, is_key=True)]
                place = key.target
        return moves

    def _walk(self, start: str, key: _Key) -> list[Move] | None:
        """Return the shortest walk to a key move, by exits that are sure or that it has walked."""
        walks = find_walks(start, lambda at: self._exits(at) | key.walked.get(at, {}), key.place)
        return walks.get(key.place)


def find_walks(
    start: str, exits: Callable[[str], Mapping[str, str]], until: str | None = None
) -> dict[str, list[Move]]:
    """Return the shortest walk to each place, by a breadth-first search that stops at ``until``.

    ``exits`` gives the targets of a place's commands.
    """
    walks: dict[str, list[Move]] = {start: []}
    queue = deque([start])
    while queue and until not in walks:
        place = queue.popleft()
        for command, target in exits(place).items():
            if target not in walks:
                walks[target] = [*walks[place], plan_move(place, command)]
                queue.append(target)
    return walks


def _needed(path: Sequence[Visit], wanted: set[int]) -> set[int]:
    """Return the last turn, those ``wanted``, and the openings that they or the walks depend on."""
    turns = {len(path) - 1, *wanted}
    used: set[str] = set()
    for before, visit in reversed(list(itertools.pairwise(path))):
        old, new = before.state, visit.state
        if visit.opened and used & (
            {*new.commands} - {*old.commands} | words_of(new.held - old.held)
        ):
            turns.add(visit.depth)
        if visit.command in old.unlisted:
            turns.add(visit.depth)  # the list may not show its effect
        if visit.depth in turns or not _stays(visit):
            used |= {visit.command, *visit.command.split(" ")}
    return turns


def _stays(visit: Visit) -> bool:
    return visit.before is not None and visit.before.state.place == visit.state.place


def plan_move(place: str, command: str, *, is_key: bool = False) -> Move:
    """Return a move whose state is known only by its place. That of a key move lists it."""
    return State(place, math.nan, (command,) * is_key), command
