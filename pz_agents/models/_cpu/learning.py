"""The learner's pass over a trie of tokens, with attention, norms and gates in compiled kernels.

Torch's own attention takes half of a small network's update on a CPU. This pass also leaves out
the last layer's work for tokens whose states nobody asks for, and the gradients of frozen weights.
The kernels run in float32, on one thread. Linear layers follow autocast, or multiply in 16-bit
integers as the sampler does; the head's gradients are float32 even then.
"""

from collections.abc import Sequence
from contextlib import nullcontext
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.autograd.graph import saved_tensors_hooks
from torch.nn.functional import linear, silu

from pz_agents.cpu.integer_products import (
    FrozenLinear,
    LinearWithGradient,
    VocabularyHead,
    to_array,
)
from pz_agents.cpu.vectors import LANES
from pz_agents.models._cpu import (
    REJOINED_WIDTH,
    gradients,
    kernels,
    low_rank_factors,
    uses_integers,
)
from pz_agents.models._cpu.kernels import Integers
from pz_agents.models._cpu.network import Linear, make_rotations
from pz_agents.models.network.tries import Trie

_WIDE = 512
"""From this width on, float32 products are left to torch, which splits large matrices."""


class CompiledPass:
    """The forward pass, with gradient, of a network that ``is_supported``.

    Args:
        network: with or without an adapter.
        integers: multiply in 16-bit integers if the sampler does.
        rounded: keeps the frozen layers in these integers between passes; None: nothing is kept.
    """

    def __init__(
        self, network: Any, *, integers: bool, rounded: dict[Any, FrozenLinear] | None = None
    ) -> None:
        self._network, self._rounded = network, rounded
        self._integers = integers and uses_integers(network)

    def states(self, trie: Trie, wanted: Integers) -> Tensor:
        """Return the last hidden states [T, H] of the nodes ``wanted`` [T], which may repeat."""
        body, key_heads = self._network.model, self._network.config.num_key_value_heads
        depth, width = int(trie.positions.max()) + 1, body.layers[0].self_attn.head_dim
        rotations = make_rotations(body.rotary_emb.inv_freq, depth)
        shared = key_heads, trie, rotations, gradients.make_work(depth, width)
        distinct, order = np.unique(wanted, return_inverse=True)
        hidden, nodes = body.embed_tokens(torch.from_numpy(trie.ids)), np.arange(len(trie.ids))
        for layer in body.layers:
            attention, mlp = layer.self_attn, layer.mlp
            projections = attention.q_proj, attention.k_proj, attention.v_proj
            states = self._project(_normalize(hidden, layer.input_layernorm), *projections)
            states = states.reshape(len(hidden), -1, width)
            if hasattr(attention, "q_norm"):
                queries, keys, values = states.tensor_split([-2 * key_heads, -key_heads], 1)
                states = torch.cat([attention.q_norm(queries), attention.k_norm(keys), values], 1)
            if layer is body.layers[-1]:
                hidden, nodes = hidden[torch.from_numpy(distinct)], distinct
            mixed = _Attention.apply(states.float(), nodes, shared)
            hidden = hidden + self._project(mixed.flatten(1), attention.o_proj)
            normalized = _normalize(hidden, layer.post_attention_layernorm)
            gated = _gate(self._project(normalized, mlp.gate_proj, mlp.up_proj))
            hidden = hidden + self._project(gated, mlp.down_proj)
        return _normalize(hidden, body.norm).index_select(0, torch.from_numpy(order))

    def logits(self, states: Tensor) -> Tensor:
        """Return the logits [T, V] of last hidden states."""
        return self._project(states, self._network.lm_head)

    def _project(self, rows: Tensor, *layers: Any) -> Tensor:
        """Return the outputs of linear layers side by side; they all have a bias, or none has."""
        out = self._multiply_weights(rows, layers)
        factors = [*map(low_rank_factors, layers)]
        if not any(factors):
            return out
        none = rows.new_zeros(0, rows.shape[1])
        downs = [pair[0] if pair else none for pair in factors]
        ups = [
            pair[1] if pair else rows.new_zeros(len(layer.weight), 0)
            for pair, layer in zip(factors, layers, strict=True)
        ]
        return torch.addmm(out, linear(rows, torch.cat(downs)), torch.block_diag(*ups).T)  # type: ignore[no-untyped-call]

    def _multiply_weights(self, rows: Tensor, layers: tuple[Any, ...]) -> Tensor:
        """Return the layers' outputs without their adapters."""
        is_cast, width = torch.is_autocast_enabled("cpu"), self._network.config.hidden_size
        in_integers, is_head = self._integers and not is_cast, layers[0] is self._network.lm_head
        if in_integers and self._rounded is not None and all(map(_is_frozen, layers)):
            if layers not in self._rounded:
                self._rounded[layers] = FrozenLinear(*_join(layers), is_head=is_head)
            return self._rounded[layers](rows)
        weight, bias = _join(layers)
        out: Tensor
        with _rejoin(weight, layers) if layers[1:] and width >= REJOINED_WIDTH else nullcontext():
            if in_integers:
                product = VocabularyHead if is_head else LinearWithGradient
                out = product.apply(rows, weight, bias)
            elif is_cast or width >= _WIDE:
                out = linear(rows, weight, bias)
            else:
                out = _Product.apply(rows, weight)
                out = out if bias is None else out + bias
        return out


def _is_frozen(layer: Any) -> bool:
    return not (layer.weight.requires_grad or (layer.bias is not None and layer.bias.requires_grad))


def _join(layers: Sequence[Any]) -> tuple[Tensor, Tensor | None]:
    """Return the weight and the bias of linear layers side by side."""
    weight = torch.cat([layer.weight for layer in layers]) if layers[1:] else layers[0].weight
    bias = None if layers[0].bias is None else torch.cat([layer.bias for layer in layers])
    return weight, bias


def _rejoin(joined: Tensor, layers: Sequence[Any]) -> saved_tensors_hooks:
    """Let the backward pass join the layers' weights again; ``joined`` is not kept for it.

    Such copies of all layers would take two thirds of the network's size.
    """
    address = joined.data_ptr()

    def pack(saved: Tensor) -> Any:
        return (saved.shape, saved.stride()) if saved.data_ptr() == address else saved.detach()

    def unpack(saved: Any) -> Tensor:
        if isinstance(saved, Tensor):
            return saved
        return torch.cat([layer.weight.detach() for layer in layers]).as_strided(*saved)

    return saved_tensors_hooks(pack, unpack)


def _normalize(rows: Tensor, norm: Any) -> Tensor:
    out: Tensor = _Norm.apply(rows, norm.weight, float(norm.variance_epsilon))
    return out


def _gate(rows: Tensor) -> Tensor:
    """Return silu(a) * b for rows [M, 2 N] of a and b."""
    if rows.shape[1] % (2 * LANES) or rows.dtype is not torch.float32:
        gates, values = rows.chunk(2, 1)
        return silu(gates) * values
    out: Tensor = _Gate.apply(rows)
    return out


class _Product(torch.autograd.Function):
    """``rows @ weight.T`` in the sampler's kernel, which is quick for small weights."""

    @staticmethod
    def forward(context: Any, rows: Tensor, weight: Tensor) -> Tensor:
        context.save_for_backward(rows if context.needs_input_grad[1] else None, weight)
        return _multiply(rows, weight)

    @staticmethod
    def backward(context: Any, gradient: Tensor) -> tuple[Tensor | None, Tensor | None]:
        rows, weight = context.saved_tensors
        return (
            _multiply(gradient, weight.T) if context.needs_input_grad[0] else None,
            None if rows is None else gradient.T @ rows,
        )


def _multiply(rows: Tensor, weight: Tensor) -> Tensor:
    layer = Linear(weight.detach().contiguous(), weight.new_zeros(len(weight)), integers=False)
    return torch.from_numpy(layer(to_array(rows)))


class _Norm(torch.autograd.Function):
    """RMS norm."""

    @staticmethod
    def forward(context: Any, rows: Tensor, weight: Tensor, epsilon: float) -> Tensor:
        context.save_for_backward(rows, weight)
        context.epsilon = epsilon
        return torch.from_numpy(kernels.normalize(to_array(rows), to_array(weight), epsilon))

    @staticmethod
    def backward(context: Any, gradient: Tensor) -> tuple[Tensor | None, ...]:
        rows, weight = map(to_array, context.saved_tensors)
        errors = gradients.normalize_gradient(rows, weight, context.epsilon, to_array(gradient))
        return *map(torch.from_numpy, errors), None


class _Gate(torch.autograd.Function):
    """SwiGLU's gate."""

    @staticmethod
    def forward(context: Any, rows: Tensor) -> Tensor:
        context.save_for_backward(rows)
        return torch.from_numpy(kernels.gate(to_array(rows)))

    @staticmethod
    def backward(context: Any, gradient: Tensor) -> Tensor:
        rows, errors = map(to_array, (*context.saved_tensors, gradient))
        return torch.from_numpy(gradients.gate_gradient(rows, errors))


class _Attention(torch.autograd.Function):
    """Rotary positions, and attention of ``nodes`` to their ancestors."""

    @staticmethod
    def forward(context: Any, states: Tensor, nodes: Integers, shared: Any) -> Tensor:
        key_heads, trie, rotations, work = shared
        rotated = states.detach().clone(memory_format=torch.contiguous_format)
        kernels.rotate(rotated.numpy(), key_heads, rotations, trie.positions, 1.0)
        mixed = rotated.new_empty(len(nodes), states.shape[1] - 2 * key_heads, states.shape[2])
        logs, nothing = np.empty(mixed.shape[:2], np.float32), np.empty((0, 0, 0), np.float32)
        places = key_heads, nodes, trie.positions, trie.ends
        gradients.attend_trie(rotated.numpy(), *places, mixed.numpy(), logs, nothing, nothing, work)
        context.save_for_backward(rotated, mixed)
        context.others = places, logs, rotations, work
        return mixed

    @staticmethod
    def backward(context: Any, gradient: Tensor) -> tuple[Tensor | None, ...]:
        rotated, mixed, errors = map(to_array, (*context.saved_tensors, gradient))
        (key_heads, nodes, positions, ends), logs, rotations, work = context.others
        result = np.zeros_like(rotated)
        gradients.attend_trie(
            rotated, key_heads, nodes, positions, ends, mixed, logs, errors, result, work
        )
        kernels.rotate(result, key_heads, rotations, positions, -1.0)
        return torch.from_numpy(result), None, None
