"""FlexAttention over a trie. Its plain twin is the blocks of ``network/trie_layers.py``.

It is compiled apart from the layers, so that a network too small for compiled layers gets it too.
"""

from typing import Any

import torch
from torch import Tensor
from torch.nn.attention.flex_attention import BlockMask, flex_attention

from pz_agents.models._gpu.compiling import compile_once

BLOCK = 128
"""Nodes in a block of the mask."""

_HEAD_WIDTHS = (16, 32, 64, 128, 256)


def count_padding(nodes: int) -> int:
    """Return how many nodes fill up a trie's last block. One block alone would be compiled anew."""
    return max(-nodes % BLOCK, 2 * BLOCK - nodes)


def make_block_mask(ends: Tensor, positions: Tensor, window: int | None) -> BlockMask:
    """Return the mask ``key <= query < ends[key]``, within a sliding ``window`` of positions.

    ``ends`` and ``positions`` are [N] of a trie of whole blocks. No [N, N] tensor is made.
    """
    ends, positions = ends.int(), positions.int()

    def sees(batch: Tensor, head: Tensor, query: Tensor, key: Tensor) -> Tensor:
        return (key <= query) & (query < ends[key])

    def sees_in_window(batch: Tensor, head: Tensor, query: Tensor, key: Tensor) -> Tensor:
        return sees(batch, head, query, key) & (positions[query] - positions[key] < width)

    starts = torch.arange(0, len(ends), BLOCK, device=ends.device)
    queries = starts[:, None]
    first_end, last_end = ends.view(-1, BLOCK).aminmax(dim=1)
    has_any = (starts <= queries) & (queries < last_end)
    has_all = (starts < queries) & (queries + BLOCK <= first_end)
    if window:
        width = ends.new_full((), window)  # the kernel cannot capture a symbolic integer
        lowest, highest = positions.view(-1, BLOCK).aminmax(dim=1)
        has_any &= lowest[:, None] - highest < window
        has_all &= highest[:, None] - lowest < window
    return BlockMask.from_kv_blocks(
        *_list_blocks(has_any & ~has_all),
        *_list_blocks(has_all),
        BLOCK_SIZE=BLOCK,
        mask_mod=sees_in_window if window else sees,
    )


def _list_blocks(is_listed: Tensor) -> tuple[Tensor, Tensor]:
    """Return how many blocks [1, 1, Q] each row of [Q, K] lists, and which [1, 1, Q, K]."""
    listed = is_listed.int()[None, None]
    return listed.sum(-1).int(), listed.argsort(dim=-1, descending=True, stable=True).int()


def can_attend(queries: Tensor, values: Tensor) -> bool:
    """Return whether FlexAttention has kernels for heads of these widths."""
    return queries.shape[-1] in _HEAD_WIDTHS and values.shape[-1] == queries.shape[-1]


def attend(
    queries: Tensor,
    keys: Tensor,
    values: Tensor,
    mask: BlockMask,
    scale: float,
    softcap: float | None,
    dtype: torch.dtype,
) -> Tensor:
    """Return attention [1, N, heads, width] in ``dtype``, for inputs [1, heads, N, width]."""
    mixed: Tensor = compile_once(_attend, True)(queries, keys, values, mask, scale, softcap, dtype)
    return mixed


def _attend(
    queries: Tensor,
    keys: Tensor,
    values: Tensor,
    mask: BlockMask,
    scale: float,
    softcap: float | None,
    dtype: torch.dtype,
) -> Tensor:
    def cap(score: Tensor, *_: Tensor) -> Tensor:
        assert softcap
        return (score / softcap).tanh() * softcap

    mixed: Any = flex_attention(  # type: ignore[call-overload]  # it lists few kernel options
        queries.to(dtype),
        keys.to(dtype),
        values.to(dtype),
        score_mod=cap if softcap else None,
        block_mask=mask,
        scale=scale,
        enable_gqa=True,
        kernel_options={"IS_DIVISIBLE": True},  # the compiler cannot see that blocks are whole
    )
    result: Tensor = mixed.transpose(1, 2).contiguous()
    return result
