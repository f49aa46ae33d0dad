"""Some rows of a step on the learner's device, and a network's log-probs of their sampled tokens.

Losses get padded [B, L] tensors. The network reads the rows as a trie, without padding, so what
they share is computed once. One that cannot read tries gets them padded on the right, where a
causal network needs no attention mask.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from pz_agents.algorithms.rows import TrainRow, _allowed_table
from pz_agents.learner.divergence import Divergences
from pz_agents.learner.logits import pick_in_chunks
from pz_agents.learner.whole_choice import whole_log_probs
from pz_agents.models._trie_scores import EXACT, Arithmetic, merge_texts, read_trie
from pz_agents.models.network.architecture import (
    head_is_plain,
    logits_at,
    states_at,
)
from pz_agents.models.network.reply_trees import Integers
from pz_agents.models.network.tries import Trie


@dataclass(frozen=True, eq=False)
class MicroBatch:
    """Some rows of a step, padded on the right to the longest; [B, L] unless said.

    indices: [B] where the rows stand in the step. ids: token ids. mask: True on sampled tokens.
    log_probs: as the sampler reported them. advantages: 0 off the mask.
    groups: [B] the number of each row's group.
    allowed: [N, W] the ids that each of the N sampled tokens was chosen among, padded with -1;
        None where all were sampled from the whole vocabulary.
    rows: the B rows themselves.
    """

    indices: Tensor
    ids: Tensor
    mask: Tensor
    log_probs: Tensor
    advantages: Tensor
    groups: Tensor
    allowed: Tensor | None = None
    rows: Sequence[TrainRow] = ()

    @property
    def predicting(self) -> Tensor:
        """[B, L] True where the next token was sampled."""
        return torch.nn.functional.pad(self.mask[:, 1:], (0, 1))

    @cached_property
    def trie(self) -> tuple[Trie, Integers]:
        """The trie of the rows, and its nodes [N] that predict the sampled tokens."""
        return merge_texts((row.ids for row in self.rows), (row.mask[1:] for row in self.rows))

    @cached_property
    def sampled_ids(self) -> Tensor:
        """[N] the sampled tokens. They come from the host, so nothing waits for the device."""
        ids = np.concatenate([row.ids[row.mask] for row in self.rows])
        return _send(torch.from_numpy(ids).long(), self.ids.device)

    def stack(self, read: Callable[[TrainRow], NDArray[Any]]) -> Tensor:
        """Return [B, L] an array of each row."""
        return _send(side_by_side([read(row) for row in self.rows]), self.ids.device)

    @property
    def extra(self) -> dict[str, Tensor]:
        """[B, L] the credit rule's own values by name."""
        device, names = self.ids.device, self.rows[0].extra if self.rows else ()
        return {n: side_by_side([row.extra[n] for row in self.rows]).to(device) for n in names}

    @property
    def token_masks(self) -> list[bytes | None]:
        """[N] the token mask of each sampled token; empty where no row has any."""
        if not any(row.token_masks for row in self.rows):
            return []
        return [
            row.token_masks.get(position)
            for row in self.rows
            for position in np.flatnonzero(row.mask).tolist()
        ]


def micro_batch(
    rows: Sequence[TrainRow],
    indices: NDArray[np.intp],
    groups: Sequence[int],
    device: torch.device | None = None,
) -> MicroBatch:
    """Return the rows with these ``indices`` [B] side by side, on ``device``.

    ``groups`` are the indices of all rows' groups.
    """
    chosen = [rows[number] for number in indices]
    allowed = _allowed_table(chosen)
    return MicroBatch(
        indices=_send(torch.from_numpy(np.asarray(indices, np.int64)), device),
        ids=_send(side_by_side([row.ids for row in chosen]).long(), device),
        mask=_send(side_by_side([row.mask for row in chosen]), device),
        log_probs=_send(side_by_side([row.log_probs for row in chosen]), device),
        advantages=_send(side_by_side([row.advantages for row in chosen]), device),
        groups=_send(torch.tensor([groups[number] for number in indices]), device),
        allowed=None if allowed is None else _send(torch.from_numpy(allowed), device),
        rows=chosen,
    )


def _send(tensor: Tensor, device: torch.device | None) -> Tensor:
    """Return a tensor of the host on ``device``, without waiting for the work queued there."""
    return tensor.to(device, non_blocking=True)


def log_probs_of(
    module: Any,
    batch: MicroBatch,
    temperature: float,
    arithmetic: Arithmetic = EXACT,
    *,
    entropy_gradient: bool = False,
    packed: bool = False,
    divergences: Divergences | None = None,
) -> tuple[Tensor, Tensor]:
    """Return log-probs [B, L] of the sampled tokens (0 off the mask) and their entropies [N].

    Args:
        module: a causal language model.
        batch: B rows with N sampled tokens in all.
        temperature: of sampling.
        arithmetic: of the pass. The log-softmax is float32 whatever it is.
        entropy_gradient: the entropies keep their graph.
        packed: read the rows as a trie, without padding. Rows that chose whole commands always are.
        divergences: takes the KL to a teacher from this pass.
    """
    if any(row.choices for row in batch.rows):
        return whole_log_probs(
            module,
            batch.rows,
            batch.mask,
            temperature,
            arithmetic,
            entropy_gradient=entropy_gradient,
            divergences=divergences,
        )
    ids, plain = batch.sampled_ids, head_is_plain(module)
    with arithmetic.products(ids.device):
        if packed and len(ids):
            states, head = read_trie(module, *batch.trie, arithmetic)
        elif plain:
            states = states_at(module, batch.predicting, input_ids=batch.ids)
            head = module.get_output_embeddings()
        else:
            states = logits_at(module, batch.predicting, arithmetic.autocast, input_ids=batch.ids)
            head = torch.nn.Identity()
        chosen, entropy = pick_in_chunks(
            module,
            head,
            states,
            ids,
            temperature,
            entropy_gradient,
            batch.allowed,
            batch.token_masks,
            arithmetic=arithmetic,
        )
        if divergences is not None:
            divergences.add_tokens(module, head, states, batch.mask.nonzero().cpu().numpy())
    return at_mask(chosen, batch.mask), entropy


def at_mask(flat: Tensor, mask: Tensor) -> Tensor:
    """Return ``flat`` [N] where ``mask`` [B, L] has its N True entries, 0 elsewhere."""
    zeros = torch.zeros(mask.shape, device=flat.device)
    return zeros.masked_scatter(mask, flat)


def side_by_side(arrays: Sequence[NDArray[Any]]) -> Tensor:
    """Return ``arrays`` [N, L], padded on the right with 0."""
    longest = max((len(array) for array in arrays), default=0)
    padded = np.zeros((len(arrays), longest), arrays[0].dtype if arrays else np.float32)
    for index, array in enumerate(arrays):
        padded[index, : len(array)] = array
    return torch.from_numpy(padded)
