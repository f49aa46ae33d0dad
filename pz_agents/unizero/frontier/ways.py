"""Follows a recorded way in a game that may not answer as it did before."""

from __future__ import annotations

import itertools
from collections.abc import Sequence

from pz_agents.unizero.frontier.visits import State, Visit

Move = tuple[State, str]
"""A state, and the command that was played in it."""

_LOOK_AHEAD = 8
_MOST_REPEATS = 6


def moves_of(visits: Sequence[Visit]) -> list[Move]:
    """Return the moves that lead from each visit to the next."""
    return [(here.state, there.command) for here, there in itertools.pairwise(visits)]


def without_loops(moves: Sequence[Move], goal: State) -> list[Move]:
    """Return the moves but for those that lead back to the same state.

    A loop may have changed something that the state does not show, so the result can fail.
    """
    last = {state: n for n, (state, _) in enumerate(moves)} | {goal: len(moves)}
    kept: list[Move] = []
    at = 0
    while at < len(moves) and (at := last[moves[at][0]]) < len(moves):
        kept.append(moves[at])
        at += 1
    return kept


class Follower:
    """Plays moves again. It skips those that luck made needless, and repeats one that failed.

    Attributes:
        played: how many of the moves it is past.
        is_lost: it has stopped before the way's end.
    """

    def __init__(self, moves: Sequence[Move]) -> None:
        self._moves, self._repeats = moves, 0
        self.played, self.is_lost = 0, False

    def command(self, state: State) -> str | None:
        """Return the next command; None from the way's end on, and once the way is lost."""
        ahead = self._moves[self.played : self.played + _LOOK_AHEAD]
        if self.is_lost or not ahead:
            return None
        same = [n for n, move in enumerate(ahead) if move[0] == state]
        like = [n for n, move in enumerate(ahead) if _fits(move, state)]
        is_stuck = not same and like[:1] != [0] and self._repeats < _MOST_REPEATS
        if is_stuck and self.played and _fits(self._moves[self.played - 1], state):
            self._repeats += 1
            return self._moves[self.played - 1][1]
        if not like:
            self.is_lost = True
            return None
        self.played, self._repeats = self.played + (same or like)[0] + 1, 0
        return self._moves[self.played - 1][1]


def _fits(move: Move, state: State) -> bool:
    return move[0].place == state.place and move[1] in state.commands
