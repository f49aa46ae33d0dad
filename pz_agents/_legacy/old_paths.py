"""Follows the paths that `go-explore` stored up to 0.6.0, when some rooms had other names."""

from __future__ import annotations

from pz_agents.go_explore.paths import Follower
from pz_agents.go_explore.states import State


class RenamingFollower(Follower):
    """Takes a state for the path's next one if it has the same score and commands."""

    def command(self, state: State) -> str | None:
        """Return the next command; see ``Follower.command``."""
        ahead = self._moves[self.played : self.played + 1]
        is_renamed = ahead and ahead[0][0] == state._replace(place=ahead[0][0].place)
        return super().command(ahead[0][0] if is_renamed else state)
