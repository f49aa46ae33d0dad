"""Brings the rewards of any game to a scale of about 1."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from pz_agents.acting.collector import Played


@dataclass(slots=True)
class RewardScales:
    """The largest sum of absolute rewards that an episode has had, for each game in a run's order.

    A game's stated maximum would not do: many state none, and wrappers rescale their rewards.
    """

    largest: list[float] = field(default_factory=list)

    def normalize(self, game: int, reward: float) -> float:
        """Return a reward in units of its game's scale."""
        return reward / (self.largest[game] or 1.0)

    def normalize_episodes(self, collected: Sequence[Sequence[Played]]) -> list[Played]:
        """Take in each game's new episodes; return the whole ones, with normalized ``rewards``."""
        self.largest = self.largest or [0.0] * len(collected)
        normalized = []
        for game, played in enumerate(collected):
            whole = [episode for episode in played if episode.error is None]
            sums = [sum(map(abs, episode.rewards)) for episode in whole]
            self.largest[game] = max([self.largest[game], *sums])
            for episode in whole:
                rewards = tuple(self.normalize(game, reward) for reward in episode.rewards)
                normalized.append(replace(episode, rewards=rewards))
        return normalized
