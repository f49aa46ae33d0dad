r"""Proximal policy optimisation with a critic (Schulman et al., 2017).

R_t is what a turn earned, on its last token (KL to the starting weights comes off every token
where ``kl_reward`` is set), and V_t the critic's value of what was there before token t. Over the
sampled tokens of an episode alone (GAE, Schulman et al., 2016):

    delta_t = R_t + gamma V_{t+1} - V_t      A_t = delta_t + gamma lam A_{t+1}      G_t = A_t + V_t

where the episode's own end is worth 0 and a limit's V(what would have come next). With
r_t = pi(token_t) / pi_old(token_t), A whitened over the batch, and N tokens, the two losses are

    L_pi = 1/N sum_t [ -min(r_t A, clip(r_t, 1 - clip_low, 1 + clip_high) A) + beta k3_t - c H_t ]
    L_V  = 1/N sum_t 1/2 max((V - G)^2, (V_old + clip(V - V_old, -value_clip, value_clip) - G)^2)

The critic is a network of its own with its own optimizer and takes its steps first
(``learner/critic.py``). A group may be one attempt: nothing is compared within groups.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Literal

import numpy as np
import pydantic
from numpy.typing import NDArray
from torch import Tensor

from pz_agents.algorithms import Algorithm, Credit, CriticRule, Estimate
from pz_agents.algorithms.credit import explained_variance, gae, whiten
from pz_agents.algorithms.grpo import ClipOptions, loss
from pz_agents.algorithms.losses import Loss, Totals, aggregate, keep
from pz_agents.algorithms.rows import TrainRow, rows_of
from pz_agents.algorithms.turns import subtract_penalties
from pz_agents.config import Settings
from pz_agents.rollout.programs import single
from pz_agents.types import Trajectory


class CriticSettings(Settings):
    """How the critic learns."""

    critic_learning_rate: float = pydantic.Field(default=5e-6, gt=0)
    """Highest learning rate of the critic's own AdamW."""

    critic_update_steps: int = pydantic.Field(default=12, ge=1)
    """Mini-batches that the sequences are shuffled into for the critic, one update each."""


class Options(ClipOptions, CriticSettings):
    """What can be changed about PPO."""

    gamma: float = pydantic.Field(default=1.0, gt=0, le=1)
    """Discount per token, or per turn with `level=turn`."""

    lam: float = pydantic.Field(default=0.95, ge=0, le=1)
    """GAE's lambda; 1 takes the whole return, 0 the next value."""

    level: Literal["token", "turn"] = "token"
    """Compute GAE per token or per turn; a turn's tokens then share one advantage."""

    bootstrap: bool = True
    """Bootstrap truncated episodes with the critic's value."""

    whiten: Literal["advantages", "rewards", "both", "none"] = "advantages"
    """What is normalized over the batch. Advantages get mean 0 and variance 1; rewards get variance
    1 and keep their mean."""

    value_clip: float | None = pydantic.Field(default=0.2, gt=0)
    """Clip range of the value loss, in units of the return; raise it for large rewards. None: no
    clip."""

    critic_model: str = ""
    """What the critic starts from, `tiny` or a folder; empty: the policy's initial weights."""

    @pydantic.model_validator(mode="before")
    @classmethod
    def _accept_switches(cls, values: Any) -> Any:
        """Take `whiten` and `whiten_rewards` as the two switches that they were."""
        values = dict(values)
        advantages, rewards = values.get("whiten", True), values.pop("whiten_rewards", None)
        if isinstance(advantages, bool) or rewards is not None:
            both = (advantages in (True, "advantages", "both"), bool(rewards))
            names = {(True, True): "both", (True, False): "advantages", (False, True): "rewards"}
            values["whiten"] = names.get(both, "none")
        return values


def credit(trajectories: Sequence[Trajectory], options: Options) -> Credit:
    """Return the rows of every episode that did not fail, with the rewards of their tokens."""
    kept = [item for item in trajectories if item.status == "ok"]
    rows = [row for item in kept for row in rows_of(subtract_penalties(item), advantage=0.0)]
    groups = {item.group_id for item in kept}
    return Credit(rows, {"groups": len(groups), "usable_groups": len(groups)})


def estimate(
    rows: Sequence[TrainRow],
    values: Sequence[NDArray[np.float32]],
    lasts: dict[str, float],
    options: Options,
) -> Estimate:
    """Return the rows with their advantages, and the returns that the critic is to learn.

    Args:
        rows: a trajectory's rows stand together and in order.
        values: [L] of each row, read on the mask alone.
        lasts: by trajectory, the value of what came after it; absent: nothing did.
        options: of the algorithm.
    """
    if not any(row.mask.any() for row in rows):  # there is none, or all is imitated
        return Estimate(list(rows), [np.zeros_like(row.advantages) for row in rows], {})
    counts = [int(row.mask.sum()) for row in rows]
    names = np.repeat([row.trajectory_id for row in rows], counts)
    first_tokens = np.append(True, names[1:] != names[:-1])
    turns = np.concatenate([row.turns[row.mask] for row in rows])
    rewards = np.concatenate([row.rewards[row.mask] for row in rows]).astype(np.float64)
    flat = np.concatenate([array[row.mask] for array, row in zip(values, rows, strict=True)])
    if options.whiten in ("rewards", "both"):
        rewards = whiten(rewards, shift=False)
    # Where an entry begins: at each token, or at the first token of each turn.
    begins = first_tokens | (np.diff(turns, prepend=-1) != 0) | (options.level == "token")
    starts, firsts = np.flatnonzero(begins), np.flatnonzero(first_tokens)
    lengths = np.diff(np.append(np.searchsorted(starts, firsts), len(starts)))
    advantages_of_entries, returns = gae(
        np.add.reduceat(rewards, starts),
        flat[starts],
        lengths.tolist(),
        gamma=options.gamma,
        lam=options.lam,
        bootstrap=[lasts.get(str(names[index]), 0.0) for index in firsts],
    )
    entry = np.cumsum(begins) - 1
    advantages, goals = advantages_of_entries[entry], returns[entry]
    stats = {
        "advantage": float(advantages.mean()),
        "advantage_std": float(advantages.std()),
        "value": float(flat.mean()),
        "return": float(goals.mean()),
        "explained_variance": explained_variance(flat, goals),
    }
    if options.whiten in ("advantages", "both"):
        advantages = whiten(advantages)
    filled = [
        replace(row, advantages=values_of_row)
        for row, values_of_row in zip(rows, _spread(rows, advantages), strict=True)
    ]
    return Estimate(filled, _spread(rows, goals), stats)


def value_loss(
    values: Tensor, old: Tensor, returns: Tensor, mask: Tensor, totals: Totals, options: Options
) -> Loss:
    """Return the critic's loss, a mean over tokens; all tensors are [B, T].

    Args:
        values: with gradient.
        old: before the critic's first update on these rows.
        returns: what was estimated from ``old``.
        mask: True on sampled tokens.
        totals: of the whole optimizer batch.
        options: of the algorithm.
    """
    values, old, returns = keep(values, mask), keep(old, mask), keep(returns, mask)
    losses = (values - returns).square()
    clip = options.value_clip
    if clip is None:
        return Loss(0.5 * aggregate(losses, mask, "token_mean", totals), {})
    moved = old + (values - old).clamp(-clip, clip)
    clipped = (moved - returns).square()
    value = 0.5 * aggregate(losses.maximum(clipped), mask, "token_mean", totals)
    stopped = aggregate((clipped > losses).float(), mask, "token_mean", totals)
    return Loss(value, {"value_clip": stopped})


def _spread(rows: Sequence[TrainRow], flat: NDArray[np.float64]) -> list[NDArray[np.float32]]:
    """Return [L] of each row with the flat entries on its mask, 0 elsewhere."""
    spread, first = [], 0
    for row in rows:
        values = np.zeros(len(row.ids), np.float32)
        count = int(row.mask.sum())
        values[row.mask] = flat[first : first + count]
        first += count
        spread.append(values)
    return spread


PPO = Algorithm(
    program=single,
    credit=credit,
    loss=loss,
    defaults=Options(),
    critic=CriticRule(estimate=estimate, loss=value_loss),
)
