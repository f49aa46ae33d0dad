"""Sparse products, maxima over groups of tokens and the layer norm, with gradients, on the CPU."""

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor
from torch.nn import functional

from pz_agents.cpu.vectors import LANES
from pz_agents.planner.reader import row_kernels
from pz_agents.planner.reader.kernels import Floats, Ints

Entries = tuple[NDArray[Any], NDArray[Any] | int, NDArray[Any] | float]
"""Rows, columns and weights of some entries of a matrix; one column or weight may stand for all."""


class Sparse(NamedTuple):
    """A matrix of ``height`` rows, as a list of entries."""

    rows: Ints
    columns: Ints
    weights: Floats
    height: int

    @classmethod
    def join(cls, parts: Iterable[Entries], height: int) -> Sparse:
        """Return the matrix that has the entries of all ``parts``."""
        parts = list(parts)
        size, end = sum(len(rows) for rows, _, _ in parts), 0
        matrix = cls(
            np.empty(size, np.int64), np.empty(size, np.int64), np.empty(size, np.float32), height
        )
        for rows, columns, weights in parts:
            at, end = slice(end, end + len(rows)), end + len(rows)
            matrix.rows[at], matrix.columns[at], matrix.weights[at] = rows, columns, weights
        return matrix

    def __matmul__(self, dense: Tensor) -> Tensor:
        """Return [height, D] of ``dense`` [columns, D]."""
        return sum_products([self], [dense])


def sum_products(matrices: Sequence[Sparse], factors: Sequence[Tensor]) -> Tensor:
    """Return [height, D]: the sum of each matrix times its dense factor."""
    if not any(factor.requires_grad for factor in factors):
        return _multiply(matrices, factors)
    return _apply(_Products, matrices, *factors)


def group_maxima(values: Tensor, groups: Ints, count: int) -> Tensor:
    """Return [count, D]: the maximum of ``values`` [T, D] in each group; 0 in an empty one."""
    return _apply(_Maxima, values, groups, count)


def layer_norm(values: Tensor) -> Tensor:
    """Return the layer norm of ``values`` [T, D]. Torch's is slow on rows this short."""
    if values.shape[1] % LANES:
        return functional.layer_norm(values, values.shape[1:])
    return _apply(_LayerNorm, values)


class _Products(torch.autograd.Function):
    @staticmethod
    def forward(context: Any, matrices: Sequence[Sparse], *factors: Tensor) -> Tensor:
        context.transposed = [
            Sparse(matrix.columns, matrix.rows, matrix.weights, len(factor))
            for matrix, factor in zip(matrices, factors, strict=True)
        ]
        return _multiply(matrices, factors)

    @staticmethod
    def backward(context: Any, gradient: Tensor) -> tuple[Tensor | None, ...]:
        return None, *(_multiply([matrix], [gradient]) for matrix in context.transposed)


class _Maxima(torch.autograd.Function):
    @staticmethod
    def forward(context: Any, values: Tensor, groups: Ints, count: int) -> Tensor:
        rows = _pad(values)
        best = np.full((count, rows.shape[1]), -np.inf, np.float32)
        row_kernels.take_maxima(best, rows, groups)
        context.arrays = best, rows, groups
        return _unpad(np.where(best > -np.inf, best, np.float32(0)), values)

    @staticmethod
    def backward(context: Any, gradient: Tensor) -> tuple[Tensor, None, None]:
        out = np.zeros_like(context.arrays[1])
        row_kernels.route_to_maxima(out, _pad(gradient).copy(), *context.arrays)
        return _unpad(out, gradient), None, None


class _LayerNorm(torch.autograd.Function):
    @staticmethod
    def forward(context: Any, values: Tensor) -> Tensor:
        out, context.scales = torch.empty(values.shape), np.empty(len(values), np.float32)
        row_kernels.normalize_rows(out.numpy(), context.scales, _pad(values))
        context.save_for_backward(out)
        return out

    @staticmethod
    def backward(context: Any, gradient: Tensor) -> Tensor:
        out, (normalized,) = torch.empty(gradient.shape), map(_pad, context.saved_tensors)
        row_kernels.normalize_gradient(out.numpy(), _pad(gradient), normalized, context.scales)
        return out


def _apply(function: Any, *arguments: Any) -> Tensor:
    result: Tensor = function.apply(*arguments)
    return result


def _multiply(matrices: Sequence[Sparse], factors: Sequence[Tensor]) -> Tensor:
    padded = [*map(_pad, factors)]
    out = torch.zeros(matrices[0].height, padded[0].shape[1]).numpy()
    for matrix, factor in zip(matrices, padded, strict=True):
        row_kernels.add_product(out, factor, *matrix[:3])
    return _unpad(out, factors[0])


def _pad(values: Tensor) -> Floats:
    """Return ``values`` [T, D] as the kernels take them: contiguous, and in whole vectors."""
    rows, missing = values.detach().numpy(), -values.shape[1] % LANES
    return np.ascontiguousarray(np.pad(rows, ((0, 0), (0, missing))) if missing else rows)


def _unpad(rows: Floats, like: Tensor) -> Tensor:
    return torch.from_numpy(np.ascontiguousarray(rows[:, : like.shape[1]]))
