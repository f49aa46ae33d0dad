"""Sparse products and maxima over groups of tokens, with gradients, on the CPU."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from pz_agents.reader.kernels import Floats, Ints, add_product, find_maxima, take_maxima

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
        if not dense.requires_grad:
            return _multiply(self, dense)
        product: Tensor = _Product.apply(dense, self)  # type: ignore[no-untyped-call]
        return product


class _Product(torch.autograd.Function):
    @staticmethod
    def forward(context: Any, dense: Tensor, matrix: Sparse) -> Tensor:
        context.transposed = Sparse(matrix.columns, matrix.rows, matrix.weights, len(dense))
        return _multiply(matrix, dense)

    @staticmethod
    def backward(context: Any, gradient: Tensor) -> tuple[Tensor, None]:
        return _multiply(context.transposed, gradient), None


def _multiply(matrix: Sparse, dense: Tensor) -> Tensor:
    out = torch.zeros(matrix.height, dense.shape[1])
    add_product(out.numpy(), dense.detach().contiguous().numpy(), *matrix[:3])
    return out


def group_maxima(values: Tensor, groups: Ints, count: int) -> Tensor:
    """Return [count, D]: the maximum of ``values`` [T, D] in each group; 0 in an empty one."""
    best = np.full((count, values.shape[1]), -np.inf, np.float32)
    if not values.requires_grad:
        take_maxima(best, values.numpy(), groups)
        return torch.from_numpy(np.where(best > -np.inf, best, np.float32(0)))
    places = np.zeros(best.shape, np.int64)
    find_maxima(places, best, values.detach().numpy(), groups)
    return values.gather(0, torch.from_numpy(places)) * torch.from_numpy(best > -np.inf)
