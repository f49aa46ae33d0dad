"""What ``torch.compile`` builds for a pass over a trie: FlexAttention, and the decoder layers.

Both are compiled for any number of nodes, and all layers share their graphs. Attention is compiled
apart from the layers, so that a network too small for compiled layers gets it too. The plain twins
are the blocks of ``network/trie_layers.py`` and the layers themselves.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

import torch
import torch._dynamo
import torch.fx.experimental._config as shape_config
from torch import Tensor
from torch.nn.attention.flex_attention import BlockMask, flex_attention

BLOCK = 128
"""Nodes in a block of the mask."""

_HEAD_WIDTHS = (16, 32, 64, 128, 256)

_DYNAMO = {
    # Policy, reference and critic, with and without gradient or adapter, each have their graphs.
    "recompile_limit": 64,
    # Scales and epsilons are constants, and not inputs from the host.
    "specialize_float": True,
    # Otherwise nothing would notice that the adapter of a sharded layer is switched off.
    "skip_fsdp_guards": False,
}


def count_padding(nodes: int) -> int:
    """Return how many nodes fill up a trie's last block. One block alone would be compiled anew."""
    return max(-nodes % BLOCK, 2 * BLOCK - nodes)


@contextmanager
def configure_compiler() -> Iterator[None]:
    """Set meanwhile what this file's functions are compiled with."""
    # Duck shapes would tie the number of nodes to any width that it first happens to equal.
    with torch._dynamo.config.patch(_DYNAMO), shape_config.patch(use_duck_shape=False):
        yield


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
    mixed: Tensor = _compile(_attend, True)(queries, keys, values, mask, scale, softcap, dtype)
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

    mixed: Any = flex_attention(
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


def run_layer(layer: Any, *args: Any, **kwargs: Any) -> Any:
    """Return what the ``forward`` of a decoder layer's class does, by compiled graphs."""
    return _compile(_run_layer, False)(layer, *args, **kwargs)


def _run_layer(layer: Any, *args: Any, **kwargs: Any) -> Any:
    return type(layer).forward(layer, *args, **kwargs)


@cache
def _compile(function: Callable[..., Any], is_one_graph: bool) -> Callable[..., Any]:
    return torch.compile(function, dynamic=True, fullgraph=is_one_graph)
