"""The policy head beside the critic, and the turns that it imitates.

It is taught by the search, as in AlphaZero, and by self-imitation: the agent's best episodes,
without their loops. It reads the critic's features, and so the state and the memory. Where a
pretrained model gives logits too (``TextPrior``), the two are added, and the head learns the rest.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import numpy as np
import torch
from torch import Tensor, nn

from pz_agents.planner.replay import Episode
from pz_agents.reader.memory import State, is_revealing

_RECENT_EPISODES = 256
_BEST_QUANTILE = 0.75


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


def find_imitation_bar(returns: Sequence[float]) -> float:
    """Return the return from which an episode is one of the best; the newest is last."""
    returns = returns[-_RECENT_EPISODES:]
    return max(float(np.quantile(returns, _BEST_QUANTILE)), float(np.mean(returns))) - 1e-9


def find_useful_turns(episode: Episode, *, remembers: bool) -> list[int]:
    """Return the turns on the way to an episode's highest return, without those in loops.

    A loop leads back to the same observation without progress. With memory, where observations
    hold the game's last answer, a list of commands that changes tells the situation better. A turn
    that revealed text is kept.
    """
    end = len(episode.commands) if episode.won else episode.highs.index(episode.highs[-1])
    lists = [frozenset(listed) for listed in episode.lists[:end]]
    situations = lists if remembers and len(set(lists)) > 1 else episode.observations[:end]
    keys = list(zip(situations, episode.highs, strict=False))
    last_visit = {key: turn for turn, key in enumerate(keys)}
    turns, turn = set(), 0
    while turn < end:
        turns.add(last_visit[keys[turn]])
        turn = last_visit[keys[turn]] + 1
    if remembers:
        steps = zip(episode.new_sentences, lists, lists[1:], strict=False)
        turns |= {turn for turn, step in enumerate(steps) if is_revealing(*step)}
    return sorted(turns)
