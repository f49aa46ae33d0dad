"""Compares a player's training episodes with random play, until the player wins more often.

A hand rule may avoid the command that ends a game, and with step costs a policy may learn to do
nothing. Random play has neither fault. So it gets a share of the episodes while the player is not
ahead.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from statistics import fmean

from pz_agents.acting.actor import RANDOM_PLAY
from pz_agents.acting.collector import Played

_WINDOW = 120
"""The player is judged by so many of its latest episodes."""

_LEAD_Z = 2.0
"""A clear lead, in standard errors of the player's win rate if it played at random."""

_MAX_CHANCE = 0.9
"""Random play's rate counts as at most this, so that a flawless player can always lead."""

_SHARE, _SHARE_WITH_GAINS = 0.75, 0.5
_PATIENCE, _PATIENCE_WITH_GAINS = 600, 300
"""Random play ends after so many episodes without a win: the game may have none to find."""


@dataclass(slots=True)
class FirstWin:
    """The evidence in one game and phase. Its fields are plain values.

    wins, gains: whether each of the player's latest episodes was won, and had a positive return.
    """

    wins: list[bool] = field(default_factory=list)
    gains: list[bool] = field(default_factory=list)
    random_episodes: int = 0
    random_wins: int = 0

    def observe(self, episodes: Sequence[Played]) -> None:
        """Add a step's whole episodes."""
        for episode in episodes:
            if is_random(episode):
                self.random_episodes += 1
                self.random_wins += episode.won
            else:
                self.wins.append(episode.won)
                self.gains.append(sum(episode.rewards) > 0)
        del self.wins[:-_WINDOW], self.gains[:-_WINDOW]

    @property
    def is_ahead(self) -> bool:
        """Whether the player clearly beats random play. It counts as ahead until it has played."""
        if not self.wins:
            return True
        # Laplace's rule of succession: random play that was never measured counts as 1 / 2.
        chance = min((self.random_wins + 1) / (self.random_episodes + 2), _MAX_CHANCE)
        error = math.sqrt(chance * (1 - chance) / len(self.wins))
        return fmean(self.wins) > chance + _LEAD_Z * error

    def choose_share(self, *, is_rising: bool) -> float:
        """Return the share of random episodes; ``is_rising``: the player's returns still grow."""
        if self.is_ahead or self._is_exhausted:
            return 0.0
        if not any(self.gains):
            return _SHARE
        # Partial credit may lead to a win, as in WebShop, so the player goes first.
        return _SHARE_WITH_GAINS if self.random_episodes or not is_rising else 0.0

    @property
    def has_found_nothing(self) -> bool:
        """Whether the player is not ahead. Where nobody has won, a positive return counts too."""
        return not self.is_ahead and (self.random_wins > 0 or not any(self.gains))

    @property
    def is_settled(self) -> bool:
        """Whether both have played enough episodes to judge the player."""
        if self.random_episodes < _WINDOW:
            return False  # one lucky random win must not rule the player out either
        return len(self.wins) >= _WINDOW and (self.random_wins > 0 or self._is_exhausted)

    @property
    def _is_exhausted(self) -> bool:
        patience = _PATIENCE_WITH_GAINS if any(self.gains) else _PATIENCE
        return not self.random_wins and self.random_episodes >= patience


def is_random(episode: Played) -> bool:
    """Return whether a training episode was played at random."""
    return bool(episode.statistics.get(RANDOM_PLAY))
