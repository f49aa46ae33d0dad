"""The world model's compiled code for CPUs: products in 16-bit integers, and the small layers.

The products themselves are in ``pz_agents/cpu/integer_products.py``. Everything runs on one thread.
"""

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch.nn import functional
from torch.overrides import TorchFunctionMode

from pz_agents.cpu.integer_products import IntegerLinear as IntegerLinear
from pz_agents.cpu.integer_products import LinearWithGradient, Singles, to_array
from pz_agents.cpu.kernel_cache import compile_kernel

_NORM_EPSILON = 1e-5  # torch's
_NARROWEST = 256  # in narrower layers, rounding at every call costs more than it saves


class IntegerProducts(TorchFunctionMode):
    """Like ``torch.autocast``: inside it, wide linear layers and their gradients use integers."""

    def __torch_function__(
        self, func: Callable[..., Any], types: Any, args: Sequence[Any] = (), kwargs: Any = None
    ) -> Any:
        """Return the result of a call of torch."""
        if func is functional.linear and len(args) == 3 and min(args[1].shape) >= _NARROWEST:
            rows, weight, bias = args
            out = LinearWithGradient.apply(rows.flatten(0, -2), weight, bias)
            return out.unflatten(0, rows.shape[:-1])
        return func(*args, **kwargs or {})


class _Gelu(torch.autograd.Function):
    @staticmethod
    def forward(context: Any, rows: torch.Tensor) -> torch.Tensor:
        context.save_for_backward(rows)
        return torch.from_numpy(_gelu(to_array(rows), None))

    @staticmethod
    def backward(context: Any, gradient: torch.Tensor) -> torch.Tensor:
        return torch.from_numpy(_gelu(to_array(*context.saved_tensors), to_array(gradient)))


class _BagMeans(torch.autograd.Function):
    @staticmethod
    def forward(
        context: Any, table: torch.Tensor, ids: torch.Tensor, offsets: torch.Tensor
    ) -> torch.Tensor:
        if len(ids) and int(ids.max()) >= len(table):  # compiled code checks no bounds
            raise IndexError(f"bucket {int(ids.max())} of a table with {len(table)}")
        context.bags, context.rows = (ids.numpy(), np.append(offsets.numpy(), len(ids))), len(table)
        return torch.from_numpy(_bag_means(to_array(table), *context.bags))

    @staticmethod
    def backward(context: Any, gradient: torch.Tensor) -> tuple[torch.Tensor, None, None]:
        ids, bounds = context.bags
        of_table = _spread_over_bags(to_array(gradient), ids, bounds, context.rows)
        return torch.from_numpy(of_table), None, None


def _suits_kernels(tensor: torch.Tensor) -> bool:
    return tensor.is_cpu and tensor.dtype is torch.float32 and torch.get_num_threads() == 1


def gelu(rows: torch.Tensor) -> torch.Tensor:
    """Return GELU with tanh; on one thread of a CPU, by a kernel that is faster than torch's."""
    if not _suits_kernels(rows):
        return functional.gelu(rows, approximate="tanh")
    out: torch.Tensor = _Gelu.apply(rows.reshape(-1, rows.shape[-1]))
    return out.view_as(rows)


def bag_means(table: torch.Tensor, ids: torch.Tensor, offsets: torch.Tensor) -> torch.Tensor:
    """Return what ``torch.nn.EmbeddingBag`` does; on a CPU, its gradient needs no sorting."""
    if not _suits_kernels(table):
        return functional.embedding_bag(ids, table, offsets, mode="mean")
    out: torch.Tensor = _BagMeans.apply(table, ids, offsets)
    return out


def freeze(module: torch.nn.Module) -> Callable[[Singles], Singles]:
    """Return a norm, a linear layer or an MLP as a function of arrays [M, N], without gradients.

    A search has few rows at a time, so torch would take longer to call than to compute.
    """
    if isinstance(module, torch.nn.Sequential):
        first, last = freeze(module[0]), freeze(module[-1])
        return lambda rows: last(_gelu(first(rows), None))
    if isinstance(module, torch.nn.LayerNorm):
        weight, bias = (to_array(parameter).copy() for parameter in module.parameters())
        return lambda rows: _layer_norm(rows, weight, bias)
    assert isinstance(module, torch.nn.Linear)
    return freeze_linear(module.weight, module.bias)


def freeze_linear(weight: torch.Tensor, bias: torch.Tensor | None) -> Callable[[Singles], Singles]:
    """Return the linear layer of ``weight`` [O, I] and ``bias`` [O] as a function of arrays."""
    layer, outputs = IntegerLinear(weight, bias), len(weight)
    panels = slice(0, layer.panel_count)
    return lambda rows: np.ascontiguousarray(layer.multiply_panels(rows, panels)[:, :outputs])


def attend(states: Singles, cache: Singles, windows: NDArray[np.int64], bias: Singles) -> Singles:
    """Store the key and value of each token, and return what it sees in its window: [M, E].

    Args:
        states: [M, 3 E] query, key and value of each token.
        cache: [rows, 2, heads, E / heads] keys and values.
        windows: [M, window] rows of the cache, the token's own last; -1 is nothing.
        bias: [heads, window] added to the scores.
    """
    parts = states.reshape(len(windows), 3, *cache.shape[2:])
    return _attend(parts, cache, windows.copy(), bias).reshape(len(windows), -1)


@compile_kernel()
def expectation(logits: Singles, epsilon: float) -> NDArray[np.float64]:
    """Return ``network.expectation`` of logits [M, atoms]; ``epsilon`` is that of its transform."""
    count, atoms = logits.shape
    values = np.empty(count)
    for row in range(count):
        most, total, mean = logits[row, 0], 0.0, 0.0
        for atom in range(atoms):
            most = max(most, logits[row, atom])
        for atom in range(atoms):
            weight = np.exp(logits[row, atom] - most)
            total += weight
            mean += weight * (atom - atoms // 2)
        root = np.sqrt(1 + 4 * epsilon * (abs(mean / total) + 1 + epsilon))
        values[row] = np.sign(mean) * (((root - 1) / (2 * epsilon)) ** 2 - 1)
    return values


@compile_kernel("reassoc")
def _layer_norm(rows: Singles, weight: Singles, bias: Singles) -> Singles:
    out, (count, width) = np.empty(rows.shape, np.float32), rows.shape
    for row in range(count):
        mean = variance = 0.0
        for column in range(width):
            mean += rows[row, column]
        mean /= width
        for column in range(width):
            variance += (rows[row, column] - mean) ** 2
        scale = 1 / np.sqrt(variance / width + _NORM_EPSILON)
        for column in range(width):
            out[row, column] = (rows[row, column] - mean) * scale * weight[column] + bias[column]
    return out


@compile_kernel()
def _bag_means(table: Singles, ids: NDArray[np.int64], bounds: NDArray[np.int64]) -> Singles:
    means = np.zeros((len(bounds) - 1, table.shape[1]), np.float32)
    for bag in range(len(means)):
        share = np.float32(1 / (bounds[bag + 1] - bounds[bag]))
        for row in ids[bounds[bag] : bounds[bag + 1]]:
            for column in range(table.shape[1]):
                means[bag, column] += share * table[row, column]
    return means


@compile_kernel()
def _spread_over_bags(
    gradient: Singles, ids: NDArray[np.int64], bounds: NDArray[np.int64], rows: int
) -> Singles:
    table = np.zeros((rows, gradient.shape[1]), np.float32)
    for bag in range(len(gradient)):
        share = np.float32(1 / (bounds[bag + 1] - bounds[bag]))
        for row in ids[bounds[bag] : bounds[bag + 1]]:
            for column in range(table.shape[1]):
                table[row, column] += share * gradient[bag, column]
    return table


@compile_kernel()
def _gelu(rows: Singles, gradient: Singles | None) -> Singles:
    """Return x (1 + tanh 2u) / 2, or with ``gradient`` its derivative times that.

    (1 + tanh 2u) / 2 = (q + p)^2 / 2 (q^2 + p^2); p / q is Pade's fraction for tanh u.
    """
    out, single = np.empty(rows.shape, np.float32), np.float32
    linear, cubic = single((2 * np.pi) ** -0.5), single(0.044715)
    for row in range(rows.shape[0]):
        for column in range(rows.shape[1]):
            x = rows[row, column]
            u = linear * (x + cubic * x * x * x)
            u = min(max(u, single(-5)), single(5))
            square = u * u
            p = u * (single(135135) + square * (single(17325) + square * (single(378) + square)))
            q = single(62370) + square * (single(3150) + square * single(28))
            q = single(135135) + square * q
            factor = single(0.5) / (q * q + p * p)
            gate, rest = (q + p) * (q + p) * factor, (q - p) * (q - p) * factor
            if gradient is None:
                out[row, column] = x * gate
            else:
                slope = single(4) * linear * (x + single(3) * cubic * x * x * x)
                out[row, column] = gradient[row, column] * (gate + gate * rest * slope)
    return out


@compile_kernel("reassoc")
def _attend(states: Singles, cache: Singles, windows: NDArray[np.int64], bias: Singles) -> Singles:
    count, _, heads, width = states.shape
    window = windows.shape[1]
    mixed, scores = np.zeros((count, heads, width), np.float32), np.empty(window, np.float32)
    for token in range(count):
        rows, first = windows[token], 0
        while first < window and rows[first] < 0:
            first += 1
        for head in range(heads):
            row = rows[-1]
            for part in range(2):
                for lane in range(width):
                    cache[row, part, head, lane] = states[token, part + 1, head, lane]
            most, total = np.float32(-np.inf), np.float32(0)
            for entry in range(first, window):
                row, score = rows[entry], np.float32(0)
                for lane in range(width):
                    score += states[token, 0, head, lane] * cache[row, 0, head, lane]
                scores[entry] = score / np.sqrt(width) + bias[head, entry]
                most = max(most, scores[entry])
            for entry in range(first, window):
                scores[entry] = np.exp(scores[entry] - most)
                total += scores[entry]
            for entry in range(first, window):
                row, share = rows[entry], scores[entry] / total
                for lane in range(width):
                    mixed[token, head, lane] += share * cache[row, 1, head, lane]
    return mixed
