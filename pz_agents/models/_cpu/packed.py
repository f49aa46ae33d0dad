"""Conversations without padding, and what they have in common read once: the fast way on a CPU.

The new tokens of all rows go through the network as one sequence, and each attends to the keys of
its own row, which stay where they are. A padded batch would pay for the longest observation in
every row, and copy all keys for each token. On a GPU, or with a toy model, that costs less than the
one call of attention a row that is made here.

``Packed`` samples so. ``packed_states`` is the learner's pass, with gradient: a task's rollouts
are the same up to the first token in which they part, and all tasks begin with one instruction.
Where pz's own kernels fit the network, ``_cpu`` does both in their place.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import pairwise
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor
from torch.nn.functional import scaled_dot_product_attention
from transformers import AttentionInterface, PreTrainedModel

from pz_agents.models import _cpu
from pz_agents.models.network.candidates import keeps_conversations
from pz_agents.models.network.conversations import Prefix, shared_length
from pz_agents.models.network.reply_trees import Integers, ReplyTree, TreeRow
from pz_agents.types import Ids

ARCHITECTURES = ("llama", "qwen2", "qwen3")
"""Those that are tested to know of other tokens through attention and positions alone."""

LEAST_WIDTH = _cpu.LEAST_WIDTH
"""Of the hidden states of a network that is no toy."""

_SPARE = 256
"""Most tokens that a new buffer has room for beyond the need, so that it is seldom copied."""

_ATTENTION = "pz_packed"

_BLOCK = 128
"""Queries whose scores are computed together in ``_attend_in_blocks``."""

_MOST_KEYS = 2048
"""Of a row that attends in blocks: its attention weights are kept for the gradients, and then take
about as much memory as all else that its tokens leave."""

_KEYS_A_TOKEN = 8
"""The keys and values of so many tokens take no more memory than all that one token leaves for the
gradients, where every head has keys of its own."""


def packs(network: Any) -> bool:
    """Return whether ``Packed`` is right for a network, and faster than a padded batch."""
    return (
        isinstance(network, PreTrainedModel)
        and network.device.type == "cpu"
        and not any(getattr(part, "gradient_checkpointing", False) for part in network.modules())
        and network.config.model_type in ARCHITECTURES
        and network.config.hidden_size >= LEAST_WIDTH
        and keeps_conversations(network)
    )


class Packed:
    """Reads prompts, and then what is sampled after them.

    Rows that have read the same so far share one buffer of keys and values, and read as one row.

    Args:
        network: one that ``packs``.
        prompts: B of [P] ids.
        prefixes: what ``prefix`` gave of each prompt's beginning; None: nothing.

    Attributes:
        logits: [V] of each row, for the token that follows what it has read.
    """

    def __init__(
        self, network: Any, prompts: Sequence[Ids], prefixes: Sequence[Prefix | None]
    ) -> None:
        self._network = network
        config = network.config
        width = getattr(config, "head_dim", config.hidden_size // config.num_attention_heads)
        shape = (config.num_hidden_layers, 2, config.num_key_value_heads, 0, width)
        self._buffers = [torch.empty(shape, dtype=_product_type(network))] * len(prompts)
        self._lengths = [0] * len(prompts)
        self.logits: dict[int, Tensor] = {}
        for row, prefix in enumerate(prefixes):
            if prefix is not None and prefix.buffer is not None:
                self._buffers[row], self._lengths[row] = prefix.buffer, len(prefix.ids)
        new = [row for row, length in enumerate(self._lengths) if not length]
        opening = min(shared_lengths([prompts[row] for row in new])[1:], default=0)
        self.read({row: prompts[row][:opening] for row in new})
        self.read({row: ids[self._lengths[row] :] for row, ids in enumerate(prompts)})

    def read(self, new: Mapping[int, Ids]) -> None:
        """Read further ids [N] of some rows, and renew their ``logits``; N may be 0."""
        alike: dict[tuple[int, bytes], list[int]] = {}
        for row, ids in new.items():
            if len(ids):
                alike.setdefault((id(self._buffers[row]), ids.tobytes()), []).append(row)
        if not alike:
            return
        texts = [new[rows[0]] for rows in alike.values()]
        sizes = [*map(len, texts)]
        buffers, spans = zip(*map(self._make_room, alike.values(), sizes), strict=True)

        def known(layer: int, pairs: Tensor) -> Iterator[Tensor]:
            parts = pairs.split_with_sizes(sizes, 2)
            for buffer, span, pair in zip(buffers, spans, parts, strict=True):
                whole = buffer[layer, :, :, : span.stop]
                whole[:, :, span.start :] = pair
                yield whole

        input_ids = torch.from_numpy(np.concatenate(texts)).long()[None]
        lasts = torch.tensor(sizes).cumsum(0) - 1
        output = _call(self._network, spans, known, input_ids=input_ids, logits_to_keep=lasts)
        for rows, logits in zip(alike.values(), output.logits[0], strict=True):
            # A view would keep the logits of all rows alive for as long as one that has ended.
            self.logits |= dict.fromkeys(rows, logits.clone())

    def prefix(self, row: int, ids: Ids) -> Prefix:
        """Return what was computed for ``ids`` [L], which a row has read."""
        return Prefix(ids, (), self._buffers[row])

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


def packed_size(rows: Sequence[Ids]) -> int:
    """Return the memory that ``packed_states`` takes for rows in this order, in tokens."""
    saved = sum(shared - math.ceil(shared / _KEYS_A_TOKEN) for shared in shared_lengths(rows))
    return sum(map(len, rows)) - saved


def packed_batches(rows: Sequence[Ids], budget: int) -> list[NDArray[np.intp]]:
    """Return which rows go together, each behind the one that it has most in common with.

    ``budget`` is the greatest ``packed_size`` of a batch; a longer row goes alone. 0: no limit.
    """
    batches: list[list[int]] = []
    size = 0
    for number in sorted(range(len(rows)), key=lambda number: rows[number].tobytes()):
        if batches:
            before = rows[batches[-1][-1]]
            size += packed_size([before, rows[number]]) - len(before)
        if not batches or size > budget > 0:
            batches.append([])
            size = len(rows[number])
        batches[-1].append(number)
    return [np.array(batch, np.intp) for batch in batches]


def packed_states(network: Any, where: Tensor, input_ids: Tensor) -> Tensor:
    """Return the last hidden states [N, H] at some positions, with gradient.

    What a row shares with the row before it is computed once, and nothing behind its last position.

    Args:
        network: one that ``packs``. Its layers must not be computed again for the gradients.
        where: [B, L] with N > 0 True entries.
        input_ids: [B, L], padded on the right.
    """
    ends = (where * torch.arange(1, where.shape[1] + 1)).amax(1, keepdim=True)
    rows = [ids[:end] for ids, (end,) in zip(input_ids.numpy(), ends.tolist(), strict=True)]
    starts = torch.tensor(shared_lengths(rows))[:, None]
    positions = torch.arange(where.shape[1]).expand_as(where)
    new = (starts <= positions) & (positions < ends)
    # Where each token stands in the one sequence: a shared one where the nearest above it does.
    places = (new * new.flatten().cumsum(0).view_as(new)).cummax(0).values - 1
    reads = starts < ends
    seen = places[reads & (positions < ends)]
    spans = [*map(range, starts[reads].tolist(), ends[reads].tolist())]
    if compiles(network):
        from pz_agents.models._cpu.learning import Packing, compute_states

        owners = np.repeat(np.arange(len(spans)), [*map(len, spans)])
        bounds = np.cumsum([0, *(span.stop for span in spans)])
        slots, no_trees = positions[new].numpy(), np.empty(0, np.int64)
        packing = Packing(slots, slots, owners, seen.numpy(), bounds, no_trees)
        return compute_states(network, input_ids[new], packing, places[where])

    def known(layer: int, pairs: Tensor) -> Sequence[Tensor]:
        return pairs.index_select(2, seen).split_with_sizes([span.stop for span in spans], 2)

    output = _call(network.base_model, spans, known, input_ids=input_ids[new][None])
    states: Tensor = output.last_hidden_state[0].index_select(0, places[where])
    return states


def compiles(network: Any) -> bool:
    """Return whether pz's own kernels make the learner's pass of a network that ``packs``."""
    return torch.get_num_threads() == 1 and _cpu.is_enabled() and _cpu.is_supported(network)


def tree_states(network: Any, rows: Sequence[TreeRow], where: NDArray[np.int64]) -> Tensor:
    """Return the last hidden states [M, H] at ``where`` [M, 2], rows and columns, with gradient.

    For the kernel, a trunk is one row, and each tree is another with the trunk up to its turn.
    What several trunks begin with is computed once, and so are the trees within that part.
    """
    from pz_agents.models._cpu.learning import Packing, compute_states

    parts: list[tuple[Any, ...]] = []  # ids, positions, slots, seen and parents of each kernel row
    count = 0

    def add(ids: Any, before: Integers, tree: ReplyTree | None = None) -> Integers:
        """Append a chain or a tree behind the tokens ``before``; return where its tokens are."""
        nonlocal count
        places, slots = count + np.arange(len(ids)), len(before) + np.arange(len(ids))
        count += len(ids)
        seen, root = np.append(before, places), len(before) - 1
        if tree is None:
            parts.append((ids, slots, slots, seen, np.full(len(ids), -1)))
        else:
            parts.append((ids, root + tree.depths, slots, seen, seen[root + tree.parents]))
        return places

    columns: dict[int, Integers] = {}
    last, trunk = np.empty(0, np.int32), np.empty(0, np.int64)
    trees: dict[tuple[int, bytes, bytes], Integers] = {}
    for index in sorted(range(len(rows)), key=lambda index: rows[index].trunk.tobytes()):
        row = rows[index]
        shared = shared_length(last, row.trunk)
        new, last = row.trunk[shared:], row.trunk
        trunk = np.append(trunk[:shared], add(new, trunk[:shared]))
        columns[index] = trunk
        for start, tree in row.trees:
            key = (int(trunk[start - 1]), tree.ids.tobytes(), tree.parents.tobytes())
            if key not in trees:
                trees[key] = add(tree.ids, trunk[:start], tree)
            columns[index] = np.append(columns[index], trees[key])
    ids, positions, slots, seen, parents = zip(*parts, strict=True)
    packing = Packing(
        positions=np.concatenate(positions),
        slots=np.concatenate(slots),
        rows=np.repeat(np.arange(len(slots)), [*map(len, slots)]),
        seen=np.concatenate(seen),
        starts=np.cumsum([0, *map(len, seen)]),
        parents=np.concatenate(parents),
    )
    wanted = torch.tensor([columns[row][column] for row, column in where.tolist()])
    sequence = torch.from_numpy(np.concatenate(ids, dtype=np.int64))
    return compute_states(network, sequence, packing, wanted)


def _call(
    network: Any, rows: Sequence[range], known: Callable[..., Iterable[Tensor]], **inputs: Any
) -> Any:
    """Return a network's output for the new tokens of some rows, as one sequence of N.

    Args:
        network: one that ``packs``, or its body.
        rows: the positions of each row's new tokens.
        known: from a layer's number and the new keys and values [2, heads, N, width] to all that
            each row has.
        inputs: ``input_ids`` [1, N], and others of the network.
    """
    # Made once for all layers, each of which would keep its own mask for the gradients.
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
    dtype, config = _product_type(network), network.config
    if torch.is_grad_enabled() and dtype is torch.bfloat16 and row.stop <= _MOST_KEYS:
        heads = config.num_attention_heads // config.num_key_value_heads
        blocks = [row[first : first + _BLOCK] for first in range(0, len(row), _BLOCK)]
        masks = [_mask(block, dtype).repeat_interleave(heads, 0) for block in blocks]
        return partial(_attend_in_blocks, masks=masks)
    causal = {"attn_mask": _mask(row, dtype)} if row.start else {"is_causal": True}
    return partial(scaled_dot_product_attention, enable_gqa=True, **causal)


def _attend_once(query: Tensor, keys: Tensor, values: Tensor, scale: float) -> Tensor:
    """Attend with one token: heads that share their keys go in as queries of one head."""
    grouped = query.reshape(1, keys.shape[1], -1, query.shape[-1])
    return scaled_dot_product_attention(grouped, keys, values, scale=scale).reshape(query.shape)


def _attend_in_blocks(
    queries: Tensor, keys: Tensor, values: Tensor, scale: float, masks: Sequence[Tensor]
) -> Tensor:
    """Attend by plain products: on a CPU, torch's fused kernel is no quicker in bfloat16.

    ``masks`` has one for each block of queries, [queries x heads that share keys, keys seen].
    """
    keys, values = keys[0].to(masks[0].dtype), values[0].to(masks[0].dtype)
    grouped = torch.unflatten(queries[0], 0, (len(keys), -1)).transpose(1, 2)
    results = []
    for block, mask in zip(torch.split(grouped, _BLOCK, 1), masks, strict=True):
        seen = mask.shape[1]
        scores = torch.baddbmm(mask, block.flatten(1, 2), keys[:, :seen].mT, alpha=scale)
        results.append(torch.bmm(scores.softmax(-1), values[:, :seen]).view(block.shape))
    return torch.cat(results, 1).transpose(1, 2).reshape(queries.shape)


def _mask(row: range, dtype: torch.dtype) -> Tensor:
    """Return [positions, keys up to the last of them]: 0 where a key is seen, else -inf."""
    return torch.full((len(row), row.stop), -torch.inf, dtype=dtype).triu_(row.start + 1)


def _product_type(network: Any) -> torch.dtype:
    """Return the type in which the network's matrix products are computed now."""
    dtype: torch.dtype = network.dtype
    return torch.get_autocast_dtype("cpu") if torch.is_autocast_enabled("cpu") else dtype


AttentionInterface.register(_ATTENTION, _attend)
