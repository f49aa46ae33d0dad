"""The products of ``integer_products`` with Intel's matrix instructions (AMX), bit for bit.

AMX multiplies bytes, and torch has no kernel for 16-bit integers. With x = 256 h + l, for a signed
high byte and an unsigned low byte,

    x x' = 65536 h h' + 256 (h l' + l h') + l l'.

A tile is 16 x 16 int32, each of which holds four bytes of one vector. So one step of a sum takes 32
pairs of 16 vectors, as a tile of high bytes and a tile of low bytes. No bounds are checked.
"""

from functools import cache
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from pz_agents.cpu.kernel_cache import compile_kernel, numba
from pz_agents.cpu.vectors import FEATURES, ir
from pz_envs.errors import require

binding = require("llvmlite.binding", "pz-agents[search]")

Singles = NDArray[np.float32]
Pairs = NDArray[np.int32]

_SIDE = 16
_TILE = _SIDE * _SIDE
_STEP = 2 * _TILE
_LINE = 64  # bytes of a cache line, and of a tile's row
_LOW_BYTES = 0x00FF00FF
_BLOCK_ROWS, _BLOCK_PAIRS = 256, 1024
"""The block of the rows that stays in the second-level cache while all panels pass."""

_STREAMED = 2**20
"""From so many outputs on, they bypass the cache, where they would evict the rows."""

_ZEROS = np.zeros(_SIDE, np.int32)

_CONFIGURATION = np.array([1] + [0] * 15 + [64, 0] * 8 + [0] * 16 + [16] * 8 + [0] * 8, np.uint8)
"""Palette 1, and eight tiles with 16 rows of 64 bytes."""


@cache
def is_available() -> bool:
    """Return whether this process may use the instructions; torch asks Linux for the permission."""
    is_allowed = torch.backends.cpu.get_cpu_capability() == "AVX512"
    return is_allowed and "+amx-int8" in FEATURES and torch.cpu._init_amx()


def _assembly(code: str) -> Any:
    """Return a numba function that runs ``code`` on a tuple of integers: $0, $1 and so on."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        binding.initialize_native_asmparser()
        values = numba.core.cgutils.unpack_tuple(builder, arguments[0])
        kind = ir.FunctionType(ir.VoidType(), [value.type for value in values])
        builder.asm(
            kind, code.replace("\n", ";"), "r," * len(values) + "~{memory},~{xmm0}", values, True
        )
        return context.get_dummy_value()

    return numba.extending.intrinsic(lambda _, operands: (numba.void(operands), generate))


_configure = _assembly("ldtilecfg ($0)")
_release = _assembly("tilerelease; sfence")
_prefetch = _assembly("prefetcht1 ($0)")
_clear_sums = _assembly("tilezero %tmm0; tilezero %tmm1; tilezero %tmm2; tilezero %tmm3")
# Operands: the rows' tiles, the panel's tiles, and the bytes of a tile's row.
_add_step = _assembly("""
    tileloadd ($0,$2), %tmm4
    tileloadd ($1,$2), %tmm6
    tdpbssd %tmm6, %tmm4, %tmm0
    tileloadd 1024($1,$2), %tmm7
    tdpbsud %tmm7, %tmm4, %tmm1
    tileloadd 1024($0,$2), %tmm5
    tdpbusd %tmm6, %tmm5, %tmm2
    tdpbuud %tmm7, %tmm5, %tmm3
""")
_store_sums = _assembly("""
    tilestored %tmm0, ($0,$1)
    tilestored %tmm1, 1024($0,$1)
    tilestored %tmm2, 2048($0,$1)
    tilestored %tmm3, 3072($0,$1)
""")
# Operands: a row of the four sums, the sum of earlier blocks, and the output.
_add_row = _assembly("""
    vpslld $$8, ($0), %zmm0
    vpaddd 1024($0), %zmm0, %zmm0
    vpaddd 2048($0), %zmm0, %zmm0
    vpslld $$8, %zmm0, %zmm0
    vpaddd 3072($0), %zmm0, %zmm0
    vpaddd ($1), %zmm0, %zmm0
    vmovups %zmm0, ($2)
""")
# Operands: a row of integers, its scale, the panel's scales, its bias, and the output.
_SCALE = """
    vcvtdq2ps ($0), %zmm0
    vmulps ($1){1to16}, %zmm0, %zmm0
    vmulps ($2), %zmm0, %zmm0
    vaddps ($3), %zmm0, %zmm0
"""
_write_row = _assembly(_SCALE + "vmovups %zmm0, ($4)")
_stream_row = _assembly(_SCALE + "vmovntps %zmm0, ($4)")


@numba.njit(inline="always")  # type: ignore[untyped-decorator]
def _at(array: Any, offset: int) -> np.int64:
    return np.int64(array.ctypes.data) + 4 * offset


@compile_kernel()
def _empty(height: int, width: int) -> Pairs:
    """Return a matrix that begins at a cache line."""
    room = np.empty(height * width + _SIDE, np.int32)
    start = -_at(room, 0) // 4 % _SIDE
    return room[start : start + height * width].reshape(height, width)


@compile_kernel()
def empty_tiles(panels: int, pairs: int) -> Pairs:
    """Return room for the tiles of so many panels."""
    return _empty(panels, -(-pairs // (2 * _SIDE)) * _STEP)


@compile_kernel()
def _split_bytes(pairs: Pairs, width: int, tiles: Pairs) -> None:
    """Write a row (``width`` 16) or a flat panel (256) to its tiles, filled up with zeros."""
    extra = -len(pairs) % (2 * width)
    padded = np.concatenate((pairs, np.zeros(extra, np.int32))) if extra else pairs
    for step in range(len(padded) // (2 * width)):
        first, second = padded[2 * step * width :], padded[(2 * step + 1) * width :]
        high, low = tiles[step * _STEP :], tiles[step * _STEP + _TILE :]
        for index in range(width):
            high[index] = (first[index] >> 8) & _LOW_BYTES | second[index] & ~_LOW_BYTES
            low[index] = first[index] & _LOW_BYTES | (second[index] & _LOW_BYTES) << 8


@compile_kernel()
def fill_tiles(panels: Pairs, tiles: Pairs) -> None:
    """Write panels [N, pairs, 16] to the first N of ``tiles``."""
    for panel in range(len(panels)):
        _split_bytes(panels[panel].ravel(), _TILE, tiles[panel])


@compile_kernel()
def multiply(
    rows: Pairs, row_scales: Singles, tiles: Pairs, scales: Singles, bias: Singles
) -> Singles:
    """Return [M, 16 N] for rows [M, pairs] and the tiles of N panels."""
    out = _empty(len(rows), len(scales))
    _configure((_at(_CONFIGURATION, 0),))
    for first in range(0, len(rows), _BLOCK_ROWS):
        last = first + _BLOCK_ROWS
        factors = row_scales[first:last], scales, bias
        for start in range(0, max(rows.shape[1], 1), _BLOCK_PAIRS):
            _add_block(rows[first:last], start, tiles, factors, out[first:last])
    _release(())
    return out.view(np.float32)


@compile_kernel()
def _add_block(
    rows: Pairs, start: int, tiles: Pairs, factors: tuple[Singles, Singles, Singles], out: Pairs
) -> None:
    """Add the products of the pairs from ``start`` on to ``out``; the last block scales them."""
    (count, outputs), (row_scales, scales, bias) = out.shape, factors
    end = min(start + _BLOCK_PAIRS, rows.shape[1])
    left, sums = empty_tiles(-(-count // _SIDE), end - start), _empty(4, _TILE)
    for row in range(count):
        _split_bytes(rows[row][start:end], _SIDE, left[row // _SIDE, row % _SIDE * _SIDE :])
    size, streams = left.shape[1], out.size >= _STREAMED and rows.shape[1] <= _BLOCK_PAIRS
    lines = -(-2 * _SIDE // len(left))  # that each step prefetches of the next panel
    for panel in range(len(tiles)):
        column, right = panel * _SIDE, _at(tiles, panel * tiles.shape[1] + start * _SIDE)
        scale, shift = _at(scales, column), _at(bias, column)
        ahead = right + 4 * tiles.shape[1]
        for first in range(0, count, _SIDE):
            last = min(first + _SIDE, count)
            if not streams:
                for row in range(first, last):
                    _prefetch((_at(out, row * outputs + column),))
            _clear_sums(())
            for offset in range(0, size, _STEP):
                _add_step((_at(left, first // _SIDE * size + offset), right + 4 * offset, _LINE))
                for _ in range(lines):
                    _prefetch((ahead,))
                    ahead += _LINE
            _store_sums((_at(sums, 0), _LINE))
            for row in range(first, last):
                target = _at(out, row * outputs + column)
                source = _at(sums, (row - first) * _SIDE)
                earlier = target if start else _at(_ZEROS, 0)
                if end < rows.shape[1]:
                    _add_row((source, earlier, target))
                    continue
                _add_row((source, earlier, source))
                operands = source, _at(row_scales, row), scale, shift, target
                if streams:
                    _stream_row(operands)
                else:
                    _write_row(operands)
