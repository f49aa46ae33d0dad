"""The critic: each command's Q-value, whether it is listed, and the policy."""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor, nn

from pz_agents.planner.policy_head import PolicyHead, log_softmax_by_state
from pz_agents.planner.reader.encoding import Batch
from pz_agents.planner.reader.memory import State
from pz_agents.planner.reader.network import Reader
from pz_agents.planner.reader.sparse import Sparse


class Inputs(NamedTuple):
    """B states with C commands.

    listed: [C] 1 or 0, or NaN where it is not known whether the state lists the command.
    tries: [C, 4] of ``count_tries``.
    prior_logits: [C] of a ``TextPrior``.
    """

    batch: Batch
    listed: np.ndarray
    tries: Tensor | None = None
    prior_logits: Tensor | None = None


class Outputs(NamedTuple):
    """[C] for each command.

    value: the logit of its Q-value, within the range of the game's returns.
    listed: the logit of whether the state lists it.
    log_prior: its log-probability under the policy head; uniform where there is none.
    read: [C, D] the reader's features, for ``RewardHead``.
    """

    value: Tensor
    listed: Tensor
    log_prior: Tensor
    read: Tensor


def count_tries(states: Sequence[State], lists: Sequence[Sequence[str]]) -> Tensor:
    """Return [C, 4]: for both counts of ``State.tries``, whether it is above 0, and its log."""
    rows: list[Sequence[int]] = []
    for state, commands in zip(states, lists, strict=True):
        tries = {command: counts for command, *counts in state.tries}
        rows += [tries.get(command, (0, 0)) for command in commands]
    counts = torch.from_numpy(np.array(rows, np.float32))
    return torch.cat([counts.sign(), counts.log1p()], 1)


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
        self.values = nn.Linear(2 * width, 2)  # stored critics have a second, unused output
        nn.init.zeros_(self.values.weight)
        nn.init.constant_(self.values.bias, -1.5)
        self.rewards = RewardHead(2 * width)
        self.policy: PolicyHead | None = None
        self.tries: nn.Linear | None = None
        self.policy_trains_reader = True

    def add_tries(self) -> None:
        """Add the weights that read ``Inputs.tries``."""
        self.tries = nn.Linear(4, self.own.in_features, bias=False)

    def forward(self, inputs: Inputs) -> Outputs:
        """Return the outputs for the batch's commands."""
        batch, listed = inputs.batch, inputs.listed
        read, owners = self.reader(batch).commands, torch.from_numpy(batch.owners)
        if self.tries and inputs.tries is not None:
            read = read + self.tries(inputs.tries)
        commands = read.relu()
        logits = self.listed(commands)[:, 0]
        is_listed = np.where(np.isnan(listed), logits.detach().numpy() > 0, listed)
        means = _state_means(commands, batch, np.flatnonzero(is_listed))
        others = self.others(means).index_select(0, owners)
        features = commands + (self.own(commands) + others).relu()
        value = self.values(features)[:, 0]
        features = features if self.policy_trains_reader else features.detach()
        preferences = torch.zeros(len(read)) if inputs.prior_logits is None else inputs.prior_logits
        if self.policy:
            preferences = preferences + self.policy(features)
        log_prior = log_softmax_by_state(preferences, owners, torch.from_numpy(is_listed > 0))
        return Outputs(value, logits, log_prior, read)


def _state_means(commands: Tensor, batch: Batch, counted: np.ndarray) -> Tensor:
    """Return [B, D]: each state's mean of the rows ``counted`` of ``commands`` [C, D]."""
    owners = batch.owners[counted]
    entries = (owners, counted, 1 / np.bincount(owners)[owners])
    return Sparse.join([entries], batch.layout.texts) @ commands


def _unit_scale(features: Tensor) -> Tensor:
    return features / (features.square().mean() + 1e-6).sqrt()
