"""UniZero's network with a head for the end of an episode, and its loss for new tasks.

The loss differs from ``worldmodel.learner.loss`` in three ways. The policy head is a residual on
the prior's log-probs, trained by advantage-weighted regression (Peng et al. 2019, arXiv
1910.00177). Imagined states learn values too, since the search evaluates only those. And the model
predicts whether a command ends the episode, and whether the same commands are listed after it.
"""

from dataclasses import replace
from typing import Any

import torch
from torch.nn import functional

from pz_agents.baselines.lookahead.trust import Trust
from pz_agents.worldmodel.learner import (
    Learned,
    WorldModelLearner,
    cross_entropy,
    latent_distance,
    policy_loss,
    value_targets,
)
from pz_agents.worldmodel.network import WorldModel, expectation, mlp, two_hot
from pz_agents.worldmodel.replay import Batch

_BETA = 0.4
"""Temperature of the advantage weights, in standard deviations of a batch's value targets."""

_MAX_LOG_WEIGHT = 3.0

_RANDOM_WHEN_STUCK = 0.5
"""The share of random moves while the prior leads to no reward at all."""

_MIN_SPREAD = 1e-2
"""Lower bound of that standard deviation, for batches without a reward."""


class TaskWorldModel(WorldModel):
    """A world model whose imagined episodes end.

    Attributes:
        outcome_head: after an action's token, two logits: the episode ends; the list stays.
        nats_per_value: what the search multiplies advantages by; 0 until the model has earned
            trust.
        random_share: the share of training moves that are drawn uniformly. Both are no parameters,
            but they are saved with them.
    """

    nats_per_value: torch.Tensor
    random_share: torch.Tensor

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self.outcome_head = mlp(self.settings.embed, 2)
        self.register_buffer("nats_per_value", torch.zeros(()))
        self.register_buffer("random_share", torch.zeros(()))


class TaskLearner(WorldModelLearner):
    """Trains a ``TaskWorldModel``. Its target network plays, because that is less noisy."""

    model: TaskWorldModel
    target: TaskWorldModel

    @property
    def player(self) -> WorldModel:
        """The target network."""
        return self.target

    def set_trust(self, trust: Trust, value_per_nat: float) -> None:
        """Set how much the search counts, and whether the player explores beyond its prior."""
        self.target.nats_per_value.fill_(trust.nats_per_value(value_per_nat))
        self.target.random_share.fill_(_RANDOM_WHEN_STUCK if trust.is_stuck else 0.0)

    def batch_loss(self, batch: Batch) -> Learned:
        """Return the loss of a batch, a mean over its steps."""
        model, settings = self.model, self.settings
        latents, wanted = value_targets(self.target, batch, settings)
        horizon = wanted.shape[1]
        alive, at = batch.alive[:, :horizon], batch.action_at[:, :horizon]
        last = torch.arange(1, horizon + 1, device=alive.device) == batch.ends[:, None]
        ended = (last & batch.terminated[:, None]).float()

        seen = model.encode_observations(batch.observations)[batch.observation_at[:, :horizon]]
        tokens = model.encode_actions(batch.actions)
        known, acted = model(seen, tokens[at])
        predicted = model.normalise(model.latent_head(acted))
        imagined, _ = model(torch.cat([seen[:, :1], predicted[:, :-1]], dim=1), tokens[at])

        value_logits = model.value_head(known)
        reward_logits, rewards = model.reward_head(acted), batch.rewards[:, :horizon]
        # With the real reward, exp(advantage) would favour the command whose reward varies most.
        surprises = rewards - expectation(reward_logits).detach()
        advantages = wanted - surprises - expectation(value_logits).detach()
        spread = wanted[alive > 0].std(correction=0).clamp(min=_MIN_SPREAD)
        weights = (advantages / (_BETA * spread)).clamp(max=_MAX_LOG_WEIGHT).exp()
        played = batch.policy_action == at.flatten()[batch.policy_row]
        imitation, entropy, _ = policy_loss(
            model, known, tokens, replace(batch, policy_share=played.float())
        )
        outcomes = torch.stack([ended, batch.keeps_list[:, :horizon]], dim=-1)
        later = cross_entropy(model.value_head(imagined[:, 1:]), two_hot(wanted[:, 1:]))
        per_step = {
            "latent": latent_distance(
                predicted, latents[:, 1 : horizon + 1], model.settings.latent_norm
            ),
            "reward": cross_entropy(reward_logits, two_hot(rewards)),
            "outcome": functional.binary_cross_entropy_with_logits(
                model.outcome_head(acted).float(), outcomes, reduction="none"
            ).sum(-1),
            "value": cross_entropy(value_logits, two_hot(wanted)),
            "imagined_value": functional.pad(later, (0, 1)) * (1 - ended),
            "policy": weights * imitation,
            "entropy": entropy,
        }
        shares = batch.weights[:, None] * alive / alive.sum()
        parts = {name: (shares * values).sum() for name, values in per_step.items()}
        total = (
            settings.latent_weight * parts["latent"]
            + settings.reward_weight * (parts["reward"] + parts["outcome"])
            + settings.value_weight * (parts["value"] + parts["imagined_value"])
            + settings.policy_weight * parts["policy"]
            - settings.entropy_weight * parts["entropy"]
        )
        priorities = (advantages.abs() * alive).sum(1) / alive.sum(1) + 1e-6
        metrics = {name: value.item() for name, value in (parts | {"total": total}).items()}
        return Learned(total, priorities, metrics)
