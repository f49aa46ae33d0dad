"""Lets a network of transformers read a trie of tokens as one sequence, with gradient.

Layers that mix tokens are replaced for the pass. Attention runs on blocks of nodes, so no mask or
score matrix of the whole sequence exists. Recurrent and convolutional layers (Mamba, Gated
DeltaNet) run on the trie's paths, a few positions at a time, and pass their states on. Both work
on any device and under adapters. ``reads_tries`` tries whether they are right for an architecture.

A card may attend by FlexAttention instead, and run compiled layers (``_gpu/``).
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from contextvars import ContextVar
from functools import cache, cached_property, partial
from typing import Any, NamedTuple, cast
from weakref import WeakKeyDictionary, WeakSet

import numpy as np
import torch
from torch import Tensor
from torch.nn.functional import scaled_dot_product_attention
from torch.utils.checkpoint import checkpoint
from transformers import AttentionInterface

from pz_agents.models.network.architecture import (
    CACHE,
    FAILURES,
    agree,
    decoder_layers,
    dense_layers,
    once,
    passes,
    some_ids,
)
from pz_agents.models.network.reply_trees import TreeRow, reply_tree
from pz_agents.models.network.tries import Trie, merge_rows

_QUERIES = {"cpu": 256, "cuda": 1024}
"""Nodes that attend together."""

_LEAST_QUERIES = 64
"""Those in a trie of short texts on a CPU, where most of a larger block would be masked."""

_SHORT_DEPTH = 1024
"""Mean depth up to which a trie's texts are short: a CPU then keeps the keys of every block."""

_STRIDE = 32
"""Positions that a recurrent layer reads in one call."""

_active: ContextVar[TrieLayers | None] = ContextVar("trie_layers", default=None)

_Parts = tuple[list[Any], WeakSet[Any], WeakSet[Any]]

_parts: WeakKeyDictionary[Any, _Parts] = WeakKeyDictionary()
"""What ``_find_parts`` has found. The sets are weak: a sharded layer refers to its network."""


class _Block(NamedTuple):
    """Consecutive nodes, and the nodes [K] whose keys they may see."""

    nodes: slice
    keys: Tensor


class TrieLayers:
    """The replacements of a network's attention and recurrent layers for one trie.

    Args:
        network: of transformers.
        trie: what it reads.
        device: where it computes.
        fast: attend by FlexAttention. The inputs then end with nodes that fill up its last block.
        compiles: with ``fast``, run compiled decoder layers where they have no experts or mixers.

    Attributes:
        inputs: ``input_ids`` and ``position_ids`` [1, N] of the network.
        windows: the sliding windows that attention layers have asked for.
        kernels: the module ``_gpu.trie_kernels`` if ``fast``, else None.
        compiled: the decoder layers that are compiled.
        is_short: a CPU attends by ``attend_short``.
    """

    def __init__(
        self,
        network: Any,
        trie: Trie,
        device: torch.device,
        fast: bool = False,
        compiles: bool = False,
    ) -> None:
        self.kernels: Any = None
        if fast:
            from pz_agents.models._gpu import trie_kernels

            self.kernels, trie = trie_kernels, trie.pad(trie_kernels.count_padding(len(trie.ids)))
        self._trie, self._device = trie, device
        self._configs, self._mixers, dense = _find_parts(network)
        self.compiled = dense if fast and compiles else ()
        arrays = torch.from_numpy(np.stack([trie.ids, trie.positions, trie.ends]))
        ids, self._positions, self._ends = arrays.to(device, non_blocking=True)
        self.inputs = {"input_ids": ids[None], "position_ids": self._positions[None]}
        self.windows: set[int] = set()
        self._block_masks: dict[int | None, Any] = {}
        self._biases: dict[int | None, list[Tensor]] = {}
        self._size = _QUERIES["cpu" if device.type == "cpu" else "cuda"]
        depth = int(trie.positions.mean())
        self.is_short = device.type == "cpu" and depth <= _SHORT_DEPTH
        if self.is_short:
            self._size = min(self._size, _LEAST_QUERIES * (1 + depth // (4 * _LEAST_QUERIES)))

    @contextmanager
    def replace(self) -> Iterator[None]:
        """Let the network read the trie meanwhile."""
        with ExitStack() as stack:
            stack.callback(_active.reset, _active.set(self))
            for config in self._configs:
                usual = config._attn_implementation
                stack.callback(setattr, config, "_attn_implementation_internal", usual)
                config._attn_implementation_internal = _register_attention(bool(self.compiled))
            for mixer in self._mixers:
                mixer.forward = partial(self._mix, partial(type(mixer).forward, mixer))
                stack.callback(delattr, mixer, "forward")
            for layer in self.compiled:
                if "forward" not in vars(layer):  # else ``recompute_layers`` calls ``_run_layer``
                    layer.forward = partial(_run_layer, layer)
                    stack.callback(delattr, layer, "forward")
            if self.kernels:
                from pz_agents.models._gpu.compiling import configure_compiler

                stack.enter_context(configure_compiler())
            yield

    def block_mask(self, window: int | None) -> Any:
        """Return FlexAttention's mask, which all layers with this sliding window share."""
        if window not in self._block_masks:
            mask = self.kernels.make_block_mask(self._ends, self._positions, window)
            self._block_masks[window] = mask
        return self._block_masks[window]

    @cached_property
    def blocks(self) -> list[_Block]:
        """The nodes in the groups in which they attend."""
        count, size = len(self._ends), self._size
        blocks = []
        for first in range(0, count, size):
            nodes = np.arange(first, min(first + size, count))
            keys = torch.from_numpy(np.concatenate([self._trie.ancestors(first), nodes]))
            blocks.append(_Block(slice(first, first + len(nodes)), keys.to(self._device)))
        return blocks

    def visible(self, block: _Block, window: int | None) -> Tensor:
        """Return which keys [Q, K] each node of a block sees."""
        nodes = torch.arange(block.nodes.start, block.nodes.stop, device=self._device)[:, None]
        seen = (block.keys <= nodes) & (nodes < self._ends[block.keys])
        if window:
            seen &= self._positions[nodes] - self._positions[block.keys] < window
        return cast(Tensor, seen)

    def attend_short(
        self, window: int | None, scale: float, queries: Tensor, keys: Tensor, values: Tensor
    ) -> Tensor:
        """Return what ``_BlockAttention`` does, but keep all blocks' inputs for the gradient."""
        blocks = self.blocks
        if window not in self._biases:
            masks = (self.visible(block, window) for block in blocks)
            self._biases[window] = [torch.where(seen, 0, -torch.inf).to(keys) for seen in masks]
        nodes, sizes = torch.cat([block.keys for block in blocks]), [len(b.keys) for b in blocks]
        pairs = (part.index_select(2, nodes).split_with_sizes(sizes, 2) for part in (keys, values))
        attend = partial(scaled_dot_product_attention, scale=scale, enable_gqa=True)
        parts = torch.split(queries, self._size, 2)
        return torch.cat([*map(attend, parts, *pairs, self._biases[window])], 2)

    @cached_property
    def _paths(self) -> tuple[Tensor, list[Tensor], Tensor]:
        """The trie cut into paths of ``_STRIDE`` nodes, level by level; short ones are padded.

        These are the nodes [P, ``_STRIDE``] of all paths; for each level, the path of the level
        before that each of its paths continues; and a place [N] of each node in the paths.
        """
        trie = self._trie
        is_last = trie.positions % _STRIDE == _STRIDE - 1
        is_last[trie.leaves] = True
        lasts = np.flatnonzero(is_last)
        lasts = lasts[np.argsort(trie.positions[lasts] // _STRIDE, kind="stable")]
        paths, nodes = np.empty((len(lasts), _STRIDE), np.int64), lasts
        for column in reversed(range(_STRIDE)):
            nodes = np.where(trie.positions[nodes] % _STRIDE > column, trie.parents[nodes], nodes)
            paths[:, column] = nodes
        counts = np.bincount(trie.positions[lasts] // _STRIDE)
        numbers = np.zeros(len(trie.ids), np.int64)
        numbers[lasts] = np.concatenate([*map(np.arange, counts)])
        sources = torch.from_numpy(numbers[trie.parents[paths[:, 0]]]).to(self._device)
        places = torch.from_numpy(np.unique(paths, return_index=True)[1]).to(self._device)
        levels = sources.split_with_sizes(counts.tolist())
        return torch.from_numpy(paths).to(self._device), list(levels), places

    def _mix(self, forward: Callable[..., Tensor], *args: Tensor, **kwargs: Tensor) -> Tensor:
        """Return a recurrent layer's output [1, N, H] for the hidden states of all nodes."""
        hidden = args[0] if args else kwargs["hidden_states"]
        paths, levels, places = self._paths
        states, outputs = _States(), []
        parts = hidden[0, paths].split_with_sizes([*map(len, levels)])
        for part, sources in zip(parts, levels, strict=True):
            states.select(sources)
            outputs.append(forward(part, **{CACHE: states}))
        return torch.cat(outputs).flatten(0, 1)[places][None]


class _States:
    """Stands in for one recurrent layer's cache. It writes nothing in place, so gradients pass."""

    def __init__(self) -> None:
        self._conv: dict[int, Tensor] = {}
        self._recurrent: dict[int, Tensor] = {}

    def select(self, rows: Tensor) -> None:
        for states in (self._conv, self._recurrent):
            states.update({index: state[rows] for index, state in states.items()})

    def has_previous_state(self, *_: Any, **__: Any) -> bool:
        return bool(self._conv or self._recurrent)

    def get_recurrent_states_to_keep(self, _: int) -> int:
        return 0

    def get_conv_state(self, _: int, state_idx: int = 0) -> Tensor | None:
        return self._conv.get(state_idx)

    def get_recurrent_state(self, _: int, state_idx: int = 0) -> Tensor | None:
        return self._recurrent.get(state_idx)

    def update_conv_state(
        self, inputs: Tensor, _: int, state_idx: int = 0, *, conv_kernel_size: int
    ) -> Tensor:
        if state_idx in self._conv:
            inputs = torch.cat([self._conv[state_idx], inputs], -1)
        self._conv[state_idx] = inputs[..., -conv_kernel_size:]
        return inputs

    def update_recurrent_state(self, state: Tensor, _: int, state_idx: int = 0) -> Tensor:
        self._recurrent[state_idx] = state
        return state


def _find_parts(network: Any) -> _Parts:
    """Return the configs that name an attention, the mixers, and the ``dense_layers``."""
    if network not in _parts:
        configs = {
            id(part.config): part.config for part in network.modules() if has_attention(part)
        }
        layers = decoder_layers(network)
        mixers = [part for layer in layers for part in layer.modules() if is_mixer(part)]
        _parts[network] = list(configs.values()), WeakSet(mixers), WeakSet(dense_layers(network))
    return _parts[network]


@contextmanager
def recompute_layers(network: Any) -> Iterator[None]:
    """Keep only what goes into each layer, and compute the rest again for the gradients.

    The model's own switch for this acts in training mode alone, and so would its dropout.
    """
    layers = decoder_layers(network)
    for layer in layers:
        layer.forward = partial(
            checkpoint, _run_layer, layer, use_reentrant=False, context_fn=_recompute_contexts
        )
    try:
        yield
    finally:
        for layer in layers:
            del layer.forward


def _run_layer(layer: Any, *args: Any, **kwargs: Any) -> Any:
    layers = _active.get()
    if layers and layer in layers.compiled:
        from pz_agents.models._gpu.compiling import run_layer

        return run_layer(layer, *args, **kwargs)
    return type(layer).forward(layer, *args, **kwargs)


def _recompute_contexts() -> tuple[AbstractContextManager[Any], AbstractContextManager[Any]]:
    """The ``context_fn`` of ``checkpoint``: a layer that read a trie is recomputed on that trie."""
    layers = _active.get()
    return nullcontext(), layers.replace() if layers else nullcontext()


@once
def reads_tries(network: Any) -> bool:
    """Return whether ``TrieLayers`` give a network's own results.

    A short trial cannot show a long sliding window, so the layers must name the cache's windows.
    ``network`` is a causal language model, or a body without a head.
    """
    ids = some_ids(network, 2)
    layers = TrieLayers(network, merge_rows([TreeRow(ids.cpu().numpy(), ())])[0], ids.device)
    try:
        cache = getattr(network(ids[None], use_cache=True), CACHE, None)
        with layers.replace():
            network(**layers.inputs, use_cache=False)
    except FAILURES:
        return False
    windows = {getattr(layer, "sliding_window", None) for layer in getattr(cache, "layers", ())}
    return windows - {None} == layers.windows and passes(_trie_agrees, network)


def _trie_agrees(network: Any, dtype: torch.dtype) -> bool:
    prefix = some_ids(network, _STRIDE - 1).cpu().numpy()
    a, b, c, d = prefix[:4].tolist()
    tree = reply_tree(((a, b, c, d), (a, c, b, d), (b, a, d, c)))
    trie, _ = merge_rows([TreeRow(prefix, [(len(prefix), tree)])])
    layers = TrieLayers(network, trie, network.device)
    with layers.replace():
        logits = network(**layers.inputs, use_cache=False)[0][0]
    paths = torch.tensor([[*trie.ancestors(leaf), leaf] for leaf in trie.leaves])
    expected = network(layers.inputs["input_ids"][0, paths], use_cache=False)[0]
    return agree(logits[paths], expected, dtype)


def has_attention(module: Any) -> bool:
    """Return whether a module's config names the attention function that it calls."""
    return hasattr(getattr(module, "config", None), "_attn_implementation")


def is_mixer(module: Any) -> bool:
    """Return whether a module is a recurrent or convolutional layer with a place in the cache."""
    convolves = any(isinstance(part, torch.nn.Conv1d) for part in module.children())
    return convolves and hasattr(module, "layer_idx")


@cache
def _register_attention(in_compiled_layers: bool) -> str:
    """Return the name by which transformers finds ``_attend``, which no compiler may trace."""
    name = "pz_trie_compiled" if in_compiled_layers else "pz_trie"
    attend = _attend
    if in_compiled_layers:
        attend = torch.compiler.disable(_attend)  # type: ignore[no-untyped-call]
    AttentionInterface.register(name, attend)
    return name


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
    """Return attention [1, N, heads, width] for queries, keys and values [1, heads, N, width]."""
    layers = _active.get()
    assert layers is not None
    if sliding_window:
        layers.windows.add(sliding_window)
    scale = queries.shape[-1] ** -0.5 if scaling is None else scaling

    def attend(block: _Block, *parts: Tensor) -> Tensor:
        return attend_block(layers.visible(block, sliding_window), scale, softcap, *parts)

    device = queries.device.type
    dtype = torch.get_autocast_dtype(device) if torch.is_autocast_enabled(device) else values.dtype
    with torch.autocast(device, enabled=False):
        if layers.kernels and s_aux is None and layers.kernels.can_attend(queries, values):
            mask = layers.block_mask(sliding_window)
            return layers.kernels.attend(queries, keys, values, mask, scale, softcap, dtype), None
        inputs = [part.to(dtype) for part in (queries, keys, values, s_aux) if part is not None]
        if layers.is_short and not softcap and s_aux is None:
            mixed = layers.attend_short(sliding_window, scale, *inputs)
        else:
            mixed = _BlockAttention.apply(attend, layers.blocks, *inputs)
    return mixed.transpose(1, 2).contiguous(), None


def attend_block(
    seen: Tensor,
    scale: float,
    softcap: float | None,
    queries: Tensor,
    keys: Tensor,
    values: Tensor,
    sinks: Tensor | None = None,
) -> Tensor:
    """Return attention [1, heads, Q, width]. ``sinks`` [heads] are scores without a value."""
    group = queries.shape[1] // keys.shape[1]
    keys, values = keys.repeat_interleave(group, 1), values.repeat_interleave(group, 1)
    if not softcap and sinks is None:
        return scaled_dot_product_attention(queries, keys, values, seen, scale=scale)
    scores = (queries @ keys.mT).float() * scale
    if softcap:
        scores = (scores / softcap).tanh() * softcap
    scores = scores.masked_fill(~seen, -torch.inf)
    if sinks is not None:
        scores = torch.cat([scores, sinks.view(1, -1, 1, 1).expand(1, -1, len(seen), 1)], -1)
    return scores.softmax(-1)[..., : seen.shape[1]].to(values.dtype) @ values


class _BlockAttention(torch.autograd.Function):
    """Attention block by block. Only its inputs are kept: the gradient recomputes each block."""

    @staticmethod
    def forward(context: Any, attend: Any, blocks: list[_Block], *inputs: Tensor) -> Tensor:
        context.save_for_backward(*inputs)
        context.others = attend, blocks
        return torch.cat([attend(block, *_select(block, *inputs)) for block in blocks], 2)

    @staticmethod
    def backward(context: Any, gradient: Tensor) -> tuple[Tensor | None, ...]:
        inputs, (attend, blocks) = context.saved_tensors, context.others
        totals = [torch.zeros_like(part, dtype=torch.float32) for part in inputs]
        for block in blocks:
            parts = [part.detach().requires_grad_() for part in _select(block, *inputs)]
            with torch.enable_grad():
                mixed = attend(block, *parts)
            errors = torch.autograd.grad(mixed, parts, gradient[:, :, block.nodes])
            totals[0][:, :, block.nodes] = errors[0]
            for total, error in zip(totals[1:3], errors[1:3], strict=True):
                total.index_add_(2, block.keys, error.float())
            for total, error in zip(totals[3:], errors[3:], strict=True):
                total += error
        return None, None, *(total.to(inputs[0].dtype) for total in totals)


def _select(
    block: _Block, queries: Tensor, keys: Tensor, values: Tensor, *others: Tensor
) -> list[Tensor]:
    return [queries[:, :, block.nodes], keys[:, :, block.keys], values[:, :, block.keys], *others]
