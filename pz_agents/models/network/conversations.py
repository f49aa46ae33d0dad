"""Keys and values of live conversations, kept from one turn to the next.

A conversation only grows at its end, so what its last turn computed is the beginning of what the
next one needs. Rows of a batch may have kept different lengths: their keys are put side by side,
padded on the left, and the tokens that are new are padded on the left as well; the attention mask
leaves all padding out, and positions count what it shows. The numbers are those of a whole pass, up
to the rounding of matrix products of another size.
"""

import math
from bisect import bisect_left, insort
from collections import Counter, OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

import numpy as np
import torch
from torch import Tensor
from transformers.cache_utils import DynamicCache

from pz_agents.models._scoring import PREFIX_BYTES
from pz_agents.types import Ids, shared_length


@dataclass(frozen=True, slots=True, eq=False)
class Prefix:
    """What was computed for the ids [L] of a prompt's beginning.

    layers: keys and values, [heads, L, width] each.
    buffer: [layers, 2, heads, L or more, width], which holds them where rows are packed; one who
        goes on from here may write behind the first L.
    """

    ids: Ids
    layers: Sequence[tuple[Tensor, Tensor]]
    buffer: Tensor | None = None

    @property
    def size(self) -> int:
        """Bytes of keys and values, with the spare room of their buffer."""
        if self.buffer is not None:
            return self.buffer.numel() * self.buffer.element_size()
        return sum(part.numel() * part.element_size() for pair in self.layers for part in pair)

    def cut(self, length: int) -> Prefix:
        """Return the prefix of the first ``length`` tokens; a shorter one has no buffer."""
        if length == len(self.ids):
            return self
        layers = [(keys[:, :length], values[:, :length]) for keys, values in self.layers]
        return Prefix(self.ids[:length], layers)


class _Kept(Protocol):
    @property
    def ids(self) -> Ids: ...

    @property
    def size(self) -> int: ...


class Conversations[Prefix: _Kept]:
    """The prefixes that a model has read with its present weights.

    Args:
        most_bytes: of all prefixes together.
        most_prefixes: how many are kept; None: as many as fit.
    """

    def __init__(self, most_bytes: int = PREFIX_BYTES, most_prefixes: int | None = None) -> None:
        self._most = most_bytes
        self._most_prefixes = math.inf if most_prefixes is None else most_prefixes
        self._size = 0
        self._prefixes: OrderedDict[bytes, Prefix] = OrderedDict()
        self._sorted_keys: list[bytes] = []
        self._lengths: Counter[int] = Counter()

    def find(self, ids: Ids) -> Prefix | None:
        """Return the longest prefix of ``ids`` that leaves a token to read, if there is one."""
        for length in sorted(self._lengths, reverse=True):
            if length < len(ids) and (prefix := self._prefixes.get(_to_key(ids[:length]))):
                return prefix
        return None

    def find_closest(self, ids: Ids) -> tuple[Prefix | None, int]:
        """Return the prefix that shares most tokens with ``ids[:-1]``, and how many."""
        closest, most = None, 0
        # In sorted order, the key with the longest common beginning is a neighbour.
        index = bisect_left(self._sorted_keys, _to_key(ids[:-1]))
        for key in self._sorted_keys[max(index - 1, 0) : index + 1]:
            prefix = self._prefixes[key]
            if (shared := shared_length(prefix.ids, ids[:-1])) > most:
                closest, most = prefix, shared
        return closest, most

    def keep(self, prefix: Prefix) -> None:
        """Keep what a conversation may go on from; what was kept longest ago makes room."""
        self.forget(prefix)
        key = _to_key(prefix.ids)
        self._prefixes[key] = prefix
        insort(self._sorted_keys, key)
        self._size += prefix.size
        self._lengths[len(prefix.ids)] += 1
        while self._size > self._most or len(self._prefixes) > self._most_prefixes:
            self.forget(next(iter(self._prefixes.values())))

    def forget_continued(self, matches: Sequence[tuple[Prefix | None, int]]) -> None:
        """Forget each prefix of which a new prompt shares more than half; see ``find_closest``."""
        for prefix, shared in matches:
            if prefix and 2 * shared > len(prefix.ids):
                self.forget(prefix)

    def forget(self, prefix: Prefix) -> None:
        """Forget a conversation that has gone on."""
        key = _to_key(prefix.ids)
        if known := self._prefixes.pop(key, None):
            del self._sorted_keys[bisect_left(self._sorted_keys, key)]
            self._size -= known.size
            self._lengths[len(known.ids)] -= 1
            if not self._lengths[len(known.ids)]:
                del self._lengths[len(known.ids)]


def _to_key(ids: Ids) -> bytes:
    return np.asarray(ids, np.int32).tobytes()


@dataclass(frozen=True, slots=True, eq=False)
class Batch:
    """What a network reads: ids and mask [B, C + N], the first C columns being in ``cache``."""

    ids: Tensor
    mask: Tensor
    cache: DynamicCache


def join(prompts: Sequence[Ids], prefixes: Sequence[Prefix | None], padding: int) -> Batch:
    """Return prompts as a batch that goes on from what was kept of each.

    Args:
        prompts: B of [P] ids.
        prefixes: what was kept of each prompt's beginning; None: nothing.
        padding: an id for places that nothing sees.
    """
    lengths = [len(prefix.ids) if prefix else 0 for prefix in prefixes]
    width = max(lengths)
    total = width + max(len(ids) - n for ids, n in zip(prompts, lengths, strict=True))
    ids = np.full((len(prompts), total), padding, np.int64)
    mask = np.zeros((len(prompts), total), np.int64)
    for row, (prompt, length) in enumerate(zip(prompts, lengths, strict=True)):
        for part, end in ((prompt[:length], width), (prompt[length:], total)):
            ids[row, end - len(part) : end] = part
            mask[row, end - len(part) : end] = 1
    cache = DynamicCache()
    for number, pair in enumerate(next((prefix.layers for prefix in prefixes if prefix), ())):
        parts = [part.new_zeros(len(prompts), len(part), width, part.shape[-1]) for part in pair]
        for row, prefix in enumerate(prefixes):
            for tensor, kept in zip(parts, prefix.layers[number] if prefix else (), strict=False):
                tensor[row, :, width - kept.shape[1] :] = kept
        cache.update(*parts, number)
    return Batch(torch.from_numpy(ids), torch.from_numpy(mask), cache)


def split(batch: Batch, row: int, ids: Ids) -> Prefix:
    """Return what the cache holds of ``ids`` [L]: a row's prompt and what was sampled after it.

    Fewer ids than the prompt has mean its beginning.
    """
    places = batch.mask[row].nonzero()[:, 0]
    new = torch.arange(batch.mask.shape[1], batch.mask.shape[1] + max(len(ids) - len(places), 0))
    places = torch.cat([places, new.to(places.device)])[: len(ids)]
    layers = [
        (layer.keys[row, :, places], layer.values[row, :, places]) for layer in batch.cache.layers
    ]
    return Prefix(ids, layers)
