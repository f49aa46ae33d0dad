"""The learner's packed pass, with attention and its gradient in a compiled kernel.

Torch's own attention takes half of a small network's update on a CPU. This pass also leaves out
the last layer's work for tokens whose states nobody asks for. The gradient is the same.
Attention runs in float32, on one thread; the linear layers are torch's and follow autocast.
"""

from __future__ import annotations

import ctypes
import platform
from functools import cache
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor

from pz_agents.models._cpu import kernels
from pz_agents.models._cpu.kernels import Integers
from pz_agents.models._cpu.network import make_rotations

_KEPT_BYTES = 2**29
"""Freed memory that the process keeps for its next tensors."""

_HEAP_BYTES = 2**25
"""Tensors up to this size come from that memory; glibc allows no more."""

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3  # of glibc's malloc.h


class Packing(NamedTuple):
    """How R rows lie in one sequence of N tokens, where shared tokens appear once.

    positions: [N] of each token in its row.
    rows: [N] the row that added each token; they never fall.
    seen: for each row in turn, the indices of all its tokens in the sequence.
    starts: [R + 1] where each row begins in ``seen``.
    """

    positions: Integers
    rows: Integers
    seen: Integers
    starts: Integers


def compute_states(network: Any, ids: Tensor, packing: Packing, wanted: Tensor) -> Tensor:
    """Return the last hidden states [T, H] of the tokens ``wanted`` [T], with gradient.

    Args:
        network: one that ``is_supported``.
        ids: [N] the sequence.
        packing: of the sequence.
        wanted: indices of the sequence, in any order and with repeats.
    """
    _keep_freed_memory()
    body, key_heads = network.model, network.config.num_key_value_heads
    rotations = make_rotations(body.rotary_emb.inv_freq, int(packing.positions.max()) + 1)
    distinct, order = np.unique(wanted.numpy(), return_inverse=True)
    hidden, tokens = body.embed_tokens(ids), np.arange(len(ids))
    for layer in body.layers:
        attention, normalized = layer.self_attn, layer.input_layernorm(hidden)
        queries, keys, values = (
            projection(normalized).unflatten(1, (-1, attention.head_dim))
            for projection in (attention.q_proj, attention.k_proj, attention.v_proj)
        )
        if hasattr(attention, "q_norm"):
            queries, keys = attention.q_norm(queries), attention.k_norm(keys)
        if layer is body.layers[-1]:
            hidden, tokens = hidden[torch.from_numpy(distinct)], distinct
        states = torch.cat([queries, keys, values], 1).float()
        mixed = _Attention.apply(states, key_heads, rotations, tokens, packing)  # type: ignore[no-untyped-call]
        hidden = hidden + attention.o_proj(mixed.flatten(1))
        hidden = hidden + layer.mlp(layer.post_attention_layernorm(hidden))
    result: Tensor = body.norm(hidden).index_select(0, torch.from_numpy(order))
    return result


@cache
def _keep_freed_memory() -> None:
    """Ask glibc to keep freed memory: fresh memory costs a page fault every 4 kB."""
    if platform.libc_ver()[0] == "glibc":
        library = ctypes.CDLL(None)
        library.mallopt(_M_MMAP_THRESHOLD, _HEAP_BYTES)
        library.mallopt(_M_TRIM_THRESHOLD, _KEPT_BYTES)


class _Attention(torch.autograd.Function):
    """Rotary positions and causal attention; the weights are computed again for the gradient."""

    @staticmethod
    def forward(
        context: Any, states: Tensor, key_heads: int, rotations: Any, tokens: Any, packing: Packing
    ) -> Tensor:
        rotated = states.detach().clone()
        kernels.rotate(rotated.numpy(), key_heads, rotations, packing.positions, 1.0)
        context.save_for_backward(rotated)
        context.others = key_heads, rotations, tokens, packing
        nothing = np.empty((0, 0, 0), np.float32)
        mixed = kernels.attend_packed(rotated.numpy(), key_heads, tokens, *packing, nothing)
        return torch.from_numpy(mixed)

    @staticmethod
    def backward(context: Any, gradient: Tensor) -> tuple[Tensor | None, ...]:
        (rotated,), (key_heads, rotations, tokens, packing) = context.saved_tensors, context.others
        errors = gradient.contiguous().numpy()
        result = kernels.attend_packed(rotated.numpy(), key_heads, tokens, *packing, errors)
        kernels.rotate(result, key_heads, rotations, packing.positions, -1.0)
        return torch.from_numpy(result), None, None, None, None
