"""Matrix products in 16-bit integers on a CPU, for the world model, sampler and learner.

Such products read half the memory of float32, and one instruction multiplies twice as many numbers.
Every vector of both factors is scaled to the length 32,767 and rounded. So no entry overflows 16
bits, and by the Cauchy-Schwarz inequality no sum overflows 32. At width 512 the error is 0.03 % of
a typical result, far below bfloat16's. Sums of integers are exact and every row has its own
scale: the result of a row does not depend on the other rows, bit for bit. A row that is not finite
gives a result that is not finite. Everything runs on one thread.

Entries below 1.5e-5 of their vector's length round to 0. That is a bias where very many such
entries have one sign, as in the gradient of a softmax over a vocabulary: see ``VocabularyHead``.

Two neighbouring entries of a vector are kept in one int32, a pair. The right factor is kept in
panels of 16 vectors, [panels, pairs, 16], which is the order in which the inner loop reads it.
A CPU with matrix instructions keeps each panel as the tiles of ``amx``, with the same results.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from pz_agents.cpu import amx
from pz_agents.cpu.kernel_cache import compile_kernel, numba
from pz_agents.cpu.vectors import FEATURES
from pz_envs.errors import require

ir = require("llvmlite.ir", "pz-agents[search]")

Singles = NDArray[np.float32]
Pairs = NDArray[np.int32]
Rounded = tuple[Pairs, Singles]
"""The pairs of some vectors, and what the integer 1 stands for in each vector."""

_LENGTH = 32_767
_SHORTEST = 1e-15  # the squares of shorter vectors underflow
_PANEL = 16
_LANES = 16 if "+avx512bw" in FEATURES else 8  # sums in a register
_TILE = _LANES // 2  # rows whose sums with a group of panels fit into the registers
_GROUP = 3 if _LANES == _PANEL else 1  # AVX-512 has twice as many registers
_SMALL_TILE = 4
_BLOCK = 64  # rows that stay in the cache while all panels pass
_PACKED = 128  # rows of a weight that stay in the cache while they are rounded and tiled
_AHEAD = 512  # pairs that are fetched before they are needed


class IntegerLinear:
    """A linear layer without gradients, of ``weight`` [O, I] and ``bias`` [O], rounded once."""

    def __init__(self, weight: torch.Tensor, bias: torch.Tensor | None = None) -> None:
        self._panels = _, scales = _pack_rows(to_array(weight))
        self._outputs, self._inputs = weight.shape
        self.panel_count = len(scales) // _PANEL
        self._bias = np.zeros_like(scales)
        if bias is not None:
            self._bias[: len(bias)] = to_array(bias)

    def __call__(self, rows: torch.Tensor) -> torch.Tensor:
        """Return [M, O] of float32 rows [M, I]."""
        if rows.shape[1] != self._inputs:  # compiled code checks no bounds
            raise ValueError(f"rows of {rows.shape[1]} numbers; the layer takes {self._inputs}")
        return _multiply(_round_rows(to_array(rows), 1), self._panels, self._outputs, self._bias)

    def multiply_panels(self, rows: Singles, part: slice) -> Singles:
        """Return the outputs of some panels for contiguous rows [M, I]."""
        if rows.shape[1] != self._inputs:
            raise ValueError(f"rows of {rows.shape[1]} numbers; the layer takes {self._inputs}")
        (panels, scales), outputs = self._panels, slice(part.start * _PANEL, part.stop * _PANEL)
        multiply = amx.multiply if amx.is_available() else _multiply_tiles
        return multiply(*_round_rows(rows, 1), panels[part], scales[outputs], self._bias[outputs])


class LinearWithGradient(torch.autograd.Function):
    """A linear layer whose result and gradients are integer products."""

    @staticmethod
    def forward(
        context: Any, rows: torch.Tensor, weight: torch.Tensor, bias: torch.Tensor | None
    ) -> torch.Tensor:
        """Return ``rows @ weight.T + bias``."""
        context.save_for_backward(rows if context.needs_input_grad[1] else None, weight)
        return IntegerLinear(weight, bias)(rows)

    @staticmethod
    def backward(context: Any, gradient: torch.Tensor) -> tuple[torch.Tensor | None, ...]:
        """Return the gradients of the rows, the weight and the bias."""
        (rows, weight), errors = context.saved_tensors, to_array(gradient)
        outputs, inputs = weight.shape
        of_rows = of_weight = None
        if context.needs_input_grad[0]:
            of_rows = _multiply(_round_rows(errors, 1), _pack_columns(to_array(weight)), inputs)
        if rows is not None:
            panels, scales = _round_columns(errors)
            columns = _transpose(panels).reshape(len(scales), -1)[:outputs], scales
            of_weight = _multiply(columns, _pack_columns(to_array(rows)), inputs)
        return of_rows, of_weight, gradient.sum(0) if context.needs_input_grad[2] else None


class VocabularyHead(LinearWithGradient):
    """A linear layer before a large softmax: an integer product with float32 gradients."""

    @staticmethod
    def backward(context: Any, gradient: torch.Tensor) -> tuple[torch.Tensor | None, ...]:
        """Return the gradients of the rows, the weight and the bias."""
        rows, weight = context.saved_tensors
        return (
            gradient @ weight if context.needs_input_grad[0] else None,
            None if rows is None else gradient.T @ rows,
            gradient.sum(0) if context.needs_input_grad[2] else None,
        )


class FrozenLinear:
    """``LinearWithGradient``, or ``VocabularyHead``, of frozen weights that are rounded once."""

    def __init__(self, weight: torch.Tensor, bias: torch.Tensor | None, *, is_head: bool) -> None:
        self.forward = IntegerLinear(weight, bias)
        self._transposed = weight if is_head else _pack_columns(to_array(weight))
        self._inputs = weight.shape[1]

    def __call__(self, rows: torch.Tensor) -> torch.Tensor:
        """Return [M, O] of float32 rows [M, I], with the gradient of the rows."""
        out: torch.Tensor = _FrozenProduct.apply(rows, self)
        return out

    def backward(self, gradient: torch.Tensor) -> torch.Tensor:
        """Return the rows' gradient [M, I] from that of the result [M, O]."""
        if isinstance(self._transposed, torch.Tensor):
            return gradient @ self._transposed
        return _multiply(_round_rows(to_array(gradient), 1), self._transposed, self._inputs)


class _FrozenProduct(torch.autograd.Function):
    @staticmethod
    def forward(context: Any, rows: torch.Tensor, layer: FrozenLinear) -> torch.Tensor:
        context.layer = layer
        return layer.forward(rows)

    @staticmethod
    def backward(context: Any, gradient: torch.Tensor) -> tuple[torch.Tensor, None]:
        return context.layer.backward(gradient), None


def to_array(tensor: torch.Tensor) -> Singles:
    """Return a tensor's numbers as a contiguous array."""
    return np.ascontiguousarray(tensor.detach().numpy())


def _multiply(
    rows: Rounded, panels: Rounded, count: int, bias: Singles | None = None
) -> torch.Tensor:
    """Return the products of the rows with the first ``count`` vectors of the panels."""
    bias = np.zeros_like(panels[1]) if bias is None else bias
    multiply = amx.multiply if amx.is_available() else _multiply_tiles
    return torch.from_numpy(multiply(*rows, *panels, bias)[:, :count])


def _pack_rows(matrix: Singles) -> Rounded:
    """Return the rows as a right factor."""
    if not amx.is_available():
        return _round_panels(matrix)
    tiles = amx.empty_tiles(-(-len(matrix) // _PANEL), (matrix.shape[1] + 1) // 2)
    scales = np.empty(len(tiles) * _PANEL, np.float32)
    for start in range(0, len(matrix), _PACKED):
        part = slice(start, start + _PACKED)
        panels, scales[part] = _round_panels(matrix[part])
        amx.fill_tiles(panels, tiles[start // _PANEL :])
    return tiles, scales


def _pack_columns(matrix: Singles) -> Rounded:
    """Return the columns as a right factor."""
    panels, scales = _round_columns(matrix)
    if not amx.is_available():
        return panels, scales
    tiles = amx.empty_tiles(*panels.shape[:2])
    amx.fill_tiles(panels, tiles)
    return tiles, scales


def _round_panels(matrix: Singles) -> Rounded:
    pairs, scales = _round_rows(matrix, _PANEL)
    return _transpose(pairs.reshape(-1, _PANEL, pairs.shape[1])), scales


@compile_kernel()
def _transpose(panels: Pairs) -> Pairs:
    """Return [N, B, A] of [N, A, B]; unlike NumPy's arrays, it is aligned for vector loads."""
    count, height, width = panels.shape
    out = np.empty((count, width, height), np.int32)
    for panel in range(count):
        for row in range(height):
            for column in range(width):
                out[panel, column, row] = panels[panel, row, column]
    return out


@compile_kernel("reassoc")
def _round_rows(matrix: Singles, multiple: int) -> Rounded:
    """Return the rows as [rows, pairs], with rows of zeros up to a multiple of ``multiple``."""
    count, width = matrix.shape
    entries = np.zeros((count + -count % multiple, width + width % 2), np.int16)
    scales = np.zeros(len(entries), np.float32)
    for row in range(count):
        squares = np.float32(0)
        for column in range(width):
            squares += matrix[row, column] * matrix[row, column]
        scales[row] = (np.sqrt(squares) + _SHORTEST) / _LENGTH
        factor = np.float32(1) / scales[row]
        for column in range(width):
            entries[row, column] = np.int32(np.rint(matrix[row, column] * factor))
    return entries.view(np.int32), scales


@compile_kernel()
def _round_columns(matrix: Singles) -> Rounded:
    """Return the columns as panels."""
    height, count = matrix.shape
    padded = count + -count % _PANEL
    scales, factors = np.zeros(padded, np.float32), np.zeros(padded, np.float32)
    for row in range(height):
        for column in range(count):
            scales[column] += matrix[row, column] * matrix[row, column]
    for column in range(count):
        scales[column] = (np.sqrt(scales[column]) + _SHORTEST) / _LENGTH
        factors[column] = 1 / scales[column]
    panels = np.empty((padded // _PANEL, (height + 1) // 2, _PANEL), np.int32)
    pairs, zeros = np.zeros(padded, np.int32), np.zeros(count, np.float32)
    for row in range(0, height, 2):
        first, second = matrix[row], matrix[row + 1] if row + 1 < height else zeros
        for column in range(count):
            low = np.int32(np.rint(first[column] * factors[column]))
            high = np.int32(np.rint(second[column] * factors[column]))
            pairs[column] = low & 0xFFFF | high << 16
        for panel in range(len(panels)):
            for lane in range(_PANEL):
                panels[panel, row // 2, lane] = pairs[panel * _PANEL + lane]
    return panels, scales


@compile_kernel()
def _multiply_tiles(
    rows: Pairs, row_scales: Singles, panels: Pairs, scales: Singles, bias: Singles
) -> Singles:
    out = np.empty((len(rows), len(scales)), np.float32)
    arrays = rows, row_scales, panels, scales, bias, out
    grouped = len(panels) - len(panels) % _GROUP
    for block in range(0, len(rows), _BLOCK):
        end = min(block + _BLOCK, len(rows))
        rest, last = end - end % _TILE, end - end % _SMALL_TILE
        for panel in range(0, grouped, _GROUP):
            for row in range(block, rest, _TILE):
                _fill_tile(arrays, row, panel, _TILE, _GROUP)
            for row in range(rest, last, _SMALL_TILE):
                _fill_tile(arrays, row, panel, _SMALL_TILE, _GROUP)
            for row in range(last, end):
                _fill_tile(arrays, row, panel, 1, _GROUP)
        for panel in range(grouped, len(panels)):
            for row in range(block, last, _SMALL_TILE):
                _fill_tile(arrays, row, panel, _SMALL_TILE, 1)
            for row in range(last, end):
                _fill_tile(arrays, row, panel, 1, 1)
    return out


@numba.extending.intrinsic(prefer_literal=True)  # type: ignore[untyped-decorator]
def _fill_tile(_: Any, arrays: Any, row: Any, panel: Any, height: Any, width: Any) -> Any:
    """Write the results of ``height`` rows, from ``row`` on, with ``width`` panels.

    Numba does not keep such a tile in registers, so the loop is written in LLVM's vectors. They
    compile for any CPU; on x86, multiplying pairs and adding them is one instruction, ``pmaddwd``.
    """

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        tools, int32, int64 = numba.core.cgutils, ir.IntType(32), ir.IntType(64)
        integers, floats = ir.VectorType(int32, _LANES), ir.VectorType(ir.FloatType(), _LANES)
        left, row_scales, right, scales, bias, out = (
            context.make_array(kind)(context, builder, value)
            for kind, value in zip(arrays, tools.unpack_tuple(builder, arguments[0]), strict=True)
        )
        rows = [builder.add(arguments[1], int64(number)) for number in range(height.literal_value)]
        column, length = (
            builder.mul(arguments[2], int64(_PANEL)),
            builder.extract_value(left.shape, 1),
        )

        def address(array: Any, offset: Any, lane: int) -> Any:
            entry = builder.gep(array.data, [builder.add(offset, int64(lane))])
            return builder.bitcast(entry, (integers if array is right else floats).as_pointer())

        def load(array: Any, offset: Any, lane: int) -> Any:
            return builder.load(address(array, offset, lane), align=4)

        def pick(values: Any, lanes: Sequence[int]) -> Any:
            return builder.shuffle_vector(values, values, integers(list(lanes)))

        def repeat(array: Any, offset: Any) -> Any:
            entry = builder.load(builder.gep(array.data, [offset]))
            return pick(builder.bitcast(entry, ir.VectorType(entry.type, 1)), [0] * _LANES)

        def widen(pairs: Any) -> Any:
            entries = builder.bitcast(pairs, ir.VectorType(ir.IntType(16), 2 * _LANES))
            return builder.sext(entries, ir.VectorType(int32, 2 * _LANES))

        def fetch(array: Any, offset: Any, lane: int) -> None:
            kind = ir.FunctionType(ir.VoidType(), [tools.voidptr_t, int32, int32, int32])
            prefetch = tools.get_or_insert_function(builder.module, kind, "llvm.prefetch.p0")
            line = builder.bitcast(address(array, offset, lane), tools.voidptr_t)
            builder.call(prefetch, [line, int32(0), int32(3), int32(1)])

        tile = [
            (number, lane, tools.alloca_once_value(builder, integers(None)))
            for number in rows
            for lane in range(0, width.literal_value * _PANEL, _LANES)
        ]
        for number in rows:  # the results go to lines that lie far apart
            fetch(out, builder.add(builder.mul(number, scales.nitems), column), _PANEL // 2)
        with tools.for_range(builder, length) as loop:
            start = builder.add(builder.mul(column, length), builder.mul(loop.index, int64(_PANEL)))
            starts = [
                builder.add(start, builder.mul(length, int64(_PANEL * number)))
                for number in range(width.literal_value)
            ]
            for offset in starts:
                fetch(right, offset, _AHEAD)
            for number, lane, total in tile:
                pairs = repeat(left, builder.add(builder.mul(number, length), loop.index))
                weights = load(right, starts[lane // _PANEL], lane % _PANEL)
                products = builder.mul(widen(pairs), widen(weights))
                even, odd = (pick(products, range(first, 2 * _LANES, 2)) for first in (0, 1))
                builder.store(builder.add(builder.load(total), builder.add(even, odd)), total)
        for number, lane, total in tile:
            result = builder.sitofp(builder.load(total), floats)
            result = builder.fmul(result, repeat(row_scales, number))
            result = builder.fmul(result, load(scales, column, lane))
            result = builder.fadd(result, load(bias, column, lane))
            start = builder.add(builder.mul(number, scales.nitems), column)
            builder.store(result, address(out, start, lane), align=4)
        return context.get_dummy_value()

    return numba.void(arrays, row, panel, height, width), generate
