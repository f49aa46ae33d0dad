"""The policy head beside the critic.

It is taught by the search, as in AlphaZero, and by self-imitation (``lessons.py``). It reads the
critic's features, and so the state and the memory. Where a pretrained model gives logits too
(``TextPrior``), the two are added, and the head learns the rest.
"""

from collections.abc import Callable, Sequence

import torch
from torch import Tensor, nn

from pz_agents.planner.reader.memory import State

TextPrior = Callable[[Sequence[State], Sequence[Sequence[str]]], Tensor]
"""Returns logits [C] for the lists of B states. It is called often, so it should cache by text."""


class PolicyHead(nn.Module):
    """Gives each command a logit. Untrained, it gives all the same.

    Args:
        width: of the critic's features of a command.
    """

    def __init__(self, width: int) -> None:
        super().__init__()
        self.hidden = nn.Linear(width, width)
        self.out = nn.Linear(width, 1, bias=False)
        nn.init.zeros_(self.out.weight)

    def forward(self, features: Tensor) -> Tensor:
        """Return logits [C] of ``features`` [C, D]."""
        logits: Tensor = self.out(features + self.hidden(features).relu())[:, 0]
        return logits


def log_softmax_by_state(logits: Tensor, owners: Tensor, is_listed: Tensor) -> Tensor:
    """Return [C]: each command's log-probability among the listed ones of its state."""
    logits = logits.clamp(-30, 30)
    totals = torch.zeros(int(owners[-1]) + 1).index_add(0, owners, logits.exp() * is_listed)
    return logits - totals.clamp(min=1e-20).log().index_select(0, owners)
