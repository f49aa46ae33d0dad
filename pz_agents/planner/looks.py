"""Games in which only a win pays, and the player must look facts up at a cost.

A look is worth nothing until the critic has learned to use its answer, and that takes episodes with
looks. Left alone, a player gives up or guesses at once. So while such a game is often lost, its
costs count by the win rate (``critic_learner.py``), and some training episodes begin with a few
looks (``actor.py``).
"""

from collections.abc import Sequence

from pz_agents.planner.lessons import RECENT_EPISODES, do_wins_pay
from pz_agents.planner.replay import Episode


def has_costly_wins(episodes: Sequence[Episode]) -> bool:
    """Return whether wins were found, and turns before the last have costs and no gains."""
    # With gains on the way, cheaper costs could make a circle pay.
    gains = {reward > 0 for episode in episodes for reward in episode.rewards[:-1] if reward}
    return gains == {False} and any(episode.won for episode in episodes) and do_wins_pay(episodes)


def find_looks(episodes: Sequence[Episode]) -> frozenset[str]:
    """Return the commands that, of late, have neither changed the list nor ended the game."""
    recent = episodes[-RECENT_EPISODES:]
    longest = max(len(episode.commands) for episode in recent)
    kept: set[str] = set()
    changed: set[str] = set()
    for episode in recent:
        lists = [*map(frozenset, episode.lists)]
        for command, before, after in zip(episode.commands[:-1], lists, lists[1:], strict=False):
            (kept if before == after else changed).add(command)
        if episode.won or (episode.terminated and len(episode.commands) < longest):
            changed.add(episode.commands[-1])
    return frozenset(kept - changed)
