"""Turns stored turns into the language model's examples.

The setting `targets` names the function that gives a turn's target: a weight for each command.
All zeros leave the turn out of SFT. ``priorzero-ppo`` takes its targets from here too.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from pz_agents.errors import ModelError
from pz_agents.priorzero.advantages import estimate_advantages
from pz_agents.priorzero.prior import Decision, LanguagePrior
from pz_agents.priorzero.replay_view import ReplayView
from pz_agents.search.tree import Floats
from pz_agents.worldmodel.learner import WorldModelLearner
from pz_agents.worldmodel.replay import Segment
from pz_agents.worldmodel.search_records import SearchRecord
from pz_envs.catalog import load_object
from pz_envs.errors import ConfigError


class StoredTurn(NamedTuple):
    """A turn of the replay with A commands, of which the one at ``played`` was played.

    policy_target: [A] the target of the world model's policy.
    search: the scores, policy, prior, visits and Q-values of the turn's search.
    episode_return: the sum of its episode's rewards. best_return: the replay's highest in its game.
    """

    commands: tuple[str, ...]
    played: int
    policy_target: Floats
    search: SearchRecord
    episode_return: float
    best_return: float


TargetFunction = Callable[[StoredTurn], Floats]


def policy_target(turn: StoredTurn) -> Floats:
    """Return the world model's own target: the visits, or with `exploring` the graph's policy."""
    return turn.policy_target


def visit_target(turn: StoredTurn) -> Floats:
    """Return the shares of the search's visits; zeros for a turn without a search."""
    visits = turn.search.visits
    return visits / visits.sum() if visits.any() else np.zeros(len(turn.commands))


def best_episode_target(turn: StoredTurn) -> Floats:
    """Return the played command, if its episode has a reward and none has a higher return."""
    target = np.zeros(len(turn.commands))
    if turn.episode_return and turn.episode_return >= turn.best_return:
        target[turn.played] = 1.0
    return target


TARGETS: Mapping[str, TargetFunction] = {
    "policy": policy_target,
    "visits": visit_target,
    "best": best_episode_target,
}


def load_target(name: str) -> TargetFunction:
    """Return the function that the setting `targets` names."""
    if name not in TARGETS and ":" not in name:
        raise ConfigError(f"`targets` is {name!r}; take {', '.join(TARGETS)} or path/file.py:name")
    function: TargetFunction = TARGETS.get(name) or load_object(name)
    return function


def compute_target(
    target: TargetFunction, replay: ReplayView, segment: Segment, turn: int
) -> Floats:
    """Return the weights [A] that ``target`` gives a turn's commands.

    Raises:
        ConfigError: a user's function has returned something else.
    """
    stored = StoredTurn(
        commands=replay.strings(segment.lists[turn]),
        played=segment.played_at(turn),
        policy_target=segment.policy_target[turn],
        search=segment.search_at(turn),
        episode_return=sum(segment.rewards),
        best_return=replay.best_returns[segment.origin.env],
    )
    weights = np.asarray(target(stored), np.float64)
    if weights.shape != (len(stored.commands),) or not (weights >= 0).all():
        raise ConfigError(
            f"the function `targets` must return a weight of 0 or more for each of "
            f"{len(stored.commands)} commands; got {weights}"
        )
    return weights


def make_decisions(
    replay: ReplayView,
    drawn: Sequence[tuple[Segment, int]],
    prior: LanguagePrior,
    world: WorldModelLearner | None,
    target: TargetFunction = policy_target,
) -> list[Decision]:
    """Return drawn turns as the language learner takes them; what fits no prompt is left out.

    Their advantages are the world model's or, where there is none, the rewards.
    """
    advantages: dict[Segment, Floats] = {}
    decisions = []
    for segment, turn in drawn:
        if segment not in advantages:
            advantages[segment] = (
                np.array(segment.rewards)
                if world is None
                else estimate_advantages(world, segment, replay.texts)
            )
        moment = replay.moment(segment, turn, prior.settings.history)
        prefix = segment.origin.prefixes[turn] if segment.origin.prefixes else None
        try:
            decision = prior.decision(
                prior.prefix(moment) if prefix is None else prefix,
                prior.replies(moment),
                compute_target(target, replay, segment, turn),
                segment.played_at(turn),
                float(advantages[segment][turn]),
            )
            thinks = prior.settings.reasoning
            decisions.append(prior._mark_thought(decision, moment) if thinks else decision)
        except ModelError:
            # No prompt fits, which was counted when the turn was played.
            continue
    return decisions
