"""What a verdict keeps of each episode, and which of these figures can show a gain.

Success and the score are shares of a maximum. They miss a gain where points lie below 0 or above
the maximum, and where a game pays rewards that are no part of its score, such as a cost per step.
"""

import itertools
import statistics
from collections.abc import Mapping, Sequence
from typing import Any, Protocol

from pz_agents.rollout.failures import is_scored
from pz_agents.types import Trajectory

Columns = Mapping[str, Sequence[float]]
"""One player's figures in one environment: for each measure, a value an episode."""

_MEASURES: Sequence[str] = ("reward", "success", "score", "loss")
_ROUNDING = 1e-6


class _Scored(Protocol):
    @property
    def score(self) -> float: ...

    @property
    def max_score(self) -> float: ...


def tabulate(episodes: Sequence[Trajectory], *, has_own_rewards: bool) -> dict[str, list[Any]]:
    """Return what ``verdict.json`` keeps of one player in one environment.

    ``return`` is the reward of a game that has a maximum, and ``points`` its score before it is
    clipped. A failed episode has None for these and for ``reward``. If any episode is not scored,
    ``unscored`` says which.
    """
    unscored = [int(not is_scored(episode)) for episode in episodes]
    marks = {"unscored": unscored} if any(unscored) else {}
    rewards = [episode.reward if episode.status != "failed" else None for episode in episodes]
    if not any(episode.max_score for episode in episodes):
        return {"reward": rewards, **marks}
    return {
        "reward" if has_own_rewards else "return": rewards,
        "success": [int(episode.success) for episode in episodes],
        "score": [round(episode.score_norm, 6) for episode in episodes],
        "points": [episode.score if episode.status != "failed" else None for episode in episodes],
        "clipped": [int(is_clipped(episode)) for episode in episodes],
        **marks,
    }


def find_unscored(players: Sequence[Columns]) -> set[int]:
    """Return the episodes that any player's server has spoilt; none if that would be all."""
    marks = (enumerate(player.get("unscored", ())) for player in players)
    lost = {number for marked in marks for number, is_lost in marked if is_lost}
    counts = (len(values) for player in players for values in player.values())
    return set() if lost >= set(range(min(counts, default=0))) else lost


def is_clipped(episode: _Scored) -> bool:
    """Return whether an episode's score lies outside the range from 0 to its game's maximum."""
    return episode.max_score > 0 and not -_ROUNDING < episode.score < episode.max_score + _ROUNDING


def choose_measures(players: Sequence[Columns]) -> list[Columns]:
    """Return each player's figures in the measures that say something, the deciding one first.

    The reward decides where the score is clipped. Else it comes last, and only if it tells more
    than success and score do.
    """
    measured = [player for player in players if player]
    shared = set.intersection(*map(set, measured))
    sources = {name: name for name in _MEASURES if name in shared}
    if "return" in shared:
        is_paid = any(any(player["return"]) for player in measured)
        reward = {"reward": "return" if is_paid else "points"}
        if any(any(player["clipped"]) for player in measured):
            is_won = any(any(player["success"]) for player in measured)
            sources = reward | ({"success": "success"} if is_won else {})
        elif not _follows_score(measured):
            is_flat = len({pair for player in measured for pair in _scores(player)}) == 1
            sources = reward | sources if is_flat else sources | reward
    # In a game of costs, 0 would be the best that a failed episode could get.
    lowest = {
        source: min((v for player in measured for v in player[source] if v is not None), default=0)
        for source in sources.values()
    }
    return [
        {
            name: [lowest[source] if value is None else value for value in player[source]]
            for name, source in sources.items()
            if player
        }
        for player in players
    ]


def avoids_costs(player: Columns) -> bool:
    """Return whether a player loses most episodes, and earns nothing in those."""
    defeats = [reward for reward, won in _outcomes(player) if not won]
    return len(defeats) > len(player.get("success", ())) / 2 and statistics.fmean(defeats) <= 0


def would_wins_pay(player: Columns, others: Sequence[Columns], expert: Columns) -> bool:
    """Return whether some win of any player has earned more than ``player`` does on average.

    If an ``expert`` earns no more than that, the wins are not worth their costs.
    """
    earned = statistics.fmean(reward for reward, _ in _outcomes(player))
    by_expert = [reward for reward, _ in _outcomes(expert)]
    if by_expert and statistics.fmean(by_expert) <= earned:
        return False
    outcomes = (outcome for one in (player, *others, expert) for outcome in _outcomes(one))
    return any(won and reward > earned for reward, won in outcomes)


def _outcomes(player: Columns) -> list[tuple[float, float]]:
    """Return the reward and the success of each whole episode; none in a game without wins."""
    rewards = player.get("return") or player.get("reward", ())
    pairs = zip(rewards, player.get("success", ()), strict=False)
    return [(reward, won) for reward, won in pairs if reward is not None]


def _scores(player: Columns) -> list[tuple[float, float]]:
    return list(zip(player["success"], player["score"], strict=True))


def _follows_score(players: Sequence[Columns]) -> bool:
    """Return whether equal scores have equal rewards, and no higher score has a lower reward."""
    episodes = sorted(
        (score, reward)
        for player in players
        for score, reward in zip(_scores(player), player["return"], strict=True)
        if reward is not None
    )
    return all(
        abs(more - reward) < _ROUNDING or (higher > score and more > reward)
        for (score, reward), (higher, more) in itertools.pairwise(episodes)
    )
