"""Compares the search with the warm start alone, in pairs of episodes on training tasks.

Both play as in an evaluation, and nothing learns from these episodes. The warm start is frozen, so
it plays each task once. The search plays a few of them in each step, in a cycle.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import numpy as np

from pz_agents.acting.collector import Played
from pz_agents.acting.returns import BestReturns, ends_with_prize
from pz_agents.acting.reward_scales import RewardScales

WIN_BONUS = 1.0
"""Added to a won episode's normalized return, so that partial credit is not enough; unless
the rewards punish wins (``BestReturns``)."""

MIN_LEAD_Z = 1.0
"""The search plays if it leads by more standard errors. A tie goes to the cheaper player."""


class Outcome(NamedTuple):
    """An episode of the game with this number."""

    game: int
    reward: float
    won: bool
    has_prize: bool = True  # format 9 lacks it, and gave every win the bonus


@dataclass(slots=True)
class Validation:
    """Each player's latest outcome, by the key of the task."""

    prior: dict[str, Outcome] = field(default_factory=dict)
    search: dict[str, Outcome] = field(default_factory=dict)

    @classmethod
    def of(cls, stored: Mapping[str, Any]) -> Validation:
        """Rebuild it from its fields as JSON holds them."""
        return cls(
            prior={key: Outcome(*row) for key, row in stored["prior"].items()},
            search={key: Outcome(*row) for key, row in stored["search"].items()},
        )

    def list_new(self, game: int, seeds: Iterable[int]) -> list[int]:
        """Return the seeds of the tasks that the warm start has not played yet."""
        return [seed for seed in seeds if f"{game}/{seed}" not in self.prior]

    def add(self, game: int, by_prior: Iterable[Played], by_search: Iterable[Played]) -> None:
        """Keep the outcomes of a game's whole episodes."""
        for outcomes, played in (self.prior, by_prior), (self.search, by_search):
            for episode in played:
                if episode.error is None:
                    outcomes[f"{game}/{episode.env_seed}"] = Outcome(
                        game=game,
                        reward=round(sum(episode.rewards), 9),
                        won=bool(episode.success),
                        has_prize=ends_with_prize(episode.rewards),
                    )

    def find_leads(self, scales: RewardScales) -> list[float]:
        """Return by how much the search's return is higher, in each task that both have played."""
        best: defaultdict[int, BestReturns] = defaultdict(BestReturns)
        for outcome in (*self.prior.values(), *self.search.values()):
            best[outcome.game].add([outcome.reward], won=outcome.won)
            best[outcome.game].has_prize |= outcome.won and outcome.has_prize
        leads = []
        for key, search in self.search.items():
            if prior := self.prior.get(key):
                lead = scales.normalize(search.game, search.reward - prior.reward)
                bonus = WIN_BONUS * best[search.game].wins_pay
                leads.append(lead + bonus * (search.won - prior.won))
        return leads


def is_clear_lead(leads: Sequence[float], z: float = MIN_LEAD_Z) -> bool:
    """Return whether paired differences are above 0, by the z of the sign-flip test."""
    return bool(sum(leads) > z * np.linalg.norm(leads) + 1e-9)


def win_rate(outcomes: Mapping[str, Outcome]) -> float:
    """Return the share of wins; 0 without episodes."""
    return sum(outcome.won for outcome in outcomes.values()) / max(len(outcomes), 1)
