"""Paged attention inside transformers' own layers, and its plain kernel.

A page holds one token, and is called a slot here. The n-th call of attention in a pass uses the
n-th pair of tensors of the cache. These take their shapes from the first keys and values that they
get, so nothing here knows an architecture.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from itertools import count
from typing import Any, NamedTuple, Protocol

import numpy as np
import torch
from torch import Tensor
from torch.nn.functional import scaled_dot_product_attention
from transformers import AttentionInterface

from pz_agents.models.network.reply_trees import Integers
from pz_agents.models.network.trie_layers import attend_block
from pz_agents.types import Ids

ATTENTION = "pz_paged"
"""The name under which transformers knows this attention."""

_TILE_TOKENS = 256
"""Most tokens of a text that the plain kernel lets attend together."""

_GATHERED_KEYS = {True: 2**12, False: 2**16}
"""Most keys that the plain kernel gathers for several tiles, on a CPU and elsewhere."""

_FREE_SCORES = 1024
"""Padding a tile to so many scores costs less than a call of its own."""


class Layout(NamedTuple):
    """Where the T tokens of a pass stand in their texts, and these texts' S slots.

    slots: [S] of each text in turn. starts: [T] where a token's text begins in ``slots``.
    columns: [T] a token's index in its text; it sees the columns up to its own.
    ends, positions: [S] only if texts end in tries: the column behind each entry's last
        descendant, from which on it is hidden, and its position. Else that is its column.
    """

    slots: Ids
    starts: Integers
    columns: Integers
    ends: Integers | None = None
    positions: Integers | None = None

    def cut_tiles(self, size: int) -> Integers:
        """Return the bounds [n + 1] of runs of at most ``size`` tokens of one text."""
        tokens = np.arange(len(self.starts))
        firsts = np.maximum.accumulate(np.where(np.diff(self.starts, prepend=-1), tokens, 0))
        return np.append(np.flatnonzero((tokens - firsts) % size == 0), len(tokens))


class Scoring(NamedTuple):
    """How a layer scores keys. 0 is no ``window`` and no ``softcap``; ``sinks`` have no value."""

    scale: float
    window: int
    softcap: float
    sinks: Tensor | None


class LayerCache(NamedTuple):
    """The keys and the values [slots, key heads, width] of one layer."""

    keys: Tensor
    values: Tensor


class Kernel(Protocol):
    """The attention of one pass."""

    def __call__(
        self, queries: Tensor, keys: Tensor, values: Tensor, cache: LayerCache, scoring: Scoring
    ) -> Tensor:
        """Store the new keys and values; return the output. All are [T, their heads, width]."""


class KVCache:
    """The keys and values of all layers, in ``size`` slots. ``moves`` counts their allocations."""

    def __init__(self) -> None:
        self.size = self.moves = 0
        self._layers: list[LayerCache] = []

    @property
    def slot_bytes(self) -> int:
        """The memory of one slot in all layers that a pass has used."""
        return sum(part[0].nbytes for layer in self._layers for part in layer)

    def resize(self, size: int, kept: int) -> None:
        """Have ``size`` slots, of which the first ``kept`` stay as they are."""
        self.moves += 1
        if not kept:
            self._layers.clear()
        for number, layer in enumerate(self._layers):
            self._layers[number] = _allocate(size, *layer)
            for new, old in zip(self._layers[number], layer, strict=True):
                new[:kept] = old[:kept]
        self.size = size  # last, since memory may run out

    @contextmanager
    def attend_by(self, kernel: Kernel) -> Iterator[None]:
        """Let one pass of a network attend to this cache."""
        numbers = count()

        def attend(queries: Tensor, keys: Tensor, values: Tensor, scoring: Scoring) -> Tensor:
            if (number := next(numbers)) == len(self._layers):
                self._layers.append(_allocate(self.size, keys, values))
            return kernel(queries, keys, values, self._layers[number], scoring)

        with _active.set(attend):
            yield


def _allocate(size: int, keys: Tensor, values: Tensor) -> LayerCache:
    return LayerCache(*(part.new_empty(size, *part.shape[1:]) for part in (keys, values)))


class _Block(NamedTuple):
    """B tiles, padded to Q ``tokens`` [B, Q] and K ``entries`` [B, K] of ``Layout.slots``."""

    tokens: Integers
    entries: Integers


class PlainKernel:
    """Attends by SDPA to gathered keys. Tiles of about equal size share a call."""

    def __init__(self, layout: Layout, device: torch.device) -> None:
        self._layout, self._device = layout, device
        self._blocks = list(_group_tiles(layout, _GATHERED_KEYS[device.type == "cpu"]))
        self._targets = self._send(layout.slots[layout.starts + layout.columns].astype(np.int64))
        self._tokens = [self._send(block.tokens) for block in self._blocks]
        self._slots = [self._send(layout.slots[block.entries].ravel()) for block in self._blocks]
        padded = np.concatenate([block.tokens.ravel() for block in self._blocks])
        self._outputs = self._send(np.unique(padded, return_index=True)[1])
        self._masks: dict[int, list[Tensor]] = {}

    def __call__(
        self, queries: Tensor, keys: Tensor, values: Tensor, cache: LayerCache, scoring: Scoring
    ) -> Tensor:
        """Store the new keys and values, and return the output; see ``Kernel``."""
        cache.keys.index_copy_(0, self._targets, keys)
        cache.values.index_copy_(0, self._targets, values)
        if (window := scoring.window) not in self._masks:
            self._masks[window] = [self._find_visible(block, window) for block in self._blocks]
        outputs = []
        for tokens, slots, seen in zip(self._tokens, self._slots, self._masks[window], strict=True):
            gathered = (x.index_select(0, slots).view(len(seen), -1, *x.shape[1:]) for x in cache)
            parts = (part.transpose(1, 2) for part in (queries[tokens], *gathered))
            outputs.append(_attend_tiles(seen, scoring, *parts).transpose(1, 2).flatten(0, 1))
        return torch.cat(outputs).index_select(0, self._outputs)

    def _find_visible(self, block: _Block, window: int) -> Tensor:
        """Return which keys [B, 1, Q, K] each token of a block sees."""
        _, starts, columns, ends, positions = self._layout
        own, others = columns[block.tokens][..., None], np.arange(block.entries.shape[1])
        seen = others <= own
        if ends is not None and positions is not None:
            seen &= own < ends[block.entries][:, None]
            own = positions[(starts + columns)[block.tokens]][..., None]
            others = positions[block.entries][:, None]
        if window:
            seen &= own - window < others
        return self._send(seen[:, None])

    def _send(self, array: np.ndarray) -> Tensor:
        return torch.from_numpy(array).to(self._device)


def _group_tiles(layout: Layout, most_keys: int) -> Iterator[_Block]:
    """Yield all tiles, the largest first. A block holds those that padding at most doubles."""
    bounds = layout.cut_tiles(_TILE_TOKENS)
    firsts, counts, lengths = bounds[:-1], np.diff(bounds), layout.columns[bounds[1:] - 1] + 1
    order = np.lexsort((-lengths, -counts))
    while len(order):
        widths = np.maximum.accumulate(lengths[order])
        scores = counts[order[0]] * widths
        fits = (scores <= 2 * (counts * lengths)[order]) | (scores <= _FREE_SCORES)
        fits &= np.arange(1, len(order) + 1) * widths <= most_keys
        size = max(int(np.append(fits, False).argmin()), 1)
        tiles, order = order[:size, None], order[size:]
        tokens = firsts[tiles] + np.minimum(np.arange(counts[tiles[0, 0]]), counts[tiles] - 1)
        columns = np.minimum(np.arange(widths[size - 1]), lengths[tiles] - 1)
        yield _Block(tokens, layout.starts[firsts[tiles]] + columns)


def _attend_tiles(seen: Tensor, scoring: Scoring, *parts: Tensor) -> Tensor:
    """Return the output [B, heads, Q, width] for queries, keys and values of that form."""
    (queries, keys, values), (scale, _, softcap, sinks) = parts, scoring
    if softcap or sinks is not None:
        rows = zip(seen[:, 0], *(part[:, None] for part in parts), strict=True)
        return torch.cat([attend_block(m, scale, softcap, q, k, v, sinks) for m, q, k, v in rows])
    if queries.shape[2] > 1:
        return attend_block(seen, scale, None, queries, keys, values)
    # Heads that share their keys go in as queries of one head, so that no key is copied.
    grouped = queries.reshape(*keys.shape[:2], -1, keys.shape[-1])
    mixed = scaled_dot_product_attention(grouped, keys, values, seen, scale=scale)
    return mixed.reshape(*queries.shape[:3], -1)


_active: ContextVar[Any] = ContextVar("paged_attention")


def _attend_next(
    queries: Tensor,
    keys: Tensor,
    values: Tensor,
    scale: float,
    window: int,
    softcap: float,
    sinks: Tensor | None,
) -> Tensor:
    mixed: Tensor = _active.get()(queries, keys, values, Scoring(scale, window, softcap, sinks))
    return mixed


# A compiled layer sees neither its cache nor the kernel, so all layers share their code.
_opaque = torch.library.custom_op(f"{ATTENTION}::attend", _attend_next, mutates_args=())
_opaque.register_fake(lambda q, k, v, *_: q.new_empty(*q.shape[:2], v.shape[2]))


def _attend(
    layer: Any,
    queries: Tensor,
    keys: Tensor,
    values: Tensor,
    unused_mask: None,
    *,
    scaling: float | None = None,
    sliding_window: int | None = None,
    softcap: float | None = None,
    s_aux: Tensor | None = None,
    **_: Any,
) -> tuple[Tensor, None]:
    """Return attention [1, T, heads, width] for queries, keys and values [1, heads, T, width]."""
    scale = queries.shape[-1] ** -0.5 if scaling is None else scaling
    q, k, v = (x[0].transpose(0, 1).to(values.dtype).contiguous() for x in (queries, keys, values))
    attend = _opaque if torch.compiler.is_compiling() else _attend_next
    return attend(q, k, v, scale, sliding_window or 0, softcap or 0.0, s_aux)[None], None


AttentionInterface.register(ATTENTION, _attend)
