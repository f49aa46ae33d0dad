"""The products of ``integer_products`` with Intel's matrix instructions (AMX), bit for bit.

AMX multiplies bytes, and torch has no kernel for 16-bit integers. With x = 256 h + l, for a signed
high byte and an unsigned low byte,

    x x' = 65536 h h' + 256 (h l' + l h') + l l'.

A tile is 16 x 16 int32, each of which holds four bytes of one vector. So one step of a sum takes 32
pairs of 16 vectors, as a tile of high bytes and a tile of low bytes. No bounds are checked.
"""

from __future__ import annotations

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
_CACHED_PAIRS = 2**18
"""Pairs of rows that stay in the second-level cache while all panels pass."""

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
_release = _assembly("tilerelease")
_prefetch = _assembly("prefetcht1 ($0)")
_clear_sums = _assembly("tilezero %tmm0; tilezero %tmm1; tilezero %tmm2; tilezero %tmm3")
# Operands: the rows' tiles, the panel's tiles, and the bytes of a tile's row.
_add_step = _assembly("""
    tileloaddt1 ($0,$2), %tmm4
    tileloadd ($1,$2), %tmm6
    tdpbssd %tmm6, %tmm4, %tmm0
    tileloadd 1024($1,$2), %tmm7
    tdpbsud %tmm7, %tmm4, %tmm1
    tileloaddt1 1024($0,$2), %tmm5
    tdpbusd %tmm6, %tmm5, %tmm2
    tdpbuud %tmm7, %tmm5, %tmm3
""")
_store_sums = _assembly("""
    tilestored %tmm0, ($0,$1)
    tilestored %tmm1, 1024($0,$1)
    tilestored %tmm2, 2048($0,$1)
    tilestored %tmm3, 3072($0,$1)
""")
# Operands: a row of the sums, its scale, the panel's scales, its bias, and the output.
_write_row = _assembly("""
    vpslld $$8, ($0), %zmm0
    vpaddd 1024($0), %zmm0, %zmm0
    vpaddd 2048($0), %zmm0, %zmm0
    vpslld $$8, %zmm0, %zmm0
    vpaddd 3072($0), %zmm0, %zmm0
    vcvtdq2ps %zmm0, %zmm0
    vmulps ($1){1to16}, %zmm0, %zmm0
    vmulps ($2), %zmm0, %zmm0
    vaddps ($3), %zmm0, %zmm0
    vmovups %zmm0, ($4)
""")


@numba.njit(inline="always")  # type: ignore[untyped-decorator]
def _at(array: Any, offset: int) -> np.int64:
    return np.int64(array.ctypes.data) + 4 * offset


@compile_kernel()
def empty_tiles(panels: int, pairs: int) -> Pairs:
    """Return room for the tiles of so many panels; it begins at a cache line."""
    size = -(-pairs // (2 * _SIDE)) * _STEP
    room = np.empty(panels * size + _SIDE, np.int32)
    start = -_at(room, 0) // 4 % _SIDE
    return room[start : start + panels * size].reshape(panels, size)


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
    count, size, outputs = len(rows), tiles.shape[1], len(scales)
    groups = max(min(_CACHED_PAIRS // max(size, 1), -(-count // _SIDE)), 1)  # of 16 rows
    left, sums = empty_tiles(groups, rows.shape[1]), empty_tiles(2, 1)
    lines = -(-2 * _SIDE // groups)  # that each step prefetches, so that the next panel is ready
    out = np.empty((count, outputs), np.float32)
    _configure((_at(_CONFIGURATION, 0),))
    for block in range(0, count, groups * _SIDE):
        end = min(block + groups * _SIDE, count)
        for row in range(end - block):
            _split_bytes(rows[block + row], _SIDE, left[row // _SIDE, row % _SIDE * _SIDE :])
        for panel in range(len(tiles)):
            column, right = panel * _SIDE, _at(tiles, panel * size)
            factors = _at(scales, column), _at(bias, column)
            ahead = right + 4 * size
            for first in range(block, end, _SIDE):
                last, start = min(first + _SIDE, end), _at(left, (first - block) // _SIDE * size)
                for row in range(first, last):
                    _prefetch((_at(out, row * outputs + column + _SIDE - 1),))
                _clear_sums(())
                for offset in range(0, 4 * size, 4 * _STEP):
                    _add_step((start + offset, right + offset, _LINE))
                    for _ in range(lines):
                        _prefetch((ahead,))
                        ahead += _LINE
                _store_sums((_at(sums, 0), _LINE))
                for row in range(first, last):
                    source, target = (
                        _at(sums, (row - first) * _SIDE),
                        _at(out, row * outputs + column),
                    )
                    _write_row((source, _at(row_scales, row), factors[0], factors[1], target))
    _release(())
    return out
