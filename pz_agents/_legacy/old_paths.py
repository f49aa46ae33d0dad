"""Follows the paths that `go-explore` stored up to 0.6.0, when some rooms had other names."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pz_agents.go_explore.explorer import has_rooms
from pz_agents.go_explore.paths import Follower
from pz_agents.go_explore.states import State


class RenamingFollower(Follower):
    """Takes a state for the path's next one if it has the same score and commands."""

    def command(self, state: State) -> str | None:
        """Return the next command; see ``Follower.command``."""
        ahead = self._moves[self.played : self.played + 1]
        is_renamed = ahead and ahead[0][0] == state._replace(place=ahead[0][0].place)
        return super().command(ahead[0][0] if is_renamed else state)


def choose_follower(stored: Mapping[str, Any], env: str) -> type[Follower]:
    """Return who follows the paths in a ``ways.json``; a resumed run's has ``old_rooms``."""
    is_old = stored.get("old_rooms", "counters" not in stored)
    return RenamingFollower if is_old and has_rooms(env) else Follower
