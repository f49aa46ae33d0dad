r"""Reward-ranked fine-tuning: learn to say again what went well.

RAFT (Dong et al., 2023) accepts some rollouts and imitates them; the rest teaches nothing:

    L = 1/N_D sum_{t in D} -log pi_t

over the N_D sampled tokens of the accepted rollouts D alone, so that how many were rejected does
not scale the step. Accepted is a reward of at least ``accept``, a success, the best of each group,
or the best fraction of the whole step. RAFT++ (``raft-pp``; Xiong et al., "A minimalist approach to
LLM reasoning", 2025) puts the clipped ratio in place of the log-prob, with A = 1:

    L = 1/N_D sum_{t in D} -min(r_t, clip(r_t, 1 - clip_low, 1 + clip_high))

The program marks rejected rollouts as such, so that the store tells them from accepted ones.
"""

import math
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any, ClassVar

import numpy as np
import pydantic
from numpy.typing import ArrayLike, NDArray

from pz_agents.algorithms import Algorithm, Credit
from pz_agents.algorithms.credit import members_of, reaches
from pz_agents.algorithms.grpo import ClipOptions, loss
from pz_agents.algorithms.rows import rows_of
from pz_agents.algorithms.turns import has_own_rewards
from pz_agents.rollout.programs import RolloutContext, Task, single
from pz_agents.types import Trajectory


class Options(ClipOptions):
    """What can be changed about RAFT."""

    accept: float | str = "auto"
    """Which rollouts to train on: a minimum reward, each `success`, the `best` of each group, or a
    step's top share such as `25%` (at least one). `auto` is `success`. In a game that reports no
    wins, or with your own rewards, it is `best`, without groups in which no rollout gains."""

    @pydantic.field_validator("accept")
    @classmethod
    def _check_rule(cls, value: float | str) -> float | str:
        share = re.fullmatch(r"(\d+(?:\.\d+)?)%", value) if isinstance(value, str) else None
        is_share = share is not None and 0 < float(share[1]) <= 100
        if isinstance(value, str) and value not in ("auto", "best", "success") and not is_share:
            raise ValueError(
                "needed is the least reward, `auto`, `success`, `best`, or a share such as 25%"
            )
        return value

    @pydantic.model_validator(mode="before")
    @classmethod
    def _accept_earlier(cls, values: Any) -> Any:
        """Take the three options that this one has replaced."""
        values = dict(values)
        rule, threshold, share = map(values.pop, ("rule", "threshold", "top_frac"), (None,) * 3)
        if rule == "top_frac":
            values["accept"] = f"{100 * float(share or 0.25):g}%"
        elif rule not in (None, "threshold"):
            values["accept"] = "best" if rule == "best_of_group" else rule
        elif threshold is not None:
            values["accept"] = threshold
        return values

    selects_by_reward: ClassVar[bool] = True
    """Whether a reward that reaches a mark decides what is learned from."""


def accept(rewards: ArrayLike, groups: Sequence[str], options: Options) -> NDArray[np.bool_]:
    """Return [N] bool, True for the rollouts to imitate; of equals the first is taken.

    Args:
        rewards: [N] floats; NaN where a reward is missing, which is never accepted. For the rule
            `success`, 1 for a success and else 0.
        groups: [N] the group each rollout belongs to.
        options: the rule.
    """
    rewards = np.asarray(rewards, dtype=np.float64)
    if isinstance(options.accept, float):
        return reaches(rewards, options.accept)
    if options.accept in ("auto", "success"):
        return rewards > 0
    chosen = np.zeros(rewards.shape, np.bool_)
    if options.accept == "best":
        for members in members_of(rewards, groups):
            chosen[members[np.argmax(rewards[members])]] = True
        return chosen
    # NaN sorts last.
    order = np.argsort(-rewards, kind="stable")
    present = int((~np.isnan(rewards)).sum())
    chosen[order[: math.ceil(float(options.accept.rstrip("%")) / 100 * present)]] = True
    return chosen


def program(context: RolloutContext, tasks: Sequence[Task]) -> Iterator[Trajectory]:
    """Play as ``single`` does, then yield all rollouts with the rejected ones marked."""
    options = context.options if isinstance(context.options, Options) else Options()
    played = sorted(single(context, tasks), key=lambda item: (item.group_id, item.attempt))
    for trajectory, good in zip(played, _accept_rollouts(played, options), strict=True):
        if good or trajectory.status == "failed":
            yield trajectory
        else:
            yield replace(trajectory, status="rejected")


def credit(trajectories: Sequence[Trajectory], options: Options) -> Credit:
    """Give the sampled tokens of accepted rollouts an advantage of 1 and leave out the rest."""
    chosen = _accept_rollouts(trajectories, options)
    kept = [item for item, good in zip(trajectories, chosen, strict=True) if good]
    stats = {
        "groups": len({item.group_id for item in trajectories if item.status != "failed"}),
        "usable_groups": len({item.group_id for item in kept}),
        "accepted": len(kept) / max(len(trajectories), 1),
    }
    return Credit([row for item in kept for row in rows_of(item, 1.0)], stats)


def _accept_rollouts(trajectories: Sequence[Trajectory], options: Options) -> NDArray[np.bool_]:
    """Return the rule's verdict on trajectories; a mark from an earlier verdict changes nothing."""
    groups = [item.group_id for item in trajectories]
    has_failed = [item.status == "failed" for item in trajectories]
    wins = np.where(has_failed, np.nan, [float(item.success) for item in trajectories])
    rewards = np.where(has_failed, np.nan, [item.reward for item in trajectories])
    if options.accept != "auto":
        return accept(wins if options.accept == "success" else rewards, groups, options)
    chosen = wins > 0
    by_reward = _list_games_without_wins(trajectories)
    for members in members_of(rewards, groups):
        first = trajectories[members[0]]
        if first.env_id in by_reward or has_own_rewards(first):
            best = members[np.argmax(rewards[members])]
            chosen[members] = False
            chosen[best] = rewards[best] > min(0.0, rewards[members].min())
    return chosen


def _list_games_without_wins(trajectories: Sequence[Trajectory]) -> set[str]:
    """Return the games that reported no win, although they have no maximum or have paid it."""
    played = [item for item in trajectories if item.status != "failed"]
    at_maximum = (
        item
        for item in played
        if not item.max_score or max(item.score, item.reward) >= item.max_score
    )
    return {item.env_id for item in at_maximum} - {item.env_id for item in played if item.success}


RAFT = Algorithm(program=program, credit=credit, loss=loss, defaults=Options(surrogate="reinforce"))

RAFT_PP = RAFT._replace(defaults=Options())
