"""The critic: what each command is worth in a state, and whether it is listed there."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor, nn

from pz_agents.reader.encoding import Batch
from pz_agents.reader.network import Reader
from pz_agents.reader.sparse import Sparse


class Judgement(NamedTuple):
    """Logits [C] for each command.

    value: of its discounted return, within the range of the game's returns.
    novelty: of how rare the sentences are that it leads to.
    listed: of whether the state lists it.
    read: [C, D] the reader's features, for ``RewardHead``.
    """

    value: Tensor
    novelty: Tensor
    listed: Tensor
    read: Tensor


class RewardHead(nn.Module):
    """Predicts immediate rewards, as an auxiliary loss. It centres on the batch, so it cannot play.

    It multiplies what sets a command apart in its state by what sets the state apart in the batch.
    Where the right command depends on the state, a sum of the two has almost no gradient at first.
    """

    def __init__(self, width: int) -> None:
        super().__init__()
        self.linear = nn.Parameter(torch.zeros(width))
        self.bilinear = nn.Parameter(torch.zeros(width, width))

    def forward(self, read: Tensor, batch: Batch) -> Tensor:
        """Return logits [C] of the reader's features [C, D]."""
        owners = torch.from_numpy(batch.owners)
        means = _state_means(read, batch, np.arange(len(read)))
        commands, states = _unit_scale(read - means[owners]), _unit_scale(means - means.mean(0))
        return read.relu() @ self.linear + 2 * (commands @ self.bilinear * states[owners]).mean(1)


class Critic(nn.Module):
    """Values each command beside the others of its state. Untrained, it values all alike."""

    def __init__(self, width: int, layers: int) -> None:
        super().__init__()
        self.reader = Reader(width, layers, word_scale=0.3)
        self.listed = nn.Linear(2 * width, 1)
        self.own = nn.Linear(2 * width, 2 * width)
        self.others = nn.Linear(2 * width, 2 * width, bias=False)
        self.values = nn.Linear(2 * width, 2)
        nn.init.zeros_(self.values.weight)
        nn.init.constant_(self.values.bias, -1.5)
        self.rewards = RewardHead(2 * width)

    def forward(self, batch: Batch, listed: np.ndarray) -> Judgement:
        """Judge the batch's commands; ``listed`` [C] is 1 or 0, or NaN where it is not known."""
        read = self.reader(batch).commands
        commands = read.relu()
        logits = self.listed(commands)[:, 0]
        counted = np.flatnonzero(np.where(np.isnan(listed), logits.detach().numpy() > 0, listed))
        means = _state_means(commands, batch, counted)
        others = self.others(means).index_select(0, torch.from_numpy(batch.owners))
        value, novelty = self.values(commands + (self.own(commands) + others).relu()).unbind(1)
        return Judgement(value, novelty, logits, read)


def _state_means(commands: Tensor, batch: Batch, counted: np.ndarray) -> Tensor:
    """Return [B, D]: each state's mean of the rows ``counted`` of ``commands`` [C, D]."""
    owners = batch.owners[counted]
    entries = (owners, counted, 1 / np.bincount(owners)[owners])
    return Sparse.join([entries], batch.layout.texts) @ commands


def _unit_scale(features: Tensor) -> Tensor:
    return features / (features.square().mean() + 1e-6).sqrt()
