"""Conversations without padding, and what they have in common read once: the fast way on a CPU.

The new tokens of all rows go through the network as one sequence, and each attends to the keys of
its own row, which stay where they are. A padded batch would pay for the longest observation in
every row, and copy all keys for each token. On a GPU, or with a toy model, that costs less than the
one call of attention a row that is made here.

``Packed`` samples so. Where pz's own kernels fit the network, ``_cpu.sampler`` takes its place.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import pairwise
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.nn.functional import scaled_dot_product_attention
from transformers import AttentionInterface, PreTrainedModel

from pz_agents.models import _cpu
from pz_agents.models.network.candidates import keeps_conversations
from pz_agents.models.network.conversations import Prefix
from pz_agents.types import Ids, shared_length

ARCHITECTURES = ("llama", "qwen2", "qwen3", "smollm3")
"""Those that are tested to know of other tokens through attention and positions alone."""

_SPARE = 256
"""Most tokens that a new buffer has room for beyond the need, so that it is seldom copied."""

_PASS_TOKENS = 1024
"""Most tokens that are prefilled in one pass, which bounds the memory of the activations."""

_ATTENTION = "pz_packed"


def packs(network: Any) -> bool:
    """Return whether ``Packed`` is right for a network, and faster than a padded batch."""
    return (
        isinstance(network, PreTrainedModel)
        and network.device.type == "cpu"
        and not any(getattr(part, "gradient_checkpointing", False) for part in network.modules())
        and network.config.model_type in ARCHITECTURES
        and network.config.hidden_size >= _cpu.LEAST_WIDTH
        and keeps_conversations(network)
    )


class Packed:
    """Reads prompts, and then what is sampled after them.

    Rows that have read the same so far share one buffer of keys and values, and read as one row.

    Args:
        network: one that ``packs``.
        prompts: B of [P] ids.
        prefixes: what ``prefix`` gave of each prompt's beginning; None: nothing. Each is
            set to None once it has been copied, which frees its memory.

    Attributes:
        logits: [V] of each row, for the token that follows what it has read.
    """

    def __init__(self, network: Any, prompts: Sequence[Ids], prefixes: list[Prefix | None]) -> None:
        self._network = network
        config = network.config
        width = getattr(config, "head_dim", config.hidden_size // config.num_attention_heads)
        shape = (config.num_hidden_layers, 2, config.num_key_value_heads, 0, width)
        self._buffers = [torch.empty(shape, dtype=_product_type(network))] * len(prompts)
        self._lengths = [0] * len(prompts)
        self.logits: dict[int, Tensor] = {}
        # Rows that begin with the same cached tokens, or with none, share what follows them too.
        groups: dict[bytes, list[int]] = {}
        for row, prefix in enumerate(prefixes):
            groups.setdefault(prefix.ids.tobytes() if prefix else b"", []).append(row)
        openings: dict[int, Ids] = {}
        for rows in groups.values():
            if prefix := prefixes[rows[0]]:
                self._restore(prefix, rows)
            for row in rows:
                prefixes[row] = None
            end = min(shared_lengths([prompts[row] for row in rows])[1:], default=0)
            openings |= {row: prompts[row][:end] for row in rows}
        self._prefill(openings)
        self._prefill(dict(enumerate(prompts)))

    def _restore(self, prefix: Prefix, rows: Sequence[int]) -> None:
        """Let ``rows``, which have read nothing, continue from ``prefix``."""
        length = len(prefix.ids)
        if prefix.buffer is None:
            buffer, _ = self._make_room(rows, length)
            for layer, pair in enumerate(prefix.layers):
                buffer[layer, :, :, :length] = torch.stack(pair)
            return
        for row in rows:
            self._buffers[row], self._lengths[row] = prefix.buffer, length

    def _prefill(self, prompts: Mapping[int, Ids]) -> None:
        """Read the rest of some rows' prompts, in passes of at most ``_PASS_TOKENS``."""
        unread = {row: ids[self._lengths[row] :] for row, ids in prompts.items()}
        batch: dict[int, Ids] = {}
        room = _PASS_TOKENS
        for rows in self._group_rows(unread):
            ids = unread[rows[0]]
            while len(ids):
                part, ids = ids[:room], ids[room:]
                batch |= dict.fromkeys(rows, part)
                room -= len(part)
                if not room:
                    self.read(batch)
                    batch, room = {}, _PASS_TOKENS
        self.read(batch)

    def _group_rows(self, new: Mapping[int, Ids]) -> list[list[int]]:
        """Return the groups of rows that have the same buffer and the same new ids."""
        alike: dict[tuple[int, bytes], list[int]] = {}
        for row, ids in new.items():
            if len(ids):
                alike.setdefault((id(self._buffers[row]), ids.tobytes()), []).append(row)
        return list(alike.values())

    def read(self, new: Mapping[int, Ids]) -> None:
        """Read further ids [N] of some rows, and renew their ``logits``; N may be 0."""
        alike = self._group_rows(new)
        if not alike:
            return
        texts = [new[rows[0]] for rows in alike]
        sizes = [*map(len, texts)]
        buffers, spans = zip(*map(self._make_room, alike, sizes), strict=True)

        def known(layer: int, pairs: Tensor) -> Iterator[Tensor]:
            parts = pairs.split_with_sizes(sizes, 2)
            for buffer, span, pair in zip(buffers, spans, parts, strict=True):
                whole = buffer[layer, :, :, : span.stop]
                whole[:, :, span.start :] = pair
                yield whole

        input_ids = torch.from_numpy(np.concatenate(texts)).long()[None]
        lasts = torch.tensor(sizes).cumsum(0) - 1
        output = _call(self._network, spans, known, input_ids=input_ids, logits_to_keep=lasts)
        for rows, logits in zip(alike, output.logits[0], strict=True):
            # A view would keep the logits of all rows alive for as long as one that has ended.
            self.logits |= dict.fromkeys(rows, logits.clone())

    def prefix(self, row: int, ids: Ids) -> Prefix:
        """Return what was computed for ``ids`` [L], which a row has read."""
        buffer = self._buffers[row]
        layers = [(keys, values) for keys, values in buffer[:, :, :, : len(ids)]]
        return Prefix(ids, layers, buffer)

    def _make_room(self, rows: Sequence[int], tokens: int) -> tuple[Tensor, range]:
        """Return a buffer that these rows alone have, and the positions of further tokens."""
        buffer, start = self._buffers[rows[0]], self._lengths[rows[0]]
        end = start + tokens
        if buffer.shape[3] < end or sum(buffer is other for other in self._buffers) > len(rows):
            known = buffer[:, :, :, :start]
            buffer = buffer.new_empty(*buffer.shape[:3], end + min(end, _SPARE), buffer.shape[4])
            buffer[:, :, :, :start] = known
        for row in rows:
            self._buffers[row], self._lengths[row] = buffer, end
        return buffer, range(start, end)


def shared_lengths(rows: Sequence[Ids]) -> list[int]:
    """Return with how many tokens each row begins as the row before it does; 0 for the first."""
    return [0, *(shared_length(*pair) for pair in pairwise(rows))] if rows else []


def _call(
    network: Any, rows: Sequence[range], known: Callable[..., Iterable[Tensor]], **inputs: Any
) -> Any:
    """Return a network's output for the new tokens of some rows, as one sequence of N.

    Args:
        network: one that ``packs``.
        rows: the positions of each row's new tokens.
        known: from a layer's number and the new keys and values [2, heads, N, width] to all that
            each row has.
        inputs: ``input_ids`` [1, N], and others of the network.
    """
    ways = [_attention_of(row, network) for row in rows]
    positions = torch.cat([torch.arange(row.start, row.stop) for row in rows])[None]
    inputs |= {"sizes": [*map(len, rows)], "ways": ways, "known": known}
    config = network.config
    usual, config._attn_implementation = config._attn_implementation, _ATTENTION
    try:
        return network(**inputs, position_ids=positions, use_cache=False)
    finally:
        config._attn_implementation = usual


def _attend(
    layer: Any,
    queries: Tensor,
    keys: Tensor,
    values: Tensor,
    unused_mask: None,
    *,
    sizes: list[int],
    ways: Sequence[Callable[..., Tensor]],
    known: Callable[..., Iterable[Tensor]],
    scaling: float,
    **_: Any,
) -> tuple[Tensor, None]:
    """Return attention [1, N, heads, width] for queries, keys and values [1, heads, N, width]."""
    pairs = known(layer.layer_idx, torch.cat([keys, values]))
    rows = zip(ways, queries.split_with_sizes(sizes, 2), pairs, strict=True)
    results = [attend(part, *pair.chunk(2), scale=scaling) for attend, part, pair in rows]
    return torch.cat(results, 2).transpose(1, 2), None


def _attention_of(row: range, network: Any) -> Callable[..., Tensor]:
    """Return the quickest attention for tokens at the positions ``row``, to all up to them."""
    if len(row) == 1:
        return _attend_once
    causal = {"attn_mask": _mask(row, _product_type(network))} if row.start else {"is_causal": True}
    return partial(scaled_dot_product_attention, enable_gqa=True, **causal)


def _attend_once(query: Tensor, keys: Tensor, values: Tensor, scale: float) -> Tensor:
    """Attend with one token: heads that share their keys go in as queries of one head."""
    grouped = query.reshape(1, keys.shape[1], -1, query.shape[-1])
    return scaled_dot_product_attention(grouped, keys, values, scale=scale).reshape(query.shape)


def _mask(row: range, dtype: torch.dtype) -> Tensor:
    """Return [positions, keys up to the last of them]: 0 where a key is seen, else -inf."""
    return torch.full((len(row), row.stop), -torch.inf, dtype=dtype).triu_(row.start + 1)


def _product_type(network: Any) -> torch.dtype:
    """Return the type in which the network's matrix products are computed now."""
    dtype: torch.dtype = network.dtype
    return torch.get_autocast_dtype("cpu") if torch.is_autocast_enabled("cpu") else dtype


AttentionInterface.register(_ATTENTION, _attend)
