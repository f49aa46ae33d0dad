"""Outcome rewards in place of partial credit, in games that pay for an early defeat.

Credit for progress at a defeat is shaping whose potential is not 0 at the end, so it changes the
optimal policy: discounted, a quick defeat can be worth more than a win. With a terminal potential
of 0, only the win is paid. Until the first win the credit is kept, as it is the only signal.
"""

from collections.abc import Sequence
from dataclasses import replace
from statistics import fmean

from pz_agents.planner.replay import Episode

_EARLY = 0.8
"""Defeats are early if their mean length is at most this share of that of the wins."""

_MIN_DEFEATS, _RECENT_DEFEATS = 8, 32


def is_paid_defeat(episode: Episode) -> bool:
    """Return whether the game ended an episode without a win, and paid for its last step."""
    return episode.terminated and not episode.won and episode.rewards[-1] > 0


def pays_for_early_defeat(episodes: Sequence[Episode]) -> bool:
    """Return whether the recent paid defeats come sooner than wins do, and earn less."""
    wins = [episode for episode in episodes if episode.won]
    defeats = list(filter(is_paid_defeat, episodes))[-_RECENT_DEFEATS:]
    if not wins or len(defeats) < _MIN_DEFEATS:
        return False
    turns = [fmean(len(episode.commands) for episode in group) for group in (defeats, wins)]
    returns = [fmean(sum(episode.rewards) for episode in group) for group in (defeats, wins)]
    return turns[0] <= _EARLY * turns[1] and returns[0] < returns[1]


def without_credit(episode: Episode) -> Episode:
    """Return an episode with the reward 0 for its defeat; itself, if it has no paid defeat."""
    if not is_paid_defeat(episode):
        return episode
    rewards, losses = [*episode.rewards[:-1], 0.0], [*episode.losses[:-1], 1.0]
    return replace(episode, rewards=rewards, losses=losses)
