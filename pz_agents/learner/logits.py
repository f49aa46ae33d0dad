"""Turns hidden states into log-probs of sampled tokens, with few logits in memory at a time."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.utils.checkpoint import checkpoint

from pz_agents.algorithms.losses import _restrict, token_log_probs
from pz_agents.algorithms.targets import IMPOSSIBLE
from pz_agents.models._scoring import FUSED_CHUNKS
from pz_agents.models._token_masks import mask_bits
from pz_agents.models._trie_scores import EXACT, Arithmetic, Head
from pz_agents.models.network.architecture import logit_rows


def pick_in_chunks(
    module: Any,
    head: Head,
    states: Tensor,
    ids: Tensor,
    temperature: float,
    entropy_gradient: bool,
    allowed: Tensor | None = None,
    masks: Sequence[bytes | None] = (),
    *,
    arithmetic: Arithmetic = EXACT,
) -> tuple[Tensor, Tensor]:
    """Return ``token_log_probs`` of ``ids`` [N] after ``states`` [N, H] of ``module``.

    Where the logits [N, V] would be large they are made in chunks, and again for the gradients
    unless ``arithmetic`` keeps them.
    ``masks`` [N] are the token masks of constrained decoding, and None for a free token.
    """
    compute: Callable[..., tuple[Tensor, Tensor]] = token_log_probs
    size, keeps_logits = logit_rows(module), False
    if arithmetic.fast and len(ids):
        from pz_agents.models._gpu.log_probs import fused_log_probs

        compute = fused_log_probs
        if allowed is None and not any(masks):  # these make float32 copies of the logits
            size, keeps_logits = FUSED_CHUNKS * size, arithmetic.keeps_logits

    def pick(states: Tensor, part: slice) -> tuple[Tensor, Tensor]:
        logits = apply_masks(head(states), masks[part])
        if allowed is not None:
            logits = _restrict(logits.float(), allowed[part])
        return compute(logits, ids[part], temperature, entropy_gradient=entropy_gradient)

    if len(ids) <= size:
        return pick(states, slice(None))
    parts = [slice(start, start + size) for start in range(0, len(ids), size)]
    run = pick if keeps_logits else partial(checkpoint, pick, use_reentrant=False)
    chunks = map(run, torch.split(states, size), parts)
    log_probs, entropies = map(torch.cat, zip(*chunks, strict=True))
    return log_probs, entropies


def apply_masks(logits: Tensor, masks: Sequence[bytes | None]) -> Tensor:
    """Return ``logits`` [N, V] with no probability left outside the token ``masks`` [N]."""
    if not any(masks):
        return logits
    numbers: dict[bytes | None, int] = {}
    order = [numbers.setdefault(mask, len(numbers)) for mask in masks]
    banned = np.zeros((len(numbers), logits.shape[1]), np.bool_)
    for line, mask in zip(banned, numbers, strict=True):
        if mask is not None:
            line[:] = np.unpackbits(mask_bits(mask), count=len(line), bitorder="little") == 0
    return logits.float().masked_fill(torch.from_numpy(banned).to(logits.device)[order], IMPOSSIBLE)
