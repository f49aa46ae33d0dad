"""Replays a recorded path in a game that may not answer as it did before."""

import itertools
import re
from collections.abc import Sequence

from pz_agents.go_explore.states import State, is_dark
from pz_agents.go_explore.visits import Visit

Move = tuple[State, str]
"""A state, and the command that was played in it."""

_LOOK_AHEAD = 8
_MOST_REPAIRS = 8
_LIGHTING = re.compile("(light|(turn|switch) on) ")


def moves_of(visits: Sequence[Visit]) -> list[Move]:
    """Return the moves that lead from each visit to the next."""
    return [(here.state, there.command) for here, there in itertools.pairwise(visits)]


class Follower:
    """Replays a path. It skips or repeats moves when a random event changes the state.

    Attributes:
        played: how many of the moves it is past.
        is_lost: it has stopped before the path's end.
    """

    def __init__(self, moves: Sequence[Move]) -> None:
        self._moves, self._repairs = moves, 0
        self._held: frozenset[str] = frozenset()
        self.played, self.is_lost = 0, False

    def command(self, state: State) -> str | None:
        """Return the next command; None from the path's end on, and once the path is lost."""
        ahead = self._moves[self.played : self.played + _LOOK_AHEAD]
        if self.is_lost or not ahead:
            return None
        same = [n for n, move in enumerate(ahead) if move[0] == state]
        like = [n for n, move in enumerate(ahead) if _fits(move, state)]
        is_stuck = not same and like[:1] != [0] and self._repairs < _MOST_REPAIRS
        if is_stuck and (command := self._repair(state)):
            self._repairs += 1
            return command
        if not like:
            self.is_lost = True
            return None
        self.played, self._repairs = self.played + (same or like)[0] + 1, 0
        self._held = state.held
        return self._moves[self.played - 1][1]

    def _repair(self, state: State) -> str | None:
        """Return a command that may let the path go on: light, a lost thing, or an earlier move."""
        if is_dark(state.place):
            return next((c for c in state.commands if _LIGHTING.match(c)), None)
        if not self.played:
            return None
        last, wanted = self._moves[self.played - 1 : self.played + 1]
        for thing in sorted(self._held.intersection(state.lying)):
            if thing not in last[1]:
                return state.lying[thing]
        # A foe that was beaten may be up again when the path comes back.
        pairs = itertools.pairwise(self._moves[: self.played])
        earlier = [
            move for move, after in pairs if move[0].place == after[0].place == wanted[0].place
        ]
        return next((move[1] for move in [last, *reversed(earlier)] if _fits(move, state)), None)


def _fits(move: Move, state: State) -> bool:
    return move[0].place == state.place and move[1] in state.commands
