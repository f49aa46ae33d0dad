"""Paged attention in Triton: the fast twin of ``sampler.attention.PlainKernel``.

One program attends with a tile of one text's tokens, and with all heads that share a key head. When
few replies decode, each text's keys are split among several programs, and their results are joined.
"""

from collections.abc import Callable
from functools import cache
from typing import Self

import torch
import triton
import triton.language as tl
from torch import Tensor

from pz_agents.models.sampler.attention import LayerCache, Layout, Scoring

MOST_SPLITS = 16

_PROGRAMS = 512
"""Decoding splits the keys until so many programs run, which fill an H200."""


@triton.jit
def store_token(
    keys, values, key_cache, value_cache, slots, starts, columns,
    KEY_SIZE: tl.constexpr, VALUE_SIZE: tl.constexpr, BLOCK: tl.constexpr,
):  # fmt: skip
    """Copy one token's keys and values to its slot."""
    token, lanes = tl.program_id(0), tl.arange(0, BLOCK)
    slot = tl.load(slots + tl.load(starts + token) + tl.load(columns + token)).to(tl.int64)
    key = tl.load(keys + token * KEY_SIZE + lanes, lanes < KEY_SIZE)
    tl.store(key_cache + slot * KEY_SIZE + lanes, key, lanes < KEY_SIZE)
    value = tl.load(values + token * VALUE_SIZE + lanes, lanes < VALUE_SIZE)
    tl.store(value_cache + slot * VALUE_SIZE + lanes, value, lanes < VALUE_SIZE)


@triton.jit
def attend_tile(
    queries, keys, values, outputs, sums, slots, starts, columns, ends, positions, bounds, scale,
    GROUP: tl.constexpr, KEY_HEADS: tl.constexpr, WIDTH: tl.constexpr, VALUE_WIDTH: tl.constexpr,
    WINDOW: tl.constexpr, SOFTCAP: tl.constexpr, IS_TRIE: tl.constexpr, IS_SPLIT: tl.constexpr,
    M: tl.constexpr, N: tl.constexpr, D: tl.constexpr, E: tl.constexpr,
):  # fmt: skip
    """Attend with M pairs of a token and a head, to N keys at a time; D and E pad the widths."""
    tile, key_head, split = tl.program_id(0), tl.program_id(1), tl.program_id(2)
    first, last = tl.load(bounds + tile), tl.load(bounds + tile + 1) - 1
    start, length = tl.load(starts + first), tl.load(columns + last).to(tl.int32) + 1
    m, d, e = tl.arange(0, M), tl.arange(0, D)[None, :], tl.arange(0, E)[None, :]
    tokens, is_live = tl.minimum(first + m // GROUP, last), first + m // GROUP <= last
    pairs = (tokens * KEY_HEADS + key_head) * GROUP + m % GROUP
    query = tl.load(queries + pairs[:, None] * WIDTH + d, d < WIDTH, 0.0)
    own = tl.load(columns + tokens).to(tl.int32)

    low = 0
    if WINDOW > 0 and not IS_TRIE:
        low = tl.maximum(tl.min(own, 0) - WINDOW + 1, 0)
    share = tl.cdiv(tl.cdiv(length - low, tl.num_programs(2)), N) * N
    low += split * share
    top, total = tl.full([M], -1e30, tl.float32), tl.zeros([M], tl.float32)
    mixed = tl.zeros([M, E], tl.float32)
    for begin in range(low, tl.minimum(low + share, length), N):
        others = begin + tl.arange(0, N)
        entries = start + tl.minimum(others, length - 1)
        heads = (tl.load(slots + entries).to(tl.int64) * KEY_HEADS + key_head)[:, None]
        key = tl.load(keys + heads * WIDTH + d, d < WIDTH, 0.0)
        scores = tl.dot(query, tl.trans(key), input_precision="ieee") * scale
        if SOFTCAP > 0:
            scores = SOFTCAP * (2 * tl.sigmoid(2 / SOFTCAP * scores) - 1)
        seen = others[None, :] <= own[:, None]
        if IS_TRIE:
            seen &= own[:, None] < tl.load(ends + entries)[None, :]
            if WINDOW > 0:
                oldest = tl.load(positions + start + own) - WINDOW
                seen &= oldest[:, None] < tl.load(positions + entries)[None, :]
        elif WINDOW > 0:
            seen &= own[:, None] - WINDOW < others[None, :]
        scores = tl.where(seen, scores, -1e30)
        higher = tl.maximum(top, tl.max(scores, 1))
        weights, fade = tl.exp(scores - higher[:, None]), tl.exp(top - higher)
        value = tl.load(values + heads * VALUE_WIDTH + e, e < VALUE_WIDTH, 0.0)
        mixed = tl.dot(weights.to(value.dtype), value, mixed * fade[:, None], "ieee")
        top, total = higher, total * fade + tl.sum(weights, 1)

    total = tl.maximum(total, 1.0)  # a split may have no keys
    if IS_SPLIT:
        pairs = pairs * tl.num_programs(2) + split
        tl.store(sums + pairs, top + tl.log(total), is_live)
    targets = outputs + pairs[:, None] * VALUE_WIDTH + e
    tl.store(targets, mixed / total[:, None], is_live[:, None] & (e < VALUE_WIDTH))


@triton.jit
def join_splits(
    parts, sums, outputs, splits, VALUE_WIDTH: tl.constexpr, S: tl.constexpr, E: tl.constexpr
):
    """Write the mean of one head's parts, weighted by their log-sum-exps."""
    pair, s, e = tl.program_id(0), tl.arange(0, S), tl.arange(0, E)
    logs = tl.load(sums + pair * splits + s, s < splits, float("-inf"))
    weights = tl.exp(logs - tl.max(logs, 0))
    sources = parts + (pair * splits + s)[:, None] * VALUE_WIDTH + e[None, :]
    loaded = tl.load(sources, (s < splits)[:, None] & (e < VALUE_WIDTH)[None, :], 0.0)
    mixed = tl.sum(loaded * weights[:, None], 0) / tl.sum(weights, 0)
    tl.store(outputs + pair * VALUE_WIDTH + e, mixed, e < VALUE_WIDTH)


class TritonKernel:
    """The attention of one pass; see ``Kernel``.

    Args:
        layout: the five fields of a ``Layout``, on the card.
        cut_tiles: returns ``Layout.cut_tiles`` on the card.
        decodes: each text has one new token.
    """

    def __init__(
        self, layout: list[Tensor | None], cut_tiles: Callable[[int], Tensor], *, decodes: bool
    ) -> None:
        self._layout, self._cut_tiles, self._decodes = layout, cache(cut_tiles), decodes

    @classmethod
    def of(cls, layout: Layout, device: torch.device) -> Self:
        """Return the kernel for a pass that is laid out on the host."""
        fields = [None if part is None else torch.from_numpy(part).to(device) for part in layout]
        return cls(
            fields, lambda size: torch.from_numpy(layout.cut_tiles(size)).to(device), decodes=False
        )

    def __call__(
        self, queries: Tensor, keys: Tensor, values: Tensor, cache: LayerCache, scoring: Scoring
    ) -> Tensor:
        """Store the new keys and values, and return the output."""
        if scoring.sinks is not None:
            raise NotImplementedError("the kernel has no attention sinks")
        (count, heads, width), (_, key_heads, value_width) = queries.shape, values.shape
        sizes = key_heads * width, key_heads * value_width
        store_token[(count,)](keys, values, *cache, *self._layout[:3], *sizes, _pad(max(sizes)))

        group, is_wide = heads // key_heads, width > 128 or queries.itemsize > 2
        rows = max(_pad(group), 16 if self._decodes else 32 if is_wide else 128)
        bounds = self._cut_tiles(rows // group)
        splits = min(max(_PROGRAMS // (count * key_heads), 1), MOST_SPLITS) if self._decodes else 1
        parts = outputs = queries.new_empty(count, heads, value_width)
        sums = None
        if splits > 1:
            parts = queries.new_empty((count, heads, splits, value_width), dtype=torch.float32)
            sums = parts.new_empty(count, heads, splits)
        attend_tile[len(bounds) - 1, key_heads, splits](
            *(queries, *cache, parts, sums, *self._layout, bounds, scoring.scale),
            **{"GROUP": group, "KEY_HEADS": key_heads, "WIDTH": width, "VALUE_WIDTH": value_width},
            **{"WINDOW": scoring.window, "SOFTCAP": scoring.softcap},
            **{"IS_TRIE": self._layout[3] is not None, "IS_SPLIT": splits > 1},
            **{"M": rows, "N": 32 if is_wide else 64, "D": _pad(width), "E": _pad(value_width)},
            num_warps=8 if rows >= 128 else 4,
        )
        if splits > 1:
            padded = MOST_SPLITS, _pad(value_width)
            join_splits[(count * heads,)](parts, sums, outputs, splits, value_width, *padded)
        return outputs


def _pad(size: int) -> int:
    """Return the next size that a Triton block can have."""
    return max(1 << (size - 1).bit_length(), 16)
