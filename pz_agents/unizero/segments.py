"""Makes the replay's segment of an episode that was collected."""

import sys
from itertools import pairwise

from pz_agents.acting.collector import Played
from pz_agents.acting.origin import Origin
from pz_agents.worldmodel.replay import Segment


def make_segment(episode: Played) -> Segment:
    """Return a whole episode with its texts by number, and what its searches said."""
    positions, choices, first = episode.positions, episode.choices, episode.positions[0].prior_input
    thoughts = tuple(choice.thoughts for choice in choices)
    prefixes = thoughts if any(ids is not None for ids in thoughts) else None
    seen = tuple(sys.intern(str(position.prior_input.observation)) for position in positions[:-1])
    log_priors = tuple(choice.log_prior for choice in choices if choice.log_prior is not None)
    lists = [position.prior_input.commands for position in positions]
    return Segment(
        observations=tuple(position.state for position in positions),
        actions=tuple(choice.command for choice in choices),
        rewards=episode.rewards,
        lists=tuple(position.commands for position in positions[:-1]),
        policy_target=tuple(choice.policy for choice in choices),
        terminated=episode.terminated,
        origin=Origin(first.instruction, prefixes, episode.env, episode.env_seed, seen, first.game),
        log_priors=log_priors,
        keeps_list=tuple(old == new for old, new in pairwise(lists)) if log_priors else (),
        searches=tuple(choice.search for choice in choices),
    )
