"""Compares players on the same tasks, in pairs of episodes. Nothing learns from these episodes.

The players may be a warm start and a search, a teacher and its student, or a prior's weights.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np

from pz_agents.acting.collector import Played, mean
from pz_agents.acting.returns import BestReturns, ends_with_prize
from pz_agents.acting.reward_scales import RewardScales

WIN_BONUS = 1.0
"""Added to a won episode's normalized return, so that partial credit is not enough; unless
the rewards punish wins (``BestReturns``)."""

MIN_LEAD_Z = 1.0
"""A clear lead has more standard errors, unless a caller asks for a stricter test."""


class Outcome(NamedTuple):
    """An episode of the game with this number."""

    game: int
    reward: float
    won: bool
    has_prize: bool = True  # format 9 lacks it, and gave every win the bonus


class Comparison[Player]:
    """Each player's latest outcome in each task."""

    def __init__(self, players: Iterable[Player]) -> None:
        self.players = list(dict.fromkeys(players))
        self._outcomes: dict[Player, dict[str, Outcome]] = {player: {} for player in self.players}

    def __getitem__(self, player: Player) -> Mapping[str, Outcome]:
        """Return the outcomes of ``player``, by the key of the task."""
        return self._outcomes[player]

    def add(self, player: Player, game: int, played: Iterable[Played]) -> None:
        """Keep the outcomes of the whole episodes that ``player`` has played in a game."""
        for episode in played:
            if episode.error is None:
                self._outcomes[player][f"{game}/{episode.env_seed}"] = Outcome(
                    game=game,
                    reward=round(sum(episode.rewards), 9),
                    won=bool(episode.success),
                    has_prize=ends_with_prize(episode.rewards),
                )

    def list_unplayed(self, player: Player, game: int, seeds: Iterable[int]) -> list[int]:
        """Return the seeds of the tasks that ``player`` has not played yet."""
        return [seed for seed in seeds if f"{game}/{seed}" not in self[player]]

    def find_leads(
        self, player: Player, *, over: Player, scales: RewardScales | None = None
    ) -> list[float]:
        """Return by how much the return of ``player`` is higher, in each task that both played.

        ``scales`` normalize the returns. Without them there is one game, whose unit is the largest
        return of the two players.
        """
        ours, theirs = self[player], self[over]
        both = (*theirs.values(), *ours.values())
        if scales is None:
            scales = RewardScales([max((abs(outcome.reward) for outcome in both), default=0.0)])
        best: defaultdict[int, BestReturns] = defaultdict(BestReturns)
        for outcome in both:
            best[outcome.game].add([outcome.reward], won=outcome.won)
            best[outcome.game].has_prize |= outcome.won and outcome.has_prize
        leads = []
        for key, outcome in ours.items():
            if other := theirs.get(key):
                lead = scales.normalize(outcome.game, outcome.reward - other.reward)
                bonus = WIN_BONUS * best[outcome.game].wins_pay
                leads.append(lead + bonus * (outcome.won - other.won))
        return leads

    def leader(
        self,
        *,
        ties_to: Player,
        z: float = MIN_LEAD_Z,
        min_lead: float = 0.0,
        scales: RewardScales | None = None,
    ) -> Player:
        """Return the player that is furthest ahead of ``ties_to``; without a clear lead, that one.

        A clear lead passes ``is_clear_lead`` with ``z``, and is at least ``min_lead`` on average.
        """
        mean_leads = {}
        for player in self.players:
            leads = self.find_leads(player, over=ties_to, scales=scales)
            if is_clear_lead(leads, z) and mean(leads) >= min_lead:
                mean_leads[player] = mean(leads)
        return max(mean_leads, key=mean_leads.__getitem__, default=ties_to)

    def pair_state(self, first: Player, second: Player) -> dict[str, Any]:
        """Return the outcomes of two players, under the keys that checkpoints have for a pair."""
        return {"prior": self[first], "search": self[second]}

    def load_pair(self, state: Mapping[str, Any], first: Player, second: Player) -> None:
        """Take over what ``pair_state`` returned, as JSON holds it."""
        for player, name in (first, "prior"), (second, "search"):
            self._outcomes[player] = {key: Outcome(*row) for key, row in state[name].items()}


def is_clear_lead(leads: Sequence[float], z: float = MIN_LEAD_Z) -> bool:
    """Return whether paired differences are above 0, by the z of the sign-flip test."""
    return bool(sum(leads) > z * np.linalg.norm(leads) + 1e-9)


def win_rate(outcomes: Mapping[str, Outcome]) -> float:
    """Return the share of wins; 0 without episodes."""
    return sum(outcome.won for outcome in outcomes.values()) / max(len(outcomes), 1)
