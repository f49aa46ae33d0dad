"""Finds the commands that a game's lists have left out, once a run has stalled.

A fast list can lack the one command that a puzzle needs. A full search has it, but is slow and also
finds much that leads nowhere. So rooms are searched only while the best score has not risen for
`stall_turns`: each once, and again when the player brings a new thing. A command that was found is
then offered in its room wherever it has an effect.
"""

import math
import re
from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from pz_agents.go_explore.novelty import gets_rid
from pz_agents.go_explore.states import State, is_dark, room_of
from pz_agents.go_explore.visits import Visit
from pz_envs.textenv import TextEnv

TURNS_PER_SEARCH = 20
"""A run has at most one search for so many turns. In Zork I, a search costs about as much."""
MAX_PER_VERB = 2
"""A verb with more finds in one search works on anything in reach, and solves no puzzle."""

_CARRYING = re.compile(r"take |(?:push|move|transfer) .+ to |.*\ball\b")


class RoomSearch(NamedTuple):
    """A full search after the graph's first ``turn`` visits, and the commands that it found."""

    turn: int
    room: str
    held: Sequence[str]
    commands: Sequence[str]


class MissingCommands:
    """The searches of one game. With ``stall_turns`` 0 there are none."""

    def __init__(self, stall_turns: int) -> None:
        self.stall_turns = stall_turns
        self.searches: list[RoomSearch] = []
        self._by_room: defaultdict[str, list[str]] = defaultdict(list)
        self._by_state: dict[State, tuple[str, ...]] = {}
        self._searched_with: dict[str, set[str]] = {}
        self._best_score = -math.inf
        self._turn = self._last_progress = 0

    def add_visit(self, visit: Visit) -> None:
        """Count the graph's next visit."""
        self._turn += 1
        if visit.state.score > self._best_score:
            self._best_score, self._last_progress = visit.state.score, self._turn
        if visit.state.unlisted:
            self._by_state[visit.state] = visit.state.unlisted

    def add_search(self, search: RoomSearch) -> None:
        """Record a search."""
        self.searches.append(search)
        self._searched_with.setdefault(search.room, set()).update(search.held)
        commands = self._by_room[search.room]
        commands += [command for command in search.commands if command not in commands]

    def find(self, state: State, env: TextEnv) -> tuple[str, ...]:
        """Return the commands to add to the list of ``state``, in which ``env`` is now.

        They begin with those that the state had before, since targets refer to them by index.
        """
        room = room_of(state.place)
        if self._is_search_due(state):
            commands = drop_junk(env.find_unlisted_commands())
            self.add_search(RoomSearch(self._turn, room, sorted(state.held), commands))
        offered = self._by_state.get(state, ())
        working = env.find_unlisted_commands(self._by_room[room]) if self._by_room[room] else ()
        return tuple(dict.fromkeys([*offered, *working]))

    def metrics(self) -> dict[str, float]:
        """Return the numbers of searches and of their finds, if searches are on."""
        if not self.stall_turns:
            return {}
        return {
            "frontier/full_searches": float(len(self.searches)),
            "frontier/missing_commands": float(sum(map(len, self._by_room.values()))),
        }

    def _is_search_due(self, state: State) -> bool:
        has_stalled = 0 < self.stall_turns <= self._turn - self._last_progress
        has_budget = len(self.searches) * TURNS_PER_SEARCH <= self._turn
        searched_with = self._searched_with.get(room_of(state.place))
        is_new = searched_with is None or not state.held <= searched_with
        return has_stalled and has_budget and is_new and not is_dark(state.place)


def drop_junk(commands: Sequence[str]) -> list[str]:
    """Return a search's finds without those that only move things, or that work on anything."""
    deeds = [command for command in commands if not (gets_rid(command) or _CARRYING.match(command))]
    verbs = Counter(command.split()[0] for command in deeds)
    return [command for command in deeds if verbs[command.split()[0]] <= MAX_PER_VERB]
