"""The course of a phase: what its episodes have shown, and when a search ends.

The span of a plateau grows with the share of defeats, since there is more to gain.
"""

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Any

from pz_agents.acting.actor import BaseActor
from pz_agents.acting.collector import Played
from pz_agents.acting.comparison import WIN_BONUS, Outcome, win_rate
from pz_agents.acting.first_win import FirstWin, is_random
from pz_agents.acting.returns import BestReturns
from pz_agents.acting.reward_scales import RewardScales
from pz_agents.training import stopping
from pz_agents.training.stopping import MIN_SPAN, TASKS
from pz_agents.training.trend import MAX_SPAN, Trend
from pz_agents.types import Stop
from pz_envs.seeding import derive_seed

# The spans of ``Trend``.
FRUITLESS_SPAN = 3
_SEARCH_SPAN = 15
_SPAN_CHARACTERS = 800_000
"""Where a player wins most tasks already, a span ends after so much text: long texts are slow."""

_SPAN_PER_DEFEATS, _LONG_SPAN_CHARACTERS = 100, 3_000_000
"""A second span grows with the share of defeats, up to so much text. In small games with a final
command, the networks left a plateau after up to 40 steps."""

_SLOW_SEARCH_STEPS = 2
"""A search of the shortest span gets so many steps to lead. In ALFWorld more have added nothing."""


def list_validation_seeds(seed: int, number: int, count: int) -> list[int]:
    """Return the ``count`` tasks of the validation with this number. They go round in a cycle."""
    numbers = range(number * count, (number + 1) * count)
    return [derive_seed(seed, "validate", n % TASKS) % 2**31 for n in numbers]


class SearchCourse(stopping.Course):
    """The course of a phase. Its training trend has only the player's own episodes.

    Attributes:
        first_wins: how the player compares with random play in this phase, by game.
        best_returns, scales: of the whole run, by game.
    """

    _TREND_KEYS = ("trend", "validation_trend")

    def __init__(self, games: int) -> None:
        super().__init__(games)
        self.best_returns = [BestReturns() for _ in range(games)]
        self.scales = RewardScales()
        self.begin_phase()

    def begin_phase(self) -> None:
        """Forget the trends, since another player begins."""
        self.training, self.validation = Trend(), Trend()
        self.first_wins = [FirstWin() for _ in self.best_returns]

    def share_out(self, actors: Sequence[BaseActor]) -> None:
        """Tell each game's actor how often to play at random."""
        is_rising = self.training.is_rising(FRUITLESS_SPAN)
        for actor, first_win in zip(actors, self.first_wins, strict=True):
            actor.random_share = first_win.choose_share(is_rising=is_rising)

    def record(
        self, collected: Sequence[Sequence[Played]]
    ) -> tuple[list[Played], list[list[float]]]:
        """Add each game's training episodes; return the player's own, and normalized rewards."""
        bonuses = []
        for number, played in enumerate(collected):
            whole, best = [one for one in played if one.error is None], self.best_returns[number]
            for episode in whole:
                best.add(episode.rewards, won=episode.won)
            bonuses += [WIN_BONUS * bool(episode.success and best.wins_pay) for episode in whole]
            if best.wins_pay:
                self.first_wins[number].observe(whole)
            else:
                self.first_wins[number] = FirstWin()
        episodes, rewards = [], []
        for episode, bonus in zip(self.scales.normalize_episodes(collected), bonuses, strict=True):
            if not is_random(episode):
                episodes.append(episode)
                rewards.append([*episode.rewards[:-1], episode.rewards[-1] + bonus])
        if episodes:
            self.training.add(list(map(sum, rewards)), [bool(one.success) for one in episodes])
        return episodes, rewards

    def find_stop(
        self,
        episodes: Sequence[Played],
        playing: Mapping[str, Outcome],
        *,
        is_memorized: bool = False,
        warm_start_wins: float = 0.0,
        plays_alone: bool = False,
    ) -> Stop | None:
        """Return why the search need not go on; None if it should.

        Args:
            episodes: those that ``record`` has returned for this step.
            playing: the latest outcome of the run's agent in each validation task.
            is_memorized: its wins may rest on a record of the training tasks, not on its networks.
            warm_start_wins: the warm start's share of wins in these tasks.
            plays_alone: the run's agent is the warm start.
        """
        outcomes = playing.values()
        wins_all = stopping.wins_all(outcomes)
        if wins_all and (plays_alone or not is_memorized):
            return self.find_solved(outcomes)

        states = (position.prior_input for episode in episodes for position in episode.positions)
        characters = sum(len(s.observation) + sum(map(len, s.commands)) for s in states)
        span = _SEARCH_SPAN
        if wins_all or warm_start_wins >= 0.5:
            span = min(max(_SPAN_CHARACTERS // characters, MIN_SPAN), span)
        if plays_alone and span == MIN_SPAN:
            if len(self.training.returns) < _SLOW_SEARCH_STEPS:
                return None
            evidence = f"{_SLOW_SEARCH_STEPS} steps of the slow search gave no lead"
            return stopping.stop_at_plateau(outcomes, evidence)
        patience = min(round(_SPAN_PER_DEFEATS * (1 - win_rate(playing))), MAX_SPAN)
        long_span = max(min(patience, _LONG_SPAN_CHARACTERS // characters), span)
        return self.find_plateau(outcomes, {span, long_span})

    def _own_state(self) -> dict[str, Any]:
        return {
            "first_wins": list(map(asdict, self.first_wins)),
            "best_returns": list(map(asdict, self.best_returns)),
            "scales": self.scales.largest,
        }

    def load_state(self, state: Mapping[str, Any]) -> None:
        """Go on from ``state``."""
        super().load_state(state)
        self.first_wins = [FirstWin(**game) for game in state["first_wins"]]
        self.best_returns = [BestReturns(**game) for game in state["best_returns"]]
        self.scales = RewardScales(state["scales"])
