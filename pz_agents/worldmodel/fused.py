"""A narrow world model whose whole simulation is one compiled call.

At a width of 64, a simulation is about 0.3 MFLOP: calling its layers one by one takes several times
longer than computing them. Products are in float32, and each row is computed alone, so its result
does not depend on the other rows. A linear layer is one matrix [I + 1, O] with the bias last, and
a norm is [2, E]: weight and bias.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from pz_agents.cpu.integer_products import Singles
from pz_agents.cpu.kernel_cache import compile_kernel
from pz_agents.worldmodel import kernels
from pz_agents.worldmodel.frozen import CompiledModel, Imagined, Layer, Rows
from pz_agents.worldmodel.kernels import _attend, _gelu, _layer_norm, expectation
from pz_agents.worldmodel.network import EPSILON, NetworkSettings, WorldModel

_WIDEST = 128
"""In wider networks, the integer products of ``CompiledModel`` gain more than the calls cost."""
_LAYERS = ("attention_norm", "query_key_value", "project", "mlp_norm", "expand", "contract")

_Arrays = tuple[Singles, ...]
_Integers = NDArray[np.int64]


def can_fuse(settings: NetworkSettings) -> bool:
    """Return whether ``FusedModel`` suits a network."""
    return settings.embed <= _WIDEST and settings.latent_norm == "layernorm"


class FusedModel(CompiledModel):
    """Keeps all weights as arrays, so that ``imagine`` leaves Python only once."""

    def __init__(self, model: WorldModel) -> None:
        super().__init__(model)
        self._stacks = (
            *(np.stack([_pack(getattr(x, name)) for x in model.blocks]) for name in _LAYERS),
            torch.stack(self._biases).numpy(),
            _pack(model.final_norm)[None],
        )
        heads = model.latent_head, model.policy_head, model.reward_head, model.value_head
        plain_norm = np.repeat(np.array([[1], [0]], np.float32), model.settings.embed, axis=1)
        self._heads = (*(_pack(x[at]) for x in heads for at in (0, -1)), plain_norm, self.kind)

    def set_keys(self, keys: Rows) -> None:
        """Take the policy's keys [K, E] of the commands that may be offered."""
        self._keys = np.zeros((keys.shape[1] + 1, len(keys)), np.float32)
        self._keys[:-1] = keys.T
        self._logits = lambda queries: _linear(queries, self._keys)

    def run_blocks(self, tokens: Rows, caches: Sequence[Rows], windows: np.ndarray) -> Rows:
        """Run tokens [M, E] through the blocks; see ``FrozenModel.run_blocks``."""
        return _run_blocks(tokens, self._stacks, caches, windows)

    def new_caches(self, *shape: int) -> Any:
        """Return the keys and values of all blocks as one array."""
        return self.zeros(len(self._blocks), *shape)

    def imagine(
        self, commands: Rows, caches: Sequence[Rows], windows: np.ndarray, count: int
    ) -> Imagined:
        """Return what follows from commands; see ``FrozenModel.imagine``."""
        weights = self._stacks, self._heads, self._keys
        return Imagined(*_imagine(commands, *weights, caches, windows, count))

    def _freeze(self, module: torch.nn.Module) -> Layer:
        if isinstance(module, torch.nn.LayerNorm):
            return kernels.freeze(module)
        if isinstance(module, torch.nn.Sequential):
            first, last = _pack(module[0]), _pack(module[-1])
            return lambda rows: _mlp(rows, first, last)
        matrix = _pack(module)
        return lambda rows: _linear(rows, matrix)


def _pack(layer: Any) -> Singles:
    """Return the weights of a linear layer or a norm as one array."""
    weight = layer.weight.detach().numpy()
    bias = np.zeros(len(weight), np.float32) if layer.bias is None else layer.bias.detach().numpy()
    return np.ascontiguousarray(np.vstack([weight.T, bias]))


@compile_kernel()
def _imagine(
    commands: Singles,
    stacks: _Arrays,
    heads: _Arrays,
    keys: Singles,
    caches: Any,
    windows: _Integers,
    count: int,
) -> tuple[Any, Any, Any, Any]:
    plain_norm, kind = heads[8], heads[9]
    acted = _run_blocks(_add(commands, kind[1:]), stacks, caches, windows[0])
    latents = _layer_norm(_mlp(acted, heads[0], heads[1]), plain_norm[0], plain_norm[1])
    known = _run_blocks(_add(latents, kind[:1]), stacks, caches, windows[1])
    logits, offered = _top(_linear(_mlp(known, heads[2], heads[3]), keys), count)
    reward = expectation(_mlp(acted, heads[4], heads[5]), EPSILON)
    return reward, expectation(_mlp(known, heads[6], heads[7]), EPSILON), logits, offered


@compile_kernel()
def _run_blocks(tokens: Singles, stacks: _Arrays, caches: Any, windows: _Integers) -> Singles:
    attention_norm, query_key_value, project, mlp_norm, expand, contract, bias, final = stacks
    for n in range(len(caches)):
        normed = _layer_norm(tokens, attention_norm[n, 0], attention_norm[n, 1])
        states = _linear(normed, query_key_value[n]).reshape(len(tokens), 3, bias.shape[1], -1)
        seen = _attend(states, caches[n], windows, bias[n]).reshape(len(tokens), -1)
        tokens = _add(tokens, _linear(seen, project[n]))
        normed = _layer_norm(tokens, mlp_norm[n, 0], mlp_norm[n, 1])
        tokens = _add(tokens, _mlp(normed, expand[n], contract[n]))
    return _layer_norm(tokens, final[0, 0], final[0, 1])


@compile_kernel()
def _mlp(rows: Singles, first: Singles, last: Singles) -> Singles:
    return _linear(_gelu(_linear(rows, first), None), last)


@compile_kernel("contract")
def _linear(rows: Singles, matrix: Singles) -> Singles:
    (count, inputs), outputs = rows.shape, matrix.shape[1]
    out = np.empty((count, outputs), np.float32)
    for row in range(count):
        for column in range(outputs):
            out[row, column] = matrix[inputs, column]
        for entry in range(inputs):
            factor = rows[row, entry]
            for column in range(outputs):
                out[row, column] += factor * matrix[entry, column]
    return out


@compile_kernel(is_helper=True)
def _add(rows: Singles, others: Singles) -> Singles:
    """Return ``rows`` [M, E] plus ``others`` [M or 1, E]; numba's own sum is slow to compile."""
    out = np.empty(rows.shape, np.float32)
    for row in range(len(rows)):
        other = min(row, len(others) - 1)
        for column in range(rows.shape[1]):
            out[row, column] = rows[row, column] + others[other, column]
    return out


@compile_kernel(is_helper=True)
def _top(logits: Singles, count: int) -> tuple[NDArray[np.float64], _Integers]:
    """Return each row's ``count`` highest logits and their columns. It overwrites ``logits``."""
    highest, columns = np.empty((len(logits), count)), np.empty((len(logits), count), np.int64)
    for row in range(len(logits)):
        for rank in range(count):
            best = 0
            for column in range(logits.shape[1]):
                if logits[row, column] > logits[row, best]:
                    best = column
            highest[row, rank], columns[row, rank] = logits[row, best], best
            logits[row, best] = -np.inf
    return highest, columns
