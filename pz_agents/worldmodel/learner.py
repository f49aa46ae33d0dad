"""The world model's loss, and its update from a batch of windows.

    total = 10 latent + reward + 0.5 value + policy - entropy weight x entropy

These are UniZero's terms and weights (Pu et al. 2024, arXiv 2406.10667).

Each term is averaged over the steps of a window that exist, then over windows with their weights:
importance weights of prioritised replay times whatever the caller gives. Latents and bootstrap
values come from one pass of the target network over the whole window, so that every bootstrap has
the context it would have had in play.

Three optional terms train what the search reads below its root, as MuZero's unrolled loss does:
``absorbing``, ``imagined_weight`` and ``policy_over`` of ``LearnerSettings``.

The optimizer is AdamW with weight decay on matrices only; the target network follows by an
exponential mean after every update. Products run in bfloat16 where the machine is quick at it, or
else in 16-bit integers on one thread of an x86 CPU; weights and losses stay in float32. The blocks
skip steps past an episode's end. Numbers that come before a collapse are watched.
"""

import contextlib
import copy
import io
import math
import pickle
from collections.abc import Mapping
from pathlib import Path
from typing import Literal, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray
from pydantic import Field

from pz_agents.algorithms.losses import Loss, Totals
from pz_agents.config import Settings
from pz_agents.cpu.features import has_fast_integers
from pz_agents.learner.batching import Step
from pz_agents.learner.updater import Updater
from pz_agents.training._run_files import read_tensors
from pz_agents.worldmodel.kernels import IntegerProducts
from pz_agents.worldmodel.network import (
    LIMIT,
    LatentNorm,
    WorldModel,
    expectation,
    product_dtype,
    transform,
    two_hot,
)
from pz_agents.worldmodel.replay import Batch, Replay
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION
from pz_envs.errors import DataError
from pz_envs.files import write_atomic

ALARMS: Mapping[str, float] = {
    "policy_logit_max": 8.0,
    "latent_head_norm": 60.0,
    "latent_std": -1e-2,
}
"""Beyond these a run is about to collapse; a negative bound is one that must not be undercut."""


class LearnerSettings(Settings):
    """The world model's optimizer, and the weights of its loss."""

    learning_rate: float = Field(default=1e-4, gt=0, allow_inf_nan=False)
    """Learning rate of AdamW, betas .9 and .95."""

    batch_windows: int = Field(default=64, ge=1)
    """Windows of play that an update learns from."""

    precision: Literal["auto", "bf16", "fp32"] = "auto"
    """Type of matrix products while learning; ``auto`` is the quickest of bf16, int16 and fp32."""

    latent_weight: float = Field(default=10.0, ge=0)
    """Weight of the loss of predicting the target network's next latent."""

    value_weight: float = Field(default=0.5, ge=0)
    """Weight of the value's cross-entropy."""

    entropy_weight: float = Field(default=5e-3, ge=0)
    """Weight of the policy's entropy, a bonus."""

    discount: float = Field(default=0.997, gt=0, le=1)
    """Discount per step."""

    td_steps: int = Field(default=5, ge=1)
    """Rewards summed before the bootstrap."""

    reward_weight: float = Field(default=1.0, ge=0)
    """Weight of the reward's cross-entropy."""

    policy_weight: float = Field(default=1.0, ge=0)
    """Weight of the policy's cross-entropy to the search's visits."""

    weight_decay: float = Field(default=1e-4, ge=0)
    """Weight decay of AdamW, on parameters with two dimensions or more."""

    max_grad_norm: float = Field(default=10.0, gt=0)
    """Gradients are scaled down to this norm."""

    target_rate: float = Field(default=0.05, gt=0, le=1)
    """Share of the new weights that the target network takes over after every update."""

    absorbing: bool = False
    """Train on the steps after a game's end too, as MuZero does: whatever is played, the state
    stays, and reward and value are 0. Without it, the value of a final state is never trained."""

    imagined_weight: float = Field(default=0.0, ge=0)
    """Weight of the value and reward losses on predicted latents, which are what the search reads
    below its root. 0: the heads are trained on real observations only."""

    policy_over: Literal["admissible", "all"] = "admissible"
    """The commands in the policy's softmax. With ``all`` (those of the batch, as in MuZero) it
    learns which are admissible, so that the search imagines no others below its root."""


class WorldModelLearner(Updater):
    """Trains a world model, and lets a target network follow it."""

    name = "world model"
    rate_setting = "learner.learning_rate"

    def __init__(self, model: WorldModel, settings: LearnerSettings | None = None) -> None:
        self.settings = settings = settings or LearnerSettings()
        device = model.device.type
        quick = settings.precision == "auto" and product_dtype(device) is torch.bfloat16
        matrices = [parameter for parameter in model.parameters() if parameter.ndim >= 2]
        vectors = [parameter for parameter in model.parameters() if parameter.ndim < 2]
        super().__init__(
            model,
            learning_rate=settings.learning_rate,
            max_grad_norm=settings.max_grad_norm,
            autocast=torch.bfloat16 if quick or settings.precision == "bf16" else None,
            parameters=[
                {"params": matrices, "weight_decay": settings.weight_decay},
                {"params": vectors, "weight_decay": 0.0},
            ],
            betas=(0.9, 0.95),
            fused=True,
        )
        self._integers = (
            settings.precision == "auto"
            and not quick
            and device == "cpu"
            and torch.get_num_threads() == 1
            and has_fast_integers()
        )
        self.model = model
        self.target = copy.deepcopy(model).eval().requires_grad_(False)
        self._followed: tuple[list[torch.Tensor], list[torch.Tensor]]
        self._followed = list(self.target.parameters()), list(model.parameters())

    @property
    def player(self) -> WorldModel:
        """The network that plays."""
        return self.model

    def learn(self, replay: Replay, random: np.random.Generator) -> dict[str, float]:
        """Do one update on a batch from ``replay``, set its priorities, return the metrics."""
        drawn = replay.draw(self.settings.batch_windows, self.settings.td_steps, random)
        metrics, priorities = self.update(drawn.batch)
        if math.isfinite(metrics["total"]):
            replay.update(drawn, priorities)
        return metrics

    def update(self, batch: Batch) -> tuple[dict[str, float], torch.Tensor]:
        """Do one update; a loss or gradient that is not finite changes no parameter.

        Returns:
            The metrics (``skipped`` 1 where nothing was changed, ``alarms`` how many numbers are
            beyond ``ALARMS``), and the windows' priorities.
        """
        if not self.model.training:
            self.model.train()
        skipped = self.skipped
        step = Step(
            rows=[batch.to(self.device)], minibatches=[np.arange(1)], sums=[Totals(1.0, 1.0)]
        )
        [update] = self.take(step)
        if self.skipped == skipped:
            self._follow()
        metrics = {
            **self._learned.metrics,
            "grad_norm": update["grad_norm"],
            "skipped": float(self.skipped - skipped),
        }
        metrics["alarms"] = float(len(alarms(metrics)))
        return metrics, self._learned.priorities

    def microbatch_loss(self, step: Step, numbers: NDArray[np.intp]) -> Loss:
        """Return the loss of the step's only batch."""
        with (
            torch.autocast(self.device.type, self.autocast, enabled=self.autocast is not None),
            IntegerProducts() if self._integers else contextlib.nullcontext(),
        ):
            self._learned = self.batch_loss(step.rows[0])
        return Loss(self._learned.loss, {})

    def batch_loss(self, batch: Batch) -> Learned:
        """Return UniZero's loss of a batch."""
        return loss(self.model, self.target, batch, self.settings)

    def too_large(self, step: Step) -> str:
        """Return the advice for a batch that does not fit into memory."""
        return f"{self.settings.batch_windows} windows; lower `learner.batch_windows`"

    def save(self, path: Path) -> None:
        """Write model, target, optimizer and counters to one file, at once or not at all."""
        buffer = io.BytesIO()
        state = {
            "model": self.model.state_dict(),
            "target": self.target.state_dict(),
            "optimizer": self.optimizer.state_dict(),
            **self.state(),
            FORMAT_KEY: FORMAT_VERSION,
        }
        torch.save(state, buffer)
        write_atomic(path, buffer.getvalue())

    def load(self, path: Path) -> None:
        """Read the model, its target and its optimizer from the file that ``save`` wrote.

        Raises:
            DataError: the file is broken, or of a model of another size.
        """
        try:
            state = read_tensors(path)
            self.model.load_state_dict(state["model"])
            self.target.load_state_dict(state["target"])
            self.load_state(state, state["optimizer"])
        except (OSError, RuntimeError, KeyError, ValueError, pickle.UnpicklingError) as error:
            raise DataError(f"{path} is no state of this world model: {error}") from None

    @torch.no_grad()
    def _follow(self) -> None:
        torch._foreach_lerp_(*self._followed, self.settings.target_rate)


def alarms(metrics: Mapping[str, float]) -> list[str]:
    """Return the names of watched numbers that are beyond their bounds."""
    watched = [(name, metrics[name], bound) for name, bound in ALARMS.items() if name in metrics]
    return [name for name, value, bound in watched if value * np.sign(bound) > bound]


class Learned(NamedTuple):
    """The loss of a batch, each window's new priority [B], and the loss's parts as numbers."""

    loss: torch.Tensor
    priorities: torch.Tensor
    metrics: Mapping[str, float]


def loss(model: WorldModel, target: WorldModel, batch: Batch, settings: LearnerSettings) -> Learned:
    """Return the loss of ``batch``; ``target`` is only read."""
    latents, wanted = value_targets(target, batch, settings)
    horizon = wanted.shape[1]
    alive, rewards = batch.alive[:, :horizon], batch.rewards[:, :horizon]
    action_at = batch.action_at[:, :horizon]
    if settings.absorbing:
        absorbed = batch.terminated[:, None] & (alive == 0)
        # Any command will do after the end: each window takes the first one of its neighbour.
        action_at = torch.where(absorbed, action_at[:, :1].roll(1, 0), action_at)
        alive = alive + absorbed
    seen = model.encode_observations_at(batch.observations, batch.observation_at[:, :horizon])
    tokens = model.encode_actions(batch.actions)
    played, needed = tokens[action_at], alive.bool()[..., None].expand(-1, -1, 2)
    known, imagined = model(seen, played, needed)
    next_latents = model.normalise(model.latent_head(imagined))
    value_logits = model.value_head(known)
    reward_target, value_target = two_hot(rewards), two_hot(wanted)
    per_step = {
        "latent": latent_distance(
            next_latents, latents[:, 1 : horizon + 1], model.settings.latent_norm
        ),
        "reward": cross_entropy(model.reward_head(imagined), reward_target),
        "value": cross_entropy(value_logits, value_target),
    }
    policy, entropy, logits = policy_loss(
        model, known, tokens, batch, over_all=settings.policy_over == "all"
    )
    per_step |= {"policy": policy, "entropy": entropy}
    if settings.imagined_weight:
        predicted = torch.cat([seen[:, :1], next_latents[:, :-1]], dim=1)
        after_latent, after_action = model(predicted, played, needed)
        per_step["imagined_value"] = cross_entropy(model.value_head(after_latent), value_target)
        per_step["imagined_reward"] = cross_entropy(model.reward_head(after_action), reward_target)
    steps = alive.sum(1).clamp(min=1)
    parts = {
        name: (batch.weights * (value * alive).sum(1) / steps).mean()
        for name, value in per_step.items()
    }
    total = (
        settings.latent_weight * parts["latent"]
        + settings.reward_weight * parts["reward"]
        + settings.value_weight * parts["value"]
        + settings.policy_weight * parts["policy"]
        - settings.entropy_weight * parts["entropy"]
    )
    if settings.imagined_weight:
        total = total + settings.imagined_weight * (
            settings.value_weight * parts["imagined_value"]
            + settings.reward_weight * parts["imagined_reward"]
        )
    with torch.no_grad():
        errors = (expectation(value_logits) - wanted).abs()
        priorities = (errors * alive).sum(1) / steps + 1e-6
        clipped = transform(torch.maximum(wanted.abs(), rewards.abs())) > LIMIT
        metrics = {name: float(value) for name, value in parts.items()} | {
            "total": float(total),
            "policy_logit_max": float(logits.abs().max()) if len(logits) else 0.0,
            "latent_head_norm": float(imagined.norm(dim=-1).sum() / steps.sum()),
            "latent_std": float(seen.std(0).mean()),
            "value_error": float((errors * alive).sum() / alive.sum().clamp(min=1)),
            "clipped_targets": float((clipped * alive).sum() / alive.sum().clamp(min=1)),
        }
    return Learned(total, priorities, metrics)


@torch.no_grad()
def value_targets(
    target: WorldModel, batch: Batch, settings: LearnerSettings
) -> tuple[torch.Tensor, torch.Tensor]:
    """Return the target network's latents [B, T, E] and the value targets [B, H]."""
    latents = target.encode_observations(batch.observations)[batch.observation_at]
    if len(batch.values):
        return latents, batch.values
    turns, ends = torch.arange(latents.shape[1], device=latents.device), batch.ends[:, None]
    bootstraps = (turns >= ends.clamp(max=settings.td_steps)) & (turns <= ends)
    needed = torch.stack([bootstraps, torch.zeros_like(bootstraps)], dim=-1)
    known, _ = target(latents, target.encode_actions(batch.actions)[batch.action_at], needed)
    return latents, n_step_values(
        batch.rewards,
        expectation(target.value_head(known)),
        batch.ends,
        batch.terminated,
        settings.td_steps,
        settings.discount,
    )


def latent_distance(
    predicted: torch.Tensor, wanted: torch.Tensor, norm: LatentNorm
) -> torch.Tensor:
    """Return UniZero's latent loss of predicted latents [..., E] against wanted ones: [...].

    ``layernorm``: the mean of squared differences. ``simnorm``: KL(wanted || predicted) summed over
    the eight of a group, averaged over groups.
    """
    if norm == "layernorm":
        return (predicted.float() - wanted.float()).square().mean(-1)
    wanted, predicted = (
        latents.float().view(*latents.shape[:-1], -1, 8) + 1e-6 for latents in (wanted, predicted)
    )
    return (wanted * (wanted.log() - predicted.log())).sum(-1).mean(-1)


def policy_loss(
    model: WorldModel,
    known: torch.Tensor,
    tokens: torch.Tensor,
    batch: Batch,
    *,
    over_all: bool = False,
) -> tuple[torch.Tensor, torch.Tensor, torch.Tensor]:
    """Return cross-entropy to the visits [B, H], entropy [B, H] and all logits [P].

    Steps have as many commands as they have: a softmax over ragged rows. With ``over_all``
    the cross-entropy's softmax is over all commands of the batch, and the entropy's is not.
    """
    rows = known.shape[0] * known.shape[1]
    at, shares = batch.policy_row, batch.policy_share
    query = model.policy_head(known).flatten(0, 1)
    keys = model.policy_keys(tokens)
    every = (query @ keys.T).float() / known.shape[-1] ** 0.5
    logits = every[at, batch.policy_action]
    if len(batch.policy_prior):
        logits = logits + batch.policy_prior
    most = logits.new_full((rows,), -torch.inf).scatter_reduce(0, at, logits.detach(), "amax")
    shifted = logits - most[at]
    sums = logits.new_zeros(rows).index_add(0, at, shifted.exp())
    log_probs = shifted - sums.log()[at]
    learned = logits - every.logsumexp(1)[at] if over_all else log_probs
    cross = logits.new_zeros(rows).index_add(0, at, -shares * learned)
    entropy = logits.new_zeros(rows).index_add(0, at, -log_probs.exp() * log_probs)
    shape = known.shape[:2]
    return cross.view(shape), entropy.view(shape), logits.detach()


def cross_entropy(logits: torch.Tensor, target: torch.Tensor) -> torch.Tensor:
    """Return -sum target log softmax(logits) over the last dimension."""
    return -(target * logits.float().log_softmax(-1)).sum(-1)


def n_step_values(
    rewards: torch.Tensor,
    values: torch.Tensor,
    ends: torch.Tensor,
    terminated: torch.Tensor,
    steps: int,
    discount: float,
) -> torch.Tensor:
    """Return z_t = sum_{i<m} g^i r_{t+i} + g^m v(o_{t+m}), m = min(n, steps left), for t < T - n.

    This is MuZero's n-step value target (arXiv 1911.08265).

    An episode that was only cut off is bootstrapped from its last observation; one that ended of
    itself is worth nothing after it.

    Args:
        rewards: [B, T] of the action taken after observation t; 0 past the end.
        values: [B, T] the target network's value of observation t.
        ends: [B] the place of the episode's last observation, which may lie beyond the window.
        terminated: [B] whether the episode ended there of itself.
        steps: n.
        discount: g.

    Returns:
        [B, T - n].
    """
    length = rewards.shape[1] - steps
    total = torch.zeros_like(rewards[:, :length])
    for ahead in range(steps):
        total = total + discount**ahead * rewards[:, ahead : ahead + length]
    start = torch.arange(length, device=rewards.device).expand(len(rewards), length)
    reached = torch.minimum(start + steps, ends[:, None].clamp(min=0))
    later = values.gather(1, reached) * discount ** (reached - start).clamp(min=0)
    over = (reached == ends[:, None]) & terminated[:, None]
    return total + later.masked_fill(over | (start > ends[:, None]), 0.0)
