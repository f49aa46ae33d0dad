"""A teacher's distribution at a turn, which a row carries so that the learner can take an exact KL.

It is over the turn's commands, over a few tokens at each position, or over the vocabulary. The last
is kept as the teacher's hidden states, since its log-probs would take V numbers a token.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from pz_agents.algorithms.rows import TrainRow
from pz_agents.models._scoring import LOGITS

IMPOSSIBLE = -1e9
"""The log-prob of what has no probability; -inf would make gradients NaN."""

LIKELIEST_TOKENS = 64
"""Tokens a position that stand for the vocabulary where the teacher's head is not at hand."""


class CommandTarget(NamedTuple):
    """log q [K] of a turn's commands, in the order of ``TrainRow.choices``."""

    log_probs: NDArray[np.float32]


class ReplyTarget(NamedTuple):
    """What to learn of a turn's K whole replies, in the order of ``TrainRow.choices``.

    shares: [K] the distribution to imitate.
    advantages: [K] 0 for a reply that was not played.
    old_scores: [K] the replies' scores when the turn was played; NaN where they are unknown.
    is_listed: [] the policy is a softmax over these replies. Otherwise they were sampled freely.
    """

    shares: NDArray[np.float32]
    advantages: NDArray[np.float32]
    old_scores: NDArray[np.float32]
    is_listed: NDArray[np.bool_]


class TokenTarget(NamedTuple):
    """log q of some tokens at each of a reply's N positions.

    ids: [N, W], padded with -1.
    log_probs: [N, W]; ``IMPOSSIBLE`` for padding.
    rest: [N] log q of all other tokens together; ``IMPOSSIBLE`` where only ``ids`` could be
        sampled.
    """

    ids: NDArray[np.int64]
    log_probs: NDArray[np.float32]
    rest: NDArray[np.float32]


class VocabularyTarget(NamedTuple):
    """The teacher's states [N, H] before each token of a reply, on the host.

    head: turns states into log q [N, V] at temperature 1, on the teacher's device.
    vocabulary: V.
    """

    states: Tensor
    head: Callable[[Tensor], Tensor]
    vocabulary: int

    def chunks(self) -> Iterator[Tensor]:
        """Yield log q [M, V] of successive positions, few at a time."""
        return map(self.head, torch.split(self.states, max(LOGITS // self.vocabulary, 1)))

    def shorten(self) -> TokenTarget:
        """Return the likeliest tokens of each position, and the others as one."""
        parts = []
        for log_probs in self.chunks():
            values, ids = log_probs.topk(min(LIKELIEST_TOKENS, self.vocabulary))
            parts.append((ids, values, log_probs.scatter(1, ids, IMPOSSIBLE).logsumexp(1)))
        return TokenTarget(*(torch.cat(part).cpu().numpy() for part in zip(*parts, strict=True)))


Target = CommandTarget | ReplyTarget | TokenTarget | VocabularyTarget


@dataclass(frozen=True, slots=True, eq=False)
class TaughtRow(TrainRow):
    """A row with the teacher's distributions.

    targets: for some of the row's replies, its position and the teacher's distribution there.
    is_reverse: the divergence is KL(pi || q), not KL(q || pi).
    """

    targets: tuple[tuple[int, Target], ...] = ()
    is_reverse: bool = False


def add_targets(
    row: TrainRow, targets: tuple[tuple[int, Target], ...], is_reverse: bool
) -> TrainRow:
    """Return ``row`` as a ``TaughtRow``; without ``targets``, as it is."""
    values = {name: getattr(row, name) for name in TrainRow.__dataclass_fields__}
    return TaughtRow(**values, targets=targets, is_reverse=is_reverse) if targets else row
