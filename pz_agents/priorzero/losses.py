"""The losses of PriorZero's language model: imitation of the visits, and the policy gradient."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor
from torch.nn.utils.rnn import pad_sequence

from pz_agents.algorithms.losses import (
    clipped_policy_loss,
    policy_gradient_loss,
    ratio,
    soft_cross_entropy,
)
from pz_agents.priorzero.prior import Decision
from pz_agents.priorzero.settings import (
    LanguageLearnerSettings,
)
from pz_agents.types import Ids


@dataclass(frozen=True, slots=True, eq=False)
class TrainingExample:
    """A decision with its training targets.

    shares: [A] what to imitate; None: nothing. advantage: None: no policy gradient.
    old: [N] the played tokens' log-probs before the call's first update; None: those of now.
    """

    decision: Decision
    shares: NDArray[np.float64] | None
    advantage: float | None
    old: Tensor | None = None

    @property
    def played(self) -> Ids:
        """The tokens of the played command."""
        return self.decision.candidates[self.decision.played]


class Totals(NamedTuple):
    """What an optimizer batch holds: states to imitate, and played tokens with an advantage."""

    states: float
    rewarded: float
    played: float

    @property
    def tokens(self) -> float:
        """How much there is to learn."""
        return self.states + self.rewarded

    @classmethod
    def of(cls, examples: Sequence[TrainingExample]) -> Totals:
        """Return what ``examples`` hold."""
        return cls(
            states=float(sum(example.shares is not None for example in examples)),
            rewarded=float(
                sum(len(example.played) for example in examples if example.advantage is not None)
            ),
            played=float(sum(len(example.played) for example in examples)),
        )


def sequences(examples: Sequence[TrainingExample]) -> tuple[list[list[Ids]], Tensor]:
    """Return what to score behind each prefix, and the indices of the played commands.

    It is all commands where the visits are imitated; otherwise the played one, with the ranked
    list behind it where that is imitated.
    """
    groups: list[list[Ids]] = []
    places = []
    count = 0
    for example in examples:
        decision = example.decision
        group, place = [example.played], 0
        if example.shares is not None and decision.ranking is not None:
            group.append(decision.ranking)
        elif example.shares is not None:
            group, place = list(decision.candidates), decision.played
        places.append(count + place)
        groups.append(group)
        count += len(group)
    return groups, torch.tensor(places)


def imitation(
    examples: Sequence[TrainingExample],
    groups: Sequence[Sequence[Ids]],
    scores: Tensor,
    means: Tensor,
    states: float,
) -> dict[str, Tensor]:
    """Return a micro-batch's share of the cross-entropy to visits, and of metrics of the prior.

    Args:
        examples: L of the micro-batch.
        groups: [L] the sequences of each.
        scores: [M] of the sequences, whose softmax is the prior.
        means: [M] of the sequences' log-probs a token.
        states: of the optimizer batch.
    """
    starts = np.cumsum([0, *(len(group) for group in groups)])
    ranked = means.new_zeros(())
    rows: list[int] = []
    for number, example in enumerate(examples):
        if example.shares is not None and example.decision.ranking is not None:
            ranked = ranked - means[starts[number] + 1] / states
        elif example.shares is not None:
            rows.append(number)
    if not rows:
        return {"sft_loss": ranked}
    states_scores = [scores[starts[number] : starts[number + 1]] for number in rows]
    table = pad_sequence(states_scores, batch_first=True, padding_value=-math.inf)
    targets = [torch.tensor(examples[number].shares, dtype=torch.float32) for number in rows]
    shares = pad_sequence(targets, batch_first=True).to(scores.device)
    loss = soft_cross_entropy(table, shares, states)
    prior = torch.softmax(table.detach(), -1)
    best = shares.gather(-1, prior.argmax(-1, keepdim=True))[:, 0] == shares.amax(-1)
    return {
        "sft_loss": loss + ranked,
        "sft_kl": loss.detach() - torch.special.entr(shares).sum() / states,
        "agreement": best.float().sum() / states,
        "entropy": torch.special.entr(prior).sum() / states,
    }


def reinforcement(
    examples: Sequence[TrainingExample],
    played: Tensor,
    totals: Totals,
    settings: LanguageLearnerSettings,
) -> dict[str, Tensor]:
    """Return a micro-batch's share of the policy gradient's loss, and of the mean policy ratio.

    ``played`` [N] are the log-probs of the played commands' tokens, one command after the other.
    """
    counts = torch.tensor([len(example.played) for example in examples])

    def repeat(values: Sequence[float | bool], kind: torch.dtype) -> Tensor:
        """Return [N]: each example's value for all tokens of its command."""
        return torch.tensor(values, dtype=kind).repeat_interleave(counts).to(played.device)

    advantages = repeat([example.advantage or 0.0 for example in examples], torch.float32)
    mask = repeat([example.advantage is not None for example in examples], torch.bool)
    old = [example.old for example in examples if example.old is not None]
    ratios = ratio(played, torch.cat(old) if old else played.detach(), mask)
    if settings.rft == "clipped":
        losses = clipped_policy_loss(ratios, advantages, mask, settings.clip, settings.clip)
    else:
        losses = policy_gradient_loss(played, advantages, mask)
    return {
        "rft_loss": losses.sum() / totals.rewarded,
        "ratio": ratios.detach()[mask].sum() / totals.rewarded,
    }
