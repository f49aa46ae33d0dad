"""Losses as pure functions on per-token tensors, and corrections for rows of another policy.

Every per-token tensor is ``[B, T]`` and indexed by the token it describes: ``log_probs[b, t]`` is
the log-prob of token ``t`` given everything before it. ``mask`` is True where a token was sampled
by the policy; whatever stands elsewhere, NaN and infinities included, changes neither a loss nor a
gradient by one bit. Every sum is divided by totals of the whole optimizer batch, so a loss is the
sum of the losses of its micro-batches, however the rows are split.

The sampler may be another engine than the learner, whose log-probs of the same tokens differ, or it
may have held older weights. Then ``rollout_log_probs`` are the sampler's own and ``old_log_probs``
the learner's, taken before its first update on the batch. Weights (``rollout_weights``) multiply a
token's loss after clipping and get no gradient; what they mask still counts in every denominator,
so that masking lowers the step instead of raising the rest.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Literal, NamedTuple

import pydantic
import torch
from torch import Tensor

from pz_agents.config import Settings

Aggregation = Literal["token_mean", "seq_mean_token_mean", "seq_mean_token_sum", "const"]
KlEstimator = Literal["k1", "k2", "k3"]

MAX_LOG_RATIO = 20.0
"""Log-ratios are clamped to plus and minus this before ``exp``."""

MAX_K3 = 10.0
"""The k3 estimate of one token is clamped to plus and minus this."""


class LossOptions(Settings):
    """Options of every loss over sampled tokens."""

    aggregation: Aggregation = "token_mean"
    """How token losses are averaged."""

    beta: float = pydantic.Field(default=0.0, ge=0)
    """Weight of the KL to the initial model in the loss (GRPO's paper used 0.04); see also the
    setting `kl_reward`."""


class Totals(NamedTuple):
    """What the whole optimizer batch holds, over all its micro-batches.

    tokens: trained tokens. sequences: rows with at least one of them (a
    rollout whose prompts do not continue one another is several). length: the constant row
    length that aggregation ``const`` divides by.
    """

    tokens: float
    sequences: float
    length: float = 1.0


class EpisodeTotals(Totals):
    """Totals that count episodes as ``sequences``, however many rows each has.

    shares: [B] each row's share of the trained tokens of its episode, for one micro-batch.
    """

    shares: Tensor


@dataclass(frozen=True, slots=True, eq=False)
class Tokens:
    """What a loss function sees of one micro-batch.

    log_probs: [B, T] under the weights being trained, with gradient.
    old_log_probs: [B, T] under the weights that sampled; with a correction, the learner's own
        before the first update.
    advantages: [B, T]. mask: [B, T] bool.
    reference_log_probs: [B, T] under the frozen reference, where the algorithm asked for one.
    totals: of the whole optimizer batch.
    groups: [B] the number of each row's group, for losses that compare rollouts of one task.
    entropies: [B, T] of what each token was sampled from, with gradient; where asked for.
    rollout_log_probs: [B, T] as the sampler reported them; None: they are ``old_log_probs``.
    divergences: [B, T] the exact KL to a teacher, with gradient; None where no row has a teacher.
    extra: [B, T] the values of ``rows_of(extra=...)`` by name; 0 in a row that has none.
    imitated: [B, T] True on the tokens of ``rows_of(imitate=...)``. They are off ``mask``, and have
        ``log_probs`` but no advantage and no ratio.
    imitated_totals: those tokens of the whole optimizer batch; ``totals`` leaves them out.
    """

    log_probs: Tensor
    old_log_probs: Tensor
    advantages: Tensor
    mask: Tensor
    totals: Totals
    reference_log_probs: Tensor | None = None
    groups: Tensor | None = None
    entropies: Tensor | None = None
    rollout_log_probs: Tensor | None = None
    divergences: Tensor | None = None
    extra: Mapping[str, Tensor] = field(default_factory=dict)
    imitated: Tensor | None = None
    imitated_totals: Totals = Totals(0.0, 0.0)  # noqa: RUF009  (a tuple)


class Loss(NamedTuple):
    """A loss and what is worth knowing about it.

    stats: 0-dim tensors, each this micro-batch's share of a mean over all trained tokens; the
    shares of all micro-batches add up to that mean.
    """

    value: Tensor
    stats: Mapping[str, Tensor]


def token_log_probs(
    logits: Tensor,
    ids: Tensor,
    temperature: float,
    *,
    entropy_gradient: bool = False,
    allowed: Tensor | None = None,
) -> tuple[Tensor, Tensor]:
    """Return log-probs [...] of ``ids`` and the entropies [...] in nats, detached by default.

    Both are of softmax(logits / temperature), taken in float32 whatever the logits are.

    Args:
        logits: [..., V], each the prediction of the id at the same place.
        ids: [...].
        temperature: of sampling, above 0.
        entropy_gradient: the entropies keep their graph.
        allowed: [..., W] the ids that each softmax is over, padded with -1. Where there is none,
            it is over the whole vocabulary.
    """
    if allowed is not None:
        logits = _restrict(logits.float(), allowed)
    scaled = logits.float() if temperature == 1 else logits.float() / temperature
    log_softmax = torch.log_softmax(scaled, dim=-1)
    del scaled  # as large as the logits
    chosen = log_softmax.gather(-1, ids.long().unsqueeze(-1)).squeeze(-1)
    if entropy_gradient:
        # The gradient of ``entr`` is infinite where a probability is 0.
        return chosen, -(log_softmax.exp() * log_softmax).sum(-1)
    return chosen, _entropy(log_softmax.detach())


def _entropy(log_probs: Tensor) -> Tensor:
    """Return the entropies [...] of log-probs [..., V]; on a CPU, in blocks that fit its cache."""
    rows = log_probs.reshape(-1, log_probs.shape[-1])
    blocks = torch.split(rows, max(2**18 // rows.shape[1], 1)) if rows.is_cpu else (rows,)
    entropies = [torch.special.entr(block.exp()).sum(-1) for block in blocks]
    return torch.cat(entropies).view(log_probs.shape[:-1])


def _restrict(logits: Tensor, allowed: Tensor) -> Tensor:
    """Return ``logits`` [..., V] with no probability left for ids outside ``allowed`` [..., W]."""
    first = allowed[..., :1]
    listed = torch.where(allowed < 0, first, allowed).clamp(min=0)
    kept = (first < 0).expand(logits.shape).scatter(-1, listed, True)
    return torch.where(kept, logits, -1e9)  # -inf would make the entropy's gradient NaN


def keep(values: Tensor, mask: Tensor) -> Tensor:
    """Return ``values`` with zeros where ``mask`` is False; junk there gets no gradient either."""
    return torch.where(mask, values, torch.zeros((), dtype=values.dtype, device=values.device))


def ratio(log_probs: Tensor, old_log_probs: Tensor, mask: Tensor) -> Tensor:
    """Return exp(log_probs - old_log_probs) [B, T], 1 where ``mask`` is False."""
    difference = keep(log_probs, mask) - keep(old_log_probs, mask)
    return difference.clamp(-MAX_LOG_RATIO, MAX_LOG_RATIO).exp()


def sequence_ratio(log_probs: Tensor, old_log_probs: Tensor, mask: Tensor) -> Tensor:
    """Return each row's exp(mean_t(log_probs - old_log_probs)) on all its tokens [B, T].

    GSPO's ratio: of the whole rows' likelihoods, per token (Zheng et al., 2025).
    """
    difference = keep(log_probs, mask) - keep(old_log_probs, mask)
    mean = difference.sum(-1, keepdim=True) / mask.sum(-1, keepdim=True).clamp(min=1)
    return mean.clamp(-MAX_LOG_RATIO, MAX_LOG_RATIO).exp().expand_as(log_probs)


def clipped_policy_loss(
    ratios: Tensor,
    advantages: Tensor,
    mask: Tensor,
    clip_low: float,
    clip_high: float,
    dual_clip: float | None = None,
) -> Tensor:
    """Return -min(r A, clip(r, 1 - clip_low, 1 + clip_high) A) per token [B, T].

    With ``dual_clip`` c, a token with A < 0 costs at most -c A (Ye et al., "Mastering complex
    control in MOBA games", 2020; c = 3).
    """
    advantages = keep(advantages, mask)
    clipped = ratios.clamp(1.0 - clip_low, 1.0 + clip_high)
    losses = -torch.minimum(ratios * advantages, clipped * advantages)
    if dual_clip is not None:
        worst = -dual_clip * advantages
        losses = torch.where(advantages < 0, torch.minimum(losses, worst), losses)
    return keep(losses, mask)


def policy_gradient_loss(
    log_probs: Tensor, advantages: Tensor, mask: Tensor, weights: Tensor | None = None
) -> Tensor:
    """Return -w A log_prob per token [B, T], REINFORCE's; ``weights`` [B, T] get no gradient."""
    kept = keep(log_probs, mask)
    if weights is not None:
        kept = kept * keep(weights, mask).detach()
    return keep(-keep(advantages, mask) * kept, mask)


def kl_estimate(
    log_probs: Tensor, reference_log_probs: Tensor, mask: Tensor, kind: KlEstimator = "k3"
) -> Tensor:
    """Return an estimate of KL(policy || reference) per token [B, T].

    With d = log_probs - reference_log_probs: k1 = d, k2 = d^2 / 2, k3 = exp(-d) - 1 + d
    (Schulman, "Approximating KL divergence", 2020).
    """
    difference = keep(log_probs, mask) - keep(reference_log_probs, mask)
    if kind == "k1":
        return difference
    if kind == "k2":
        return difference.square() / 2
    inverse_ratio = (-difference).clamp(-MAX_LOG_RATIO, MAX_LOG_RATIO).exp()
    return (inverse_ratio - 1.0 + difference).clamp(-MAX_K3, MAX_K3)


def soft_cross_entropy(scores: Tensor, targets: Tensor, states: float) -> Tensor:
    """Return -sum_a q_a log softmax(scores)_a, a share of the mean over ``states`` states.

    Its gradient is softmax(scores) - q. What was never visited stays in the denominator; what may
    not be played, or pads a row, has the score -inf and takes no part.

    Args:
        scores: [S, A] already divided by the prior's temperature; -inf off the list.
        targets: [S, A] shares q of each state's visits; 0 off the list.
        states: S over all micro-batches of the optimizer batch.
    """
    log_probs = keep(torch.log_softmax(scores.float(), -1), scores > -math.inf)
    return -(targets * log_probs).sum() / max(states, 1.0)


def aggregate(values: Tensor, mask: Tensor, how: Aggregation, totals: Totals) -> Tensor:
    """Reduce per-token values [B, T] to this micro-batch's share of the batch's loss.

    ``token_mean``: sum / tokens. ``seq_mean_token_mean``: mean over rows of each row's mean.
    ``seq_mean_token_sum``: mean over rows of each row's sum. ``const``: sum / (rows * length).
    With ``EpisodeTotals``, read episodes for rows. With nothing to train the result is 0 and
    still has a graph.
    """
    kept = keep(values, mask)
    sequences = max(totals.sequences, 1.0)
    if how == "token_mean":
        return kept.sum() / max(totals.tokens, 1.0)
    if how == "seq_mean_token_mean":
        means = kept.sum(-1) / mask.sum(-1).clamp(min=1)
        shares = totals.shares if isinstance(totals, EpisodeTotals) else 1.0
        return (shares * means).sum() / sequences
    if how == "seq_mean_token_sum":
        return kept.sum() / sequences
    return kept.sum() / (sequences * totals.length)


def imitation_loss(tokens: Tokens) -> Tensor:
    """Return this micro-batch's share of the mean of -log_prob over all imitated tokens."""
    imitated = torch.zeros_like(tokens.mask) if tokens.imitated is None else tokens.imitated
    return aggregate(-tokens.log_probs, imitated, "token_mean", tokens.imitated_totals)


def ratio_stats(
    tokens: Tokens, ratios: Tensor, clip_low: float = math.inf, clip_high: float = math.inf
) -> dict[str, Tensor]:
    """Return how far the policy has moved since it sampled, as shares of token means.

    ``clip_low`` and ``clip_high`` are the fractions of tokens whose gradient the clip stopped (0
    for losses that do not clip); ``approx_kl`` is the mean of log_probs_old - log_probs.
    """
    with torch.no_grad():
        advantages = keep(tokens.advantages, tokens.mask)
        moved = keep(tokens.old_log_probs, tokens.mask) - keep(tokens.log_probs, tokens.mask)
        values = {
            "ratio": ratios,
            "approx_kl": moved,
            "clip_low": ((ratios < 1.0 - clip_low) & (advantages < 0)).float(),
            "clip_high": ((ratios > 1.0 + clip_high) & (advantages > 0)).float(),
        }
        return {
            name: aggregate(value, tokens.mask, "token_mean", tokens.totals)
            for name, value in values.items()
        }


Correction = Literal["none", "token_truncate", "token_mask", "seq_truncate", "seq_mask", "geo"]


BOUNDS: Mapping[Correction, tuple[float, float]] = {
    "none": (0.0, 0.0),
    "token_truncate": (0.0, 2.0),
    "token_mask": (0.5, 5.0),
    "seq_truncate": (0.0, 3.0),
    "seq_mask": (0.0, 3.0),
    "geo": (0.5, 1.5),
}
"""The bounds (low, high) that each rule was published with."""


class Mismatch(NamedTuple):
    """How far the sampler was from the learner, before anything is cut off; 0-dim tensors.

    kl: the k3 estimate of KL(sampler || learner). ratio, square: the means of rho and of its
    square. These are shares of means over all trained tokens, to be added up over micro-batches.
    largest: the largest |old - rollout| of a token of this batch, in nats.
    """

    kl: Tensor
    ratio: Tensor
    square: Tensor
    largest: Tensor


def effective_share(ratio: float, square: float) -> float:
    """Return the effective sample size over tokens as a fraction of them (Kish, 1965).

    It is (sum rho)^2 / (n sum rho^2), here from the two means; 1 where all rho are equal, and 0
    where there are none.
    """
    return min(ratio**2 / square, 1.0) if square else 0.0


def rollout_weights(
    old_log_probs: Tensor,
    rollout_log_probs: Tensor,
    mask: Tensor,
    how: Correction,
    *,
    low: float | None = None,
    high: float | None = None,
) -> Tensor:
    """Return the weight w of each token, from rho = exp(old - rollout); 1 off the mask.

    ``token_truncate``: min(rho, high) (TIS). ``token_mask``: rho where it is in [low, high], else
    0 (IcePop). ``seq_truncate`` and ``seq_mask``: the product of a row's rho, cut at ``high`` or 0
    above it. ``geo``: min(rho, 2) in rows whose geometric mean of rho is in [low, high], else 0.

    Args:
        old_log_probs: under the learner before its first update on the batch.
        rollout_log_probs: as the engine that sampled reported them.
        mask: True on sampled tokens.
        how: the rule.
        low: lower bound of the rules that have one; None: the one in BOUNDS.
        high: upper bound; None: the one in BOUNDS.
    """
    low = BOUNDS[how][0] if low is None else low
    high = BOUNDS[how][1] if high is None else high
    with torch.no_grad():
        token = ratio(old_log_probs, rollout_log_probs, mask)
        logs = token.log().sum(-1, keepdim=True)
        row = logs.clamp(-MAX_LOG_RATIO, MAX_LOG_RATIO).exp()
        if how == "token_truncate":
            weights = token.clamp(max=high)
        elif how == "token_mask":
            weights = torch.where((token >= low) & (token <= high), token, 0.0)
        elif how == "seq_truncate":
            weights = row.clamp(max=high).expand_as(token)
        elif how == "seq_mask":
            weights = torch.where(row <= high, row, 0.0).expand_as(token)
        elif how == "geo":
            mean = (logs / mask.sum(-1, keepdim=True).clamp(min=1)).exp()
            inside = (mean >= low) & (mean <= high)
            weights = torch.where(inside, token.clamp(max=2.0), 0.0)
        else:
            weights = torch.ones_like(token)
        return torch.where(mask, weights, 1.0)


def mismatch(
    old_log_probs: Tensor, rollout_log_probs: Tensor, mask: Tensor, totals: Totals
) -> Mismatch:
    """Return how far the sampler was from the learner."""
    with torch.no_grad():
        kl = kl_estimate(rollout_log_probs, old_log_probs, mask)
        rho = ratio(old_log_probs, rollout_log_probs, mask)
        moved = keep(old_log_probs, mask) - keep(rollout_log_probs, mask)
        largest = moved.abs().max() if moved.numel() else moved.sum()
        mean = partial(aggregate, mask=mask, how="token_mean", totals=totals)
        return Mismatch(mean(kl), mean(rho), mean(rho.square()), largest)


def keeps_row(
    log_probs: Tensor, rollout_log_probs: Tensor, advantages: Tensor, mask: Tensor, delta: float
) -> Tensor:
    """Return [B] bool: False where A < 0 and mean_t(rollout - log_probs) > delta.

    Pushing down what the policy no longer says is where off-policy learning breaks first
    (DeepSeek-V3.2, 2025).

    Args:
        log_probs: under the weights being trained.
        rollout_log_probs: as sampled.
        advantages: the same on all trained tokens of a row.
        mask: True on sampled tokens.
        delta: in nats a token.
    """
    with torch.no_grad():
        moved = keep(rollout_log_probs, mask) - keep(log_probs, mask)
        count = mask.sum(-1).clamp(min=1)
        negative = keep(advantages, mask).sum(-1) < 0
        return ~(negative & (moved.sum(-1) / count > delta))
