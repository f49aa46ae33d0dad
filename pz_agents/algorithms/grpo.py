"""Group relative policy optimisation (Shao et al., DeepSeekMath, 2024, eq. 3), and its relatives.

A task is tried G times. A rollout's advantage, the same for each token it sampled, is its reward
against its group's:

    A_i = (R_i - mean(R_1..R_G)) / (std(R_1..R_G) + 1e-4)

and with r_t = pi(token_t) / pi_old(token_t), over the N sampled tokens of the whole batch,

    L = 1/N sum_t [ -min(r_t A, clip(r_t, 1 - clip_low, 1 + clip_high) A) + beta k3_t - c H_t ]

where k3_t estimates KL(pi || reference) and c, the weight of the entropy H_t, is 0 unless it is
set. The paper averages within each rollout first (``aggregation: seq_mean_token_mean``, which takes
rows: a rollout whose context is cut on the way is several); the default here is the mean over
tokens, which does not favour short wrong answers. Groups whose rewards are all equal are left out
and counted. With the setting ``advantages_over=turns``, the advantages are those of ``turns.py``.

These differ from it in options only:

``dr-grpo`` (Liu et al., "Understanding R1-Zero-like training", 2025): A = R - mean, and the sum of
token losses over a constant length, so that neither a task's difficulty nor a reply's length
weighs in.

``rloo`` (Ahmadian et al., "Back to basics", 2024): A_i = R_i - mean(the others' R), per rollout;
the log-probs of a rollout are added up, not averaged.

``gspo`` (Zheng et al., "Group sequence policy optimization", 2025): the ratio is
s = exp(mean_t(log pi - log pi_old)) of the row, clipped to 1 - 3e-4 and 1 + 4e-4.

``cispo`` (MiniMax-M1, 2025): L = -1/N sum_t stop_gradient(min(r_t, 5)) A log pi, so that rare
tokens with large ratios keep their gradient.

``grpo-shuffled`` is a negative control: the rewards of each group are dealt anew among its
rollouts. It takes updates as GRPO does, and what it gains is not due to the reward.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Literal, Self

import pydantic

from pz_agents.algorithms import Algorithm, Credit
from pz_agents.algorithms.credit import Scale, group_advantages, members_of
from pz_agents.algorithms.losses import (
    Loss,
    LossOptions,
    Tokens,
    aggregate,
    clipped_policy_loss,
    keep,
    keeps_row,
    kl_estimate,
    policy_gradient_loss,
    ratio,
    ratio_stats,
    sequence_ratio,
)
from pz_agents.algorithms.rows import rewards_of, rows_with
from pz_agents.algorithms.turns import compares_turns, rows_by_turn, turn_advantages
from pz_agents.rollout.programs import single
from pz_agents.types import Trajectory
from pz_envs.seeding import generator


class ClipOptions(LossOptions):
    """Options of the policy loss, which RAFT, DAPO and PPO share."""

    clip_low: float = pydantic.Field(default=0.2, ge=0, le=1)
    """The ratio is clipped below 1 - clip_low."""

    clip_high: float = pydantic.Field(default=0.2, ge=0)
    """The ratio is clipped above 1 + clip_high."""

    dual_clip: float | None = pydantic.Field(default=None, gt=1)
    """Cap on the ratio of tokens with a negative advantage (3 is usual); None: no cap."""

    importance: Literal["token", "sequence"] = "token"
    """Take the ratio of each token, or of a sequence's likelihood per token (GSPO)."""

    surrogate: Literal["clip", "cispo", "reinforce"] = "clip"
    """`clip`: PPO's objective; `cispo`: clip only the importance weight; `reinforce`: no ratio."""

    off_policy_delta: float | None = pydantic.Field(default=None, gt=0)
    """Drop sequences with a negative advantage whose log-probs have moved this many nats per token;
    None: keep all."""

    entropy_coef: float = pydantic.Field(default=0.0, ge=0)
    """Weight of the entropy bonus."""

    kl_correction: bool = False
    """Multiply each token's KL estimate by its policy ratio, which makes the gradient unbiased
    (TRL's `use_bias_correction_kl`)."""

    @pydantic.model_validator(mode="after")
    def _cap_is_used(self) -> Self:
        if self.surrogate != "clip" and self.dual_clip is not None:
            raise ValueError(
                f"dual_clip {self.dual_clip} does nothing with surrogate {self.surrogate}; leave "
                "it out, or set surrogate to clip"
            )
        return self


class Options(ClipOptions):
    """What can be changed about GRPO."""

    scale: Scale = "group"
    """Divide advantages by the standard deviation of the `group`, of the `batch`, or by `none`;
    `leave_one_out` compares a reward with the mean of the others (RLOO). Dr. GRPO uses `none`."""


def credit(trajectories: Sequence[Trajectory], options: Options) -> Credit:
    """Give every sampled token its rollout's group advantage; a failed rollout has no reward."""
    if compares_turns(trajectories):
        advantages = turn_advantages(trajectories, options.scale)
        rows = rows_by_turn(trajectories, advantages.values)
    else:
        groups = [item.group_id for item in trajectories]
        advantages = group_advantages(rewards_of(trajectories), groups, scale=options.scale)
        rows = rows_with(trajectories, advantages)
    return Credit(rows, {"groups": advantages.groups, "usable_groups": advantages.usable})


def shuffled_credit(trajectories: Sequence[Trajectory], options: Options) -> Credit:
    """Give ``credit`` with each group's rewards in a random order, which its task decides."""
    dealt = list(trajectories)
    for members in members_of(rewards_of(dealt), [item.group_id for item in dealt]):
        first = dealt[members[0]]
        order = generator(first.env_seed, "shuffled", first.group_id).permutation(members)
        for member, other in zip(members, order, strict=True):
            dealt[member] = replace(dealt[member], reward=trajectories[other].reward)
    return credit(dealt, options)


def loss(tokens: Tokens, options: ClipOptions) -> Loss:
    """Return the policy loss, plus ``beta`` times the KL estimate, less the entropy bonus."""
    now, old, mask = tokens.log_probs, tokens.old_log_probs, tokens.mask
    ratios = (ratio if options.importance == "token" else sequence_ratio)(now, old, mask)
    clip_low, clip_high = options.clip_low, options.clip_high
    if options.surrogate == "clip":
        per_token = clipped_policy_loss(
            ratios, tokens.advantages, mask, clip_low, clip_high, options.dual_clip
        )
    elif options.surrogate == "cispo":
        clip_low = math.inf  # only the weight's upper side is clipped
        weights = ratios.clamp(max=1.0 + clip_high)
        per_token = policy_gradient_loss(now, tokens.advantages, mask, weights)
    else:
        clip_low = clip_high = math.inf
        per_token = policy_gradient_loss(now, tokens.advantages, mask)
    stats = ratio_stats(tokens, ratios, clip_low, clip_high)
    if options.off_policy_delta is not None:
        sampled = old if tokens.rollout_log_probs is None else tokens.rollout_log_probs
        kept = keeps_row(now, sampled, tokens.advantages, mask, options.off_policy_delta)
        per_token = per_token * kept[:, None]
        stats["off_policy"] = aggregate(
            (~kept).float()[:, None].expand_as(mask), mask, "token_mean", tokens.totals
        )
    if tokens.reference_log_probs is not None:
        kl = kl_estimate(now, tokens.reference_log_probs, mask)
        if options.kl_correction:
            kl = kl * ratio(now, old, mask)
        per_token = per_token + options.beta * kl
        stats["kl"] = aggregate(kl.detach(), mask, "token_mean", tokens.totals)
    if options.entropy_coef and tokens.entropies is not None:
        per_token = per_token - options.entropy_coef * keep(tokens.entropies, mask)
    return Loss(aggregate(per_token, mask, options.aggregation, tokens.totals), stats)


GRPO = Algorithm(program=single, credit=credit, loss=loss, defaults=Options())

GRPO_SHUFFLED = GRPO._replace(credit=shuffled_credit)

DR_GRPO = GRPO._replace(defaults=Options(scale="none", aggregation="const"))

RLOO = GRPO._replace(defaults=Options(scale="leave_one_out", aggregation="seq_mean_token_sum"))

GSPO = GRPO._replace(
    defaults=Options(
        importance="sequence", clip_low=3e-4, clip_high=4e-4, aggregation="seq_mean_token_mean"
    )
)

CISPO = GRPO._replace(defaults=Options(surrogate="cispo", clip_low=1.0, clip_high=4.0))
