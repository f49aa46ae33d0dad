"""The policy head beside the critic, and the turns that it imitates.

It is taught by the search, as in AlphaZero, and by self-imitation: the agent's best episodes,
without their loops. It reads the critic's features, and so the state and the memory. It may also
read the vectors of a frozen model (``TextFeatures``).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Protocol

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor, nn

from pz_agents.planner.replay import Episode
from pz_agents.reader.memory import State, is_revealing

_RECENT_EPISODES = 256
_BEST_QUANTILE = 0.75
_DROPOUT = 0.3


class Vectors(NamedTuple):
    """Frozen features, of about unit scale: commands [C, F], list after list, and states [B, F]."""

    commands: NDArray[np.float32]
    states: NDArray[np.float32]


class TextFeatures(Protocol):
    """A frozen model that the policy head reads. It is called often, so it should cache by text."""

    @property
    def width(self) -> int:
        """F, the length of a vector."""

    def __call__(self, states: Sequence[State], lists: Sequence[Sequence[str]]) -> Vectors:
        """Return the vectors of B states and their commands; ``join_tokens`` gives their text."""


class PolicyHead(nn.Module):
    """Gives each command a logit. Untrained, it gives all the same.

    Args:
        width: of the critic's features of a command.
        frozen_width: of the ``Vectors``; 0: there are none.
    """

    def __init__(self, width: int, frozen_width: int = 0) -> None:
        super().__init__()
        self.hidden = nn.Linear(width, width)
        self.out = nn.Linear(width, 1, bias=False)
        nn.init.zeros_(self.out.weight)
        self.command = nn.Linear(frozen_width, 2 * width) if frozen_width else None
        self.state = nn.Linear(frozen_width, width) if frozen_width else None

    def forward(
        self,
        features: Tensor,
        owners: Tensor,
        vectors: Vectors | None = None,
        dropout: np.random.Generator | None = None,
    ) -> Tensor:
        """Return logits [C] of ``features`` [C, D]; ``owners`` [C] is the state of each."""
        hidden = self.hidden(features)
        if vectors and self.command and self.state:
            commands, states = (_drop(part, dropout) for part in vectors)
            own, paired = self.command(commands).chunk(2, 1)
            hidden = hidden + own + paired * self.state(states).index_select(0, owners)
        logits: Tensor = self.out(features + hidden.relu())[:, 0]
        return logits


def log_softmax_by_state(logits: Tensor, owners: Tensor, is_listed: Tensor) -> Tensor:
    """Return [C]: each command's log-probability among the listed ones of its state."""
    logits = logits.clamp(-30, 30)
    totals = torch.zeros(int(owners[-1]) + 1).index_add(0, owners, logits.exp() * is_listed)
    return logits - totals.clamp(min=1e-20).log().index_select(0, owners)


def find_imitation_bar(episodes: Sequence[Episode]) -> float:
    """Return the return from which an episode is one of the best."""
    returns = [sum(episode.rewards) for episode in episodes[-_RECENT_EPISODES:]]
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


def _drop(vectors: NDArray[np.float32], random: np.random.Generator | None) -> Tensor:
    if random is not None:
        vectors = vectors * (random.random(vectors.shape, np.float32) > _DROPOUT) / (1 - _DROPOUT)
    return torch.as_tensor(vectors, dtype=torch.float32)
