"""The KL from the uniform policy to the trained one, over what a reply could choose among.

    KL(u || pi) = -1/K sum_y log pi(y) - log K

y runs over the K tokens that listed commands allow at a position, or with ``choose=whole`` over the
commands. Unlike that of an entropy bonus, its gradient does not vanish as pi(y) falls to 0. So no
command dies out.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from pz_agents.algorithms.rows import TrainRow, _allowed_table, rows_of
from pz_agents.learner.divergence import Divergences
from pz_agents.models._trie_scores import Head
from pz_agents.types import Trajectory


class UniformDivergences(Divergences):
    """Collects the KL from the uniform policy; it is 0 at a token that was sampled freely."""

    def add_commands(self, policies: Tensor) -> None:
        """Take log pi [T, K] of the rows' turns that chose a whole command, in their order."""
        turns = [(i, *turn) for i, row in enumerate(self._rows) for turn in row.choices]
        counts = np.array([len(commands) for _, _, commands in turns])
        is_listed = torch.from_numpy(np.arange(policies.shape[1]) < counts[:, None])
        places = np.array([turn[:2] for turn in turns])
        self._put(places, kl_from_uniform(policies, is_listed.to(policies.device)))

    def add_tokens(self, module: Any, head: Head, states: Tensor, places: NDArray[Any]) -> None:
        """Take the ``states`` [N, H] before the tokens at ``places`` [N, 2], a row and a column."""
        allowed = _allowed_table(self._rows)
        if allowed is None or any(row.choices for row in self._rows):
            return
        has_choice = (allowed >= 0).sum(1) > 1
        ids = torch.from_numpy(allowed[has_choice]).long().to(states.device)
        if len(ids):
            logits = head(states[np.flatnonzero(has_choice)]).float() / self._temperature
            values = kl_from_uniform(logits.gather(1, ids.clamp(min=0)), ids >= 0)
            self._put(places[has_choice], values)


def kl_from_uniform(logits: Tensor, is_listed: Tensor) -> Tensor:
    """Return KL(uniform || softmax) [N] over those of ``logits`` [N, K] that are listed."""
    counts = is_listed.sum(1)
    log_probs = logits.masked_fill(~is_listed, -torch.inf).log_softmax(1)
    return -log_probs.masked_fill(~is_listed, 0.0).sum(1) / counts - counts.log()


def add_won_groups(rows: Sequence[TrainRow], episodes: Sequence[Trajectory]) -> list[TrainRow]:
    """Return ``rows``, and with the advantage 0 the paid attempts of groups that have no row.

    A policy that has settled earns equal rewards, and most credit rules leave such groups out.
    """
    used = {row.group_id for row in rows}
    left_out = (item for item in episodes if item.group_id not in used and item.status == "ok")
    won = (item for item in left_out if item.success or item.reward > 0)
    return [*rows, *(row for item in won for row in rows_of(item, 0.0))]
