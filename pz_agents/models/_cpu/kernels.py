"""The sampler's compiled loops: products, norms, attention over pages, and the choice of a token.

Every sum is taken in an order that depends on its own row alone. All arrays are contiguous, and no
bounds are checked. Numba compiles a kernel at its first call and keeps the code on disk.

A page holds the keys and values of ``LANES`` positions. For each layer and key head it has the keys
as [head width, LANES], then the values as [LANES, head width rounded up to ``LANES``].
"""

from collections.abc import Callable
from typing import Any, TypeVar, cast

import numpy as np
from numpy.typing import NDArray

from pz_agents.cpu import vectors as v
from pz_agents.cpu.kernel_cache import compile_kernel
from pz_agents.cpu.vectors import LANES, numba

Singles = NDArray[np.float32]
Integers = NDArray[np.int64]

_BLOCK = 64  # rows that stay in the cache while all panels pass
_GOLDEN = np.uint64(0x9E3779B97F4A7C15)


_Function = TypeVar("_Function", bound=Callable[..., object])

_inline = cast(
    Callable[[_Function], _Function],
    numba.njit(forceinline=True, no_cpython_wrapper=True, no_cfunc_wrapper=True),
)


@_inline
def _dot_one(left: int, right: int, ahead: int, stride: int, count: int, total: Any) -> Any:
    """Return ``total`` plus a row [count] times a matrix [count, LANES]; fetch the one ``ahead``.

    Rows and matrices are addresses. ``stride`` is the distance between the matrix's rows.
    """
    for index in range(count):
        v.prefetch(ahead, index * stride)
        total = v.multiply_add(v.load_repeated(left, index), v.load(right, index * stride), total)
    return total


@_inline
def _dot_four(
    left: Any, shift: int, right: int, ahead: int, stride: int, count: int, totals: Any
) -> Any:
    """Do ``_dot_one`` for four rows at once, each from its entry ``shift`` on."""
    first, second, third, fourth = totals
    for index in range(count):
        v.prefetch(ahead, index * stride)
        column = v.load(right, index * stride)
        first = v.multiply_add(v.load_repeated(left[0], shift + index), column, first)
        second = v.multiply_add(v.load_repeated(left[1], shift + index), column, second)
        third = v.multiply_add(v.load_repeated(left[2], shift + index), column, third)
        fourth = v.multiply_add(v.load_repeated(left[3], shift + index), column, fourth)
    return first, second, third, fourth


@compile_kernel()
def multiply_panels(rows: Singles, panels: Singles, bias: Singles) -> Singles:
    """Return [M, P * LANES] for rows [M, I], weights [P, I, LANES] and a bias [P * LANES]."""
    count, inputs = rows.shape
    outputs, step = len(bias), 4 * inputs
    out = np.empty((count, outputs), np.float32)
    for block in range(0, count, _BLOCK):
        end = min(block + _BLOCK, count)
        rest = end - end % 4
        for panel in range(len(panels)):
            right, start = v.address(panels, panel * inputs * LANES), v.load(bias, panel * LANES)
            ahead, starts = right + step * LANES, (start, start, start, start)
            for row in range(block, rest, 4):
                left = v.address(rows, row * inputs)
                lefts = left, left + step, left + 2 * step, left + 3 * step
                sums = _dot_four(lefts, 0, right, ahead, LANES, inputs, starts)
                for index in range(4):
                    v.store(out, (row + index) * outputs + panel * LANES, sums[index])
            for row in range(rest, end):
                total = _dot_one(v.address(rows, row * inputs), right, ahead, LANES, inputs, start)
                v.store(out, row * outputs + panel * LANES, total)
    return out


@compile_kernel("reassoc")
def normalize(rows: Singles, weight: Singles, epsilon: float) -> Singles:
    """Return the RMS norm of rows [M, N]."""
    count, width = rows.shape
    out = np.empty((count, width), np.float32)
    for row in range(count):
        squares = np.float32(0)
        for column in range(width):
            squares += rows[row, column] * rows[row, column]
        factor = np.float32(1 / np.sqrt(squares / width + epsilon))
        for column in range(width):
            out[row, column] = rows[row, column] * factor * weight[column]
    return out


@compile_kernel()
def gate(rows: Singles) -> Singles:
    """Return silu(a) * b [M, N] for rows [M, 2 N] of a and b; N is a multiple of ``LANES``."""
    count, width = len(rows), rows.shape[1] // 2
    out = np.empty((count, width), np.float32)
    for row in range(count):
        for column in range(0, width, LANES):
            gates = v.load(rows, 2 * row * width + column)
            product = v.multiply(gates, v.load(rows, (2 * row + 1) * width + column))
            divisor = v.add(v.exp(v.multiply(gates, v.repeat(-1.0))), v.repeat(1.0))
            v.store(out, row * width + column, v.divide(product, divisor))
    return out


@compile_kernel()
def rotate(
    states: Singles, key_heads: int, rotations: Singles, positions: Integers, direction: float
) -> None:
    """Rotate queries and keys in place by their positions.

    Args:
        states: [N, heads + 2 key heads, width] queries, keys and values of each token.
        key_heads: how many heads have keys.
        rotations: [positions, width] cosines, then sines.
        positions: [N] of each token in its text.
        direction: 1, or -1 to rotate back.
    """
    count, parts, width = states.shape
    half, sign = width // 2, np.float32(direction)
    for token in range(count):
        cosines, sines = rotations[positions[token], :half], rotations[positions[token], half:]
        for head in range(parts - key_heads):
            lows, highs = states[token, head, :half], states[token, head, half:]
            for lane in range(half):
                low, high, sine = lows[lane], highs[lane], sign * sines[lane]
                lows[lane] = low * cosines[lane] - high * sine
                highs[lane] = high * cosines[lane] + low * sine


@compile_kernel()
def store_keys(
    states: Singles,
    key_heads: int,
    positions: Integers,
    tables: Integers,
    pages: Integers,
    layer: int,
) -> None:
    """Write keys and values to their pages.

    Args:
        states: [N, heads + 2 key heads, width] queries, keys and values of each token.
        key_heads: how many heads have keys.
        positions: [N] of each token in its text.
        tables: [N] where in ``pages`` each token's text begins.
        pages: addresses.
        layer: its index.
    """
    count, parts, width = states.shape
    padded = width + -width % LANES
    for token in range(count):
        position = positions[token]
        page, slot = pages[tables[token] + position // LANES], position % LANES
        for head in range(key_heads):
            keys = (layer * key_heads + head) * (width + padded) * LANES
            values = keys + width * LANES + slot * padded
            for lane in range(width):
                key = states[token, parts - 2 * key_heads + head, lane]
                v.store_number(page, keys + lane * LANES + slot, key)
            for lane in range(width):
                v.store_number(page, values + lane, states[token, parts - key_heads + head, lane])


@_inline
def _exponentiate(scores: int, count: int, scale: float, out: int) -> tuple[float, float]:
    """Write exp(scale * (score - largest)) to ``out``; return the largest score and the sum."""
    most = v.load(scores, 0)
    for column in range(LANES, count, LANES):
        most = v.maximum(most, v.load(scores, column))
    largest, total = v.max_lane(most), v.repeat(0.0)
    for column in range(0, count, LANES):
        shifted = v.add(v.load(scores, column), v.repeat(-largest))
        weights = v.exp(v.multiply(shifted, v.repeat(scale)))
        v.store(out, column, weights)
        total = v.add(total, weights)
    return largest, v.sum_lanes(total)


@compile_kernel()
def attend(
    states: Singles,
    key_heads: int,
    width: int,
    tokens: Integers,
    context: tuple[Integers, Integers, Integers, Integers, Integers],
    layer: int,
    scores: Singles,
) -> Singles:
    """Return the attention output of some tokens: [T, heads, padded width].

    A token attends to the beginning of a text in the paged KV cache. A node of a trie then also
    attends to its ancestors and itself, whose keys are in ``states``. Sums are taken in the same
    order either way, so a candidate's log-probs are those of a plain text, bit for bit.

    Args:
        states: [N, heads + 2 key heads, W] queries, keys and values of each token. For nodes, W is
            padded to whole vectors.
        key_heads: how many heads have keys.
        width: of a head.
        tokens: [T] rising indices of ``states``.
        context: ``lengths`` [N], how many cached keys each token sees, non-decreasing within a
            text; ``tables`` and ``pages`` as in ``store_keys``; the ``depths`` [N] of nodes from 1,
            0 for other tokens; and the ``parents`` [N] of nodes.
        layer: its index.
        scores: [4, longest path + 2 ``LANES``] room to work in. The caller owns it, because numba
            frees an array of the kernel's own as soon as only its address is used.
    """
    lengths, tables, pages, depths, parents = context
    _, parts, stride = states.shape
    heads, padded = parts - 2 * key_heads, width + -width % LANES
    group, scale, zero = heads // key_heads, width**-0.5, v.repeat(0.0)
    out = np.empty((len(tokens), heads, padded), np.float32)
    base, room = v.address(scores, 0), scores.shape[1]
    weights = base, base + 4 * room, base + 8 * room, base + 12 * room
    paths = np.empty((4, room), np.int64)  # offsets of the ancestors' keys
    tile = np.empty((4, 4), np.int64)  # of each query: address, length, depth, offset in `out`
    shares = np.empty(4, np.float32)
    first = 0
    while first < len(tokens):
        table, last = tables[tokens[first]], first + 1
        while last < len(tokens) and tables[tokens[last]] == table:
            last += 1
        for key_head in range(key_heads):
            keys = 4 * (layer * key_heads + key_head) * (width + padded) * LANES
            values = keys + 4 * width * LANES
            for start in range(first * group, last * group, 4):
                height = min(4, last * group - start)
                for row in range(4):
                    query = start + min(row, height - 1)
                    index, head = query // group, key_head * group + query % group
                    token = tokens[index]
                    tile[0, row] = v.address(states, (token * parts + head) * stride)
                    tile[1, row], tile[2, row] = lengths[token], depths[token]
                    tile[3, row] = (index * heads + head) * padded
                    for depth in range(depths[token] - 1, -1, -1):
                        paths[row, depth] = (token * parts + heads + key_head) * stride
                        token = parents[token]
                queries, cached = (tile[0, 0], tile[0, 1], tile[0, 2], tile[0, 3]), tile[1, 3]
                used = (cached + LANES - 1) // LANES
                for page in range(used):
                    right = pages[table + page] + keys
                    ahead = (
                        pages[table + page + 1] + keys if page + 1 < used else pages[table] + values
                    )
                    sums = zero, zero, zero, zero
                    if height == 1:
                        total = _dot_one(queries[0], right, ahead, LANES, width, zero)
                        sums = total, zero, zero, zero
                    else:
                        sums = _dot_four(queries, 0, right, ahead, LANES, width, sums)
                    v.store(weights[0], page * LANES, sums[0])
                    v.store(weights[1], page * LANES, sums[1])
                    v.store(weights[2], page * LANES, sums[2])
                    v.store(weights[3], page * LANES, sums[3])
                for row in range(height):
                    for depth in range(tile[2, row]):
                        score = zero
                        for lane in range(width):
                            key = v.load_repeated(states, paths[row, depth] + lane)
                            score = v.multiply_add(v.load_repeated(tile[0, row], lane), key, score)
                        v.store(weights[row], cached + depth, score)
                    seen = tile[1, row] + tile[2, row]
                    v.store(weights[row], seen, v.repeat(-np.inf))
                    v.store(weights[row], seen + LANES, v.repeat(-np.inf))
                    seen = max(seen, cached)
                    shares[row] = 1 / _exponentiate(weights[row], seen, scale, weights[row])[1]
                for column in range(0, padded, LANES):
                    sums = zero, zero, zero, zero
                    for page in range(used):
                        right = pages[table + page] + values + 4 * column
                        ahead = pages[table + min(page + 1, used - 1)] + values + 4 * column
                        shift = page * LANES
                        count = min(LANES, cached - shift)
                        if height == 1:
                            total = _dot_one(base + 4 * shift, right, ahead, padded, count, sums[0])
                            sums = total, zero, zero, zero
                        else:
                            sums = _dot_four(weights, shift, right, ahead, padded, count, sums)
                    for row in range(height):
                        total = sums[row]
                        for depth in range(tile[2, row]):
                            value = v.load(states, paths[row, depth] + key_heads * stride + column)
                            weight = v.load_repeated(weights[row], cached + depth)
                            total = v.multiply_add(weight, value, total)
                        mixed = v.multiply(total, v.repeat(shares[row]))
                        v.store(out, tile[3, row] + column, mixed)
        first = last
    return out


@compile_kernel()
def log_softmax(logits: Singles, temperature: float) -> Singles:
    """Return the log-probs of logits [V] at a temperature; V is a multiple of ``LANES``."""
    out, scale = np.empty(len(logits), np.float32), 1 / temperature
    largest, total = _exponentiate(v.address(logits, 0), len(logits), scale, v.address(out, 0))
    for column in range(0, len(logits), LANES):
        shifted = v.add(v.load(logits, column), v.repeat(-largest))
        v.store(out, column, v.multiply_add(shifted, v.repeat(scale), v.repeat(-np.log(total))))
    return out


@compile_kernel()
def pick_log_probs(logits: Singles, rows: Integers, targets: Integers) -> Singles:
    """Return the log-probs [E] of ``targets`` under ``rows`` [E] of logits [N, V]; rows rise."""
    out = np.empty(len(rows), np.float32)
    log_probs = logits[0]
    for index in range(len(rows)):
        if index == 0 or rows[index] != rows[index - 1]:
            log_probs = log_softmax(logits[rows[index]], 1.0)
        out[index] = log_probs[targets[index]]
    return out


@_inline
def _mix(bits: np.uint64) -> np.uint64:
    """Return the finaliser of SplitMix64 (Steele, Lea and Flood 2014)."""
    bits = (bits ^ (bits >> np.uint64(30))) * np.uint64(0xBF58476D1CE4E5B9)
    bits = (bits ^ (bits >> np.uint64(27))) * np.uint64(0x94D049BB133111EB)
    return bits ^ (bits >> np.uint64(31))


@_inline
def _draw_uniform(stream: np.uint64, token: int) -> float:
    bits = _mix(stream + np.uint64(token + 1) * _GOLDEN)
    return (np.int64(bits >> np.uint64(12)) + 0.5) * 2.0**-52


@compile_kernel()
def draw_token(log_probs: Singles, likeliest: int, seed: int, position: int) -> int:
    """Return argmax(log_probs + noise), with the noise of ``draws.gumbel_noise``.

    The noise of a uniform u is below -log(1 - u). That rules out most tokens without a logarithm.
    """
    stream = _mix(_mix(np.uint64(seed)) + np.uint64(position + 1) * _GOLDEN)
    chosen = likeliest
    best = log_probs[chosen] - np.float32(np.log(-np.log(_draw_uniform(stream, chosen))))
    for token in range(len(log_probs)):
        uniform, behind = _draw_uniform(stream, token), best - log_probs[token]
        if behind > 7 and uniform < 0.999:  # -log(0.001) = 6.91
            continue
        key = log_probs[token] - np.float32(np.log(-np.log(uniform)))
        if key > best:
            best, chosen = key, token
    return chosen
