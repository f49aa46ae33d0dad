"""A policy's updater that also imitates a distribution over commands, such as a search's visits.

    loss  = the algorithm's loss + weight * SFT
    SFT   = -mean_states sum_a q_a log softmax_a(s_a / temperature)

s_a is the mean or the sum of the log-probs of command a's tokens. Unlike with ``choose=whole``, the
algorithm's loss stays over the whole vocabulary. Both terms come from one pass over a trie.

Rows with a ``ReplyTarget`` take the policy gradient on whole replies too, with r = pi / pi_old:

    loss  = the algorithm's loss + weight * SFT + rft_weight * RFT
    RFT   = -mean_states min(r A, clip(r, 1 - clip, 1 + clip) A)
"""

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor
from torch.nn.utils.rnn import pad_sequence

from pz_agents.algorithms.losses import Loss, Totals, clipped_policy_loss, soft_cross_entropy
from pz_agents.algorithms.rows import TrainRow
from pz_agents.algorithms.targets import CommandTarget, ReplyTarget, Target, TaughtRow, add_targets
from pz_agents.learner.logits import pick_in_chunks
from pz_agents.learner.micro_batch import MicroBatch, at_mask
from pz_agents.learner.policy import PolicyUpdater, StepRows
from pz_agents.learner.whole_choice import tree_row
from pz_agents.models._trie_scores import score_tries
from pz_agents.training.settings import TrainSettings
from pz_agents.types import Ids

if TYPE_CHECKING:
    from pz_agents.learner.sharding import Shards

MAX_REPLY_LOG_RATIO = 1.0
"""The clip leaves a negative advantage's ratio unbounded, and a whole reply's can be huge."""


class Imitation(NamedTuple):
    """The weight of SFT, and how the log-probs of a command's tokens become its logit.

    ``rft_weight`` and ``clip`` are for rows with a ``ReplyTarget``.
    """

    weight: float
    reduction: Literal["mean", "sum"]
    temperature: float
    rft_weight: float = 0.0
    clip: float = math.inf


def add_imitation(
    row: TrainRow, start: int, commands: Sequence[Ids], shares: NDArray[np.floating] | None
) -> TrainRow:
    """Return ``row`` with the target ``shares`` [A] over ``commands`` after ``start`` tokens.

    Without ``shares``, ``commands`` holds one text, whose mean log-prob is maximised.
    """
    with np.errstate(divide="ignore"):
        target = CommandTarget(np.log([] if shares is None else shares).astype(np.float32))
    return add_commands(row, start, commands, target)


def add_commands(row: TrainRow, start: int, commands: Sequence[Ids], target: Target) -> TrainRow:
    """Return ``row`` with ``commands`` after ``start`` tokens, and their ``target``."""
    choices = tuple(tuple(ids.tolist()) for ids in commands)
    return add_targets(replace(row, choices=((start, choices),)), ((start, target),), False)


class ImitatingUpdater(PolicyUpdater):
    """Adds SFT for the rows of ``add_imitation``, which need not have a sampled token."""

    def __init__(
        self,
        module: Any,
        settings: TrainSettings,
        imitation: Imitation,
        shards: Shards | None = None,
    ) -> None:
        if imitation.weight or imitation.rft_weight:  # tries need room for their commands
            settings = settings.model_copy(update={"choose": "whole"})
        super().__init__(module, settings, shards=shards)
        self._imitation = imitation
        self._command_tokens: Tensor | None = None

    def microbatch_loss(self, step: StepRows, indices: NDArray[np.intp]) -> Loss:
        """Return a micro-batch's share of both terms, and of metrics to log."""
        loss, metrics = super().microbatch_loss(step, indices)
        tokens, self._command_tokens = self._command_tokens, None
        if tokens is None:
            return Loss(loss, metrics)
        states = len(_with_targets(step.rows, step.indices))
        rows, imitation = _with_targets(step.rows, indices), self._imitation
        if isinstance(rows[0].targets[0][1], ReplyTarget):
            terms = _improve(rows, tokens, imitation, states)
            loss = loss + imitation.rft_weight * terms["rft_loss"]
        else:
            terms = _imitate(rows, tokens, imitation, states)
        return Loss(loss + imitation.weight * terms["sft_loss"], {**metrics, **terms})

    def cut(self, step: StepRows, tokens: int) -> None:
        """Cut long rows; one without a sampled token stays if it keeps its commands."""
        before = step.minibatches
        super().cut(step, tokens)
        useful = np.array([bool(row.choices) or row.mask.any() for row in step.rows], np.bool_)
        step.minibatches = [part[useful[part]] for part in before]
        step.sums = self._totals(step.rows, step.minibatches, step.shares)

    def _totals(
        self,
        rows: Sequence[TrainRow],
        minibatches: Sequence[NDArray[np.intp]],
        shares: NDArray[np.float64] | None,
    ) -> list[Totals]:
        """Count a token where there are only targets, or the update would be skipped."""
        pairs = zip(super()._totals(rows, minibatches, shares), minibatches, strict=True)
        return [
            totals._replace(tokens=totals.tokens or float(bool(_with_targets(rows, part))))
            for totals, part in pairs
        ]

    def _log_probs(
        self, batch: MicroBatch, module: Any = None, *, is_trained: bool = False
    ) -> tuple[Tensor, Tensor, Tensor | None]:
        """Return the sampled tokens' log-probs; a trained pass also scores the commands."""
        if not any(row.choices for row in batch.rows):
            return super()._log_probs(batch, module, is_trained=is_trained)
        network, rows = module or self.module, batch.rows
        if not is_trained:  # the trie needs a command, and nobody reads its score
            rows = [
                replace(row, choices=tuple((start, listed[:1]) for start, listed in row.choices))
                for row in rows
            ]
        places = [
            (index, column)
            for index, row in enumerate(rows)
            for column in np.flatnonzero(row.mask[1:]).tolist()
        ]

        def compute() -> tuple[Tensor, Tensor, Tensor]:
            trees = [tree_row(row) for row in rows]
            tokens, states, head = score_tries(network, trees, self._arithmetic, places)
            if not places:
                return tokens, tokens[:0], tokens[:0]
            sampling = (self.settings.temperature, self._entropy_gradient, batch.allowed)
            return tokens, *pick_in_chunks(
                network, head, states, batch.sampled_ids, *sampling, arithmetic=self._arithmetic
            )

        tokens, sampled, entropies = self.run(network, compute)
        self._command_tokens = tokens if is_trained else None
        return at_mask(sampled, batch.mask), entropies, None


def _with_targets(rows: Sequence[TrainRow], indices: NDArray[np.intp]) -> list[TaughtRow]:
    chosen = (rows[index] for index in indices.tolist())
    return [row for row in chosen if isinstance(row, TaughtRow) and row.choices]


def _reduce_tokens(rows: Sequence[TaughtRow], tokens: Tensor) -> tuple[Tensor, Tensor, list[int]]:
    """Return the sum and the mean of each command's log-probs, and each row's count of commands."""
    lists = [row.choices[0][1] for row in rows]
    lengths = torch.tensor(
        [len(ids) for commands in lists for ids in commands], device=tokens.device
    )
    sums = tokens.new_zeros(len(lengths)).index_add(0, torch.repeat_interleave(lengths), tokens)
    return sums, sums / lengths, list(map(len, lists))


def _improve(
    rows: Sequence[TaughtRow], tokens: Tensor, imitation: Imitation, states: int
) -> dict[str, Tensor]:
    """Return these rows' share of SFT and RFT on whole replies, over ``states`` states."""
    sums, means, counts = _reduce_tokens(rows, tokens)
    scores = means if imitation.reduction == "mean" else sums
    columns = []
    for row, new, score in zip(
        rows, torch.split(sums, counts), torch.split(scores, counts), strict=True
    ):
        target = row.targets[0][1]
        assert isinstance(target, ReplyTarget)
        shares, advantages, old = (torch.from_numpy(part).to(tokens.device) for part in target[:3])
        if target.is_listed:
            new, old = ((logits / imitation.temperature).log_softmax(0) for logits in (score, old))
        columns.append((shares, advantages, old, new))
    shares, advantages, old, new = map(torch.cat, zip(*columns, strict=True))
    old = torch.where(old.isnan(), new.detach(), old)
    ratios = (new - old).clamp(max=MAX_REPLY_LOG_RATIO).exp()
    rft = clipped_policy_loss(ratios, advantages, advantages != 0, imitation.clip, imitation.clip)
    return {"sft_loss": -(shares * new).sum() / states, "rft_loss": rft.sum() / states}


def _imitate(
    rows: Sequence[TaughtRow], tokens: Tensor, imitation: Imitation, states: int
) -> dict[str, Tensor]:
    """Return these rows' share of SFT over ``states`` states, and of the prior's metrics.

    ``tokens`` [E] are the log-probs of all their commands' tokens, in order.
    """
    device = tokens.device
    sums, means, counts = _reduce_tokens(rows, tokens)
    logits = (means if imitation.reduction == "mean" else sums) / imitation.temperature
    text_loss, scores, targets = tokens.new_zeros(()), [], []
    for row, mean, logit in zip(
        rows, torch.split(means, counts), torch.split(logits, counts), strict=True
    ):
        target = row.targets[0][1]
        assert isinstance(target, CommandTarget)
        if len(target.log_probs):
            scores.append(logit)
            targets.append(torch.from_numpy(target.log_probs).exp())
        else:
            text_loss = text_loss - mean[0] / states
    if not scores:
        return {"sft_loss": text_loss}
    table = pad_sequence(scores, batch_first=True, padding_value=-math.inf)
    shares = pad_sequence(targets, batch_first=True).to(device)
    loss, prior = soft_cross_entropy(table, shares, states), table.detach().softmax(-1)
    agrees = shares.gather(-1, prior.argmax(-1, keepdim=True))[:, 0] == shares.amax(-1)
    return {
        "sft_loss": loss + text_loss,
        "sft_kl": loss.detach() - torch.special.entr(shares).sum() / states,
        "agreement": agrees.float().sum() / states,
        "prior_entropy": torch.special.entr(prior).sum() / states,
    }
