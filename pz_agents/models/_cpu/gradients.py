"""The learner's compiled loops: attention over a trie, and the gradients of a layer's parts.

Attention visits the nodes in preorder and keeps the keys of the current path on a stack, so each
key is copied once however many branches see it. As in FlashAttention (Dao et al., 2022), the
forward pass keeps each query's log-sum-exp, and the backward pass recomputes the weights from it.
All arrays are contiguous, and no bounds are checked.
"""

import numpy as np

from pz_agents.cpu import vectors as v
from pz_agents.cpu.kernel_cache import compile_kernel
from pz_agents.cpu.vectors import LANES
from pz_agents.models._cpu.kernels import Integers, Singles, _exponentiate, _inline

_NODES = 32  # whose keys are pushed together
_QUERIES = 32  # that attend together
_KEYS = 4 * LANES  # whose weights stay in the first-level cache during the backward pass


def _zeros(height: int, width: int) -> Singles:
    """Return a matrix of zeros that begins at a cache line."""
    room = np.zeros(height * width + LANES, np.float32)
    start = -room.ctypes.data // 4 % LANES
    return room[start : start + height * width].reshape(height, width)


@compile_kernel(is_helper=True)
def _multiply(
    left: tuple[int, int, int],
    right: tuple[int, int],
    out: tuple[int, int],
    sizes: tuple[int, int, int],
    adds: bool,
) -> None:
    """Write ``left @ right`` to ``out``, or add it there.

    Args:
        left: its address, and the distances between its rows and between its columns.
        right: its address, and the distance between its rows.
        out: likewise.
        sizes: rows, terms of a sum, and columns. Rows are rounded up to fours, columns to vectors.
        adds: keep what ``out`` holds.
    """
    (height, count, width), across, down = sizes, 4 * left[1], left[2]
    for column in range(0, width, LANES):
        for row in range(0, height, 4):
            start, target = left[0] + row * across, row * out[1] + column
            first = second = third = fourth = v.repeat(0.0)
            if adds:
                first, second = v.load(out[0], target), v.load(out[0], target + out[1])
                third = v.load(out[0], target + 2 * out[1])
                fourth = v.load(out[0], target + 3 * out[1])
            for index in range(count):
                terms, step = v.load(right[0], index * right[1] + column), index * down
                first = v.multiply_add(v.load_repeated(start, step), terms, first)
                second = v.multiply_add(v.load_repeated(start + across, step), terms, second)
                third = v.multiply_add(v.load_repeated(start + 2 * across, step), terms, third)
                fourth = v.multiply_add(v.load_repeated(start + 3 * across, step), terms, fourth)
            v.store(out[0], target, first)
            v.store(out[0], target + out[1], second)
            v.store(out[0], target + 2 * out[1], third)
            v.store(out[0], target + 3 * out[1], fourth)


@_inline
def _at(matrix: Singles, row: int, column: int) -> tuple[int, int]:
    """Return a matrix from an entry on, as ``right`` or ``out`` of ``_multiply``."""
    return v.address(matrix, row * matrix.shape[1] + column), matrix.shape[1]


@_inline
def _rows(matrix: Singles) -> tuple[int, int, int]:
    return v.address(matrix, 0), matrix.shape[1], np.int64(1)  # type: ignore[return-value]


@_inline
def _columns(matrix: Singles) -> tuple[int, int, int]:
    return v.address(matrix, 0), np.int64(1), matrix.shape[1]  # type: ignore[return-value]


@compile_kernel()
def attend_trie(
    states: Singles,
    key_heads: int,
    nodes: Integers,
    positions: Integers,
    ends: Integers,
    mixed: Singles,
    logs: Singles,
    gradient: Singles,
    out: Singles,
    work: tuple[Singles, ...],
) -> None:
    """Compute the attention output of some nodes of a ``Trie``, or its gradient.

    Args:
        states: [N, heads + 2 key heads, width] queries, keys and values of all nodes.
        key_heads: how many heads have keys.
        nodes: [T] rising indices of the nodes that attend.
        positions: [N] of the trie.
        ends: [N] of the trie.
        mixed: [T, heads, width] the output. The forward pass writes it.
        logs: [T, heads] each query's log-sum-exp, in units of its scores. The forward pass writes
            it too.
        gradient: of ``mixed``; empty for the forward pass.
        out: zeros, which become the gradient of ``states``; empty for the forward pass.
        work: what ``make_work`` returns. The caller owns it, because numba frees an array of the
            kernel's own as soon as only its address is used.
    """
    total, parts, width = states.shape
    heads, backward = parts - 2 * key_heads, len(gradient) > 0
    group, scale = heads // key_heads, width**-0.5
    keys, values, key_errors, value_errors, key_columns, value_columns = work[:6]
    queries, errors, results, scores, weights, weight_errors = work[6:]
    stack = np.empty(len(keys), np.int64)
    asking = np.empty(_QUERIES, np.int64)
    shifts, means = np.empty(_QUERIES, np.float32), np.empty(_QUERIES, np.float32)
    for key_head in range(key_heads):
        key_part, value_part = heads + key_head, heads + key_heads + key_head
        size = done = 0
        for first in range(0, total + _NODES, _NODES):
            # Pop what is no ancestor of the next node, and close the gaps.
            kept = 0
            while kept < size and ends[stack[kept]] > first:
                kept += 1
            unmoved = kept
            for slot in range(unmoved, size):
                node = stack[slot]
                if backward:
                    for lane in range(width):
                        out[node, key_part, lane] += key_errors[slot, lane]
                        out[node, value_part, lane] += value_errors[slot, lane]
                if ends[node] > first:
                    stack[kept] = node
                    kept += 1
            size = kept + max(min(_NODES, total - first), 0)
            for slot in range(unmoved, size):
                node = stack[slot] = stack[slot] if slot < kept else first + slot - kept
                for lane in range(width):
                    keys[slot, lane] = key_columns[lane, slot] = states[node, key_part, lane]
                    values[slot, lane] = value_columns[lane, slot] = states[node, value_part, lane]
                    key_errors[slot, lane] = value_errors[slot, lane] = 0

            last = done
            while last < len(nodes) and nodes[last] < first + _NODES:
                last += 1
            for start in range(done * group, last * group, _QUERIES):
                height = min(_QUERIES, last * group - start)
                for row in range(height):
                    index, head = (start + row) // group, key_head * group + (start + row) % group
                    asking[row] = nodes[index]
                    for lane in range(width):
                        queries[row, lane] = states[nodes[index], head, lane]
                    if backward:
                        shifts[row], means[row] = logs[index, head], 0
                        for lane in range(width):
                            errors[row, lane] = gradient[index, head, lane]
                            means[row] += gradient[index, head, lane] * mixed[index, head, lane]
                count = kept + asking[height - 1] - first + 1
                # So many slots hold ancestors of all these queries.
                common = positions[first]
                for node in range(first, asking[height - 1] + 1):
                    common = min(common, positions[node])
                step, block = (_KEYS, weights) if backward else (count, scores)
                for low in range(0, count, step):
                    span = min(step, count - low)
                    sizes = height, width, span
                    _multiply(
                        _rows(queries), _at(key_columns, 0, low), _at(block, 0, 0), sizes, False
                    )
                    for row in range(height):
                        for slot in range(max(common, low), low + span):
                            if not stack[slot] <= asking[row] < ends[stack[slot]]:
                                block[row, slot - low] = -np.inf
                        v.store(_at(block, row, 0)[0], span, v.repeat(-np.inf))
                    if not backward:
                        for row in range(height):
                            address = _at(block, row, 0)[0]
                            shifts[row], means[row] = _exponentiate(address, span, scale, address)
                        sizes = height, span, width
                        _multiply(_rows(block), _at(values, 0, 0), _at(results, 0, 0), sizes, False)
                        continue
                    right, target = _at(value_columns, 0, low), _at(weight_errors, 0, 0)
                    _multiply(_rows(errors), right, target, sizes, False)
                    for row in range(height):
                        shift, mean = v.repeat(-shifts[row]), v.repeat(-means[row])
                        offset = row * weights.shape[1]
                        for column in range(offset, offset + span, LANES):
                            shifted = v.add(v.load(weights, column), shift)
                            weight = v.exp(v.multiply(shifted, v.repeat(scale)))
                            error = v.add(v.load(weight_errors, column), mean)
                            v.store(weights, column, weight)
                            factor = v.multiply(weight, v.repeat(scale))
                            v.store(weight_errors, column, v.multiply(error, factor))
                    sizes, target = (span, height, width), _at(value_errors, low, 0)
                    _multiply(_columns(weights), _at(errors, 0, 0), target, sizes, True)
                    target = _at(key_errors, low, 0)
                    _multiply(_columns(weight_errors), _at(queries, 0, 0), target, sizes, True)
                    sizes, target = (height, span, width), _at(results, 0, 0)
                    _multiply(_rows(weight_errors), _at(keys, low, 0), target, sizes, low > 0)
                for row in range(height):
                    index, head = (start + row) // group, key_head * group + (start + row) % group
                    if backward:
                        for lane in range(width):
                            out[nodes[index], head, lane] = results[row, lane]
                    else:
                        logs[index, head] = shifts[row] + np.log(means[row]) / scale
                        for lane in range(width):
                            mixed[index, head, lane] = results[row, lane] / means[row]
            done = last


def make_work(depth: int, width: int) -> tuple[Singles, ...]:
    """Return the arrays that ``attend_trie`` works in, for paths of ``depth`` nodes."""
    room = ((depth + _NODES) // LANES + 3 | 1) * LANES  # an odd multiple spreads over the cache
    padded = width + -width % LANES
    shapes = [(room, padded)] * 4 + [(width, room)] * 2 + [(_QUERIES, padded)] * 3
    shapes += [(_QUERIES, room)] + [(_QUERIES, _KEYS + LANES)] * 2
    return tuple(_zeros(*shape) for shape in shapes)


@compile_kernel("reassoc")
def normalize_gradient(
    rows: Singles, weight: Singles, epsilon: float, gradient: Singles
) -> tuple[Singles, Singles]:
    """Return the gradients of the rows [M, N] and of the weight [N] of ``kernels.normalize``."""
    count, width = rows.shape
    out, weight_errors = np.empty((count, width), np.float32), np.empty(width, np.float32)
    weight_errors[:] = 0
    for row in range(count):
        squares = product = np.float32(0)
        for column in range(width):
            squares += rows[row, column] * rows[row, column]
            product += rows[row, column] * gradient[row, column] * weight[column]
        factor = np.float32(1 / np.sqrt(squares / width + epsilon))
        slope = np.float32(product * factor * factor / width)
        for column in range(width):
            error, value = gradient[row, column], rows[row, column]
            out[row, column] = factor * (error * weight[column] - value * slope)
            weight_errors[column] += error * value * factor
    return out, weight_errors


@compile_kernel()
def gate_gradient(rows: Singles, gradient: Singles) -> Singles:
    """Return the gradient of the rows [M, 2 N] of ``kernels.gate``."""
    count, width = gradient.shape
    out, one = np.empty(rows.shape, np.float32), v.repeat(1.0)
    for row in range(count):
        for column in range(0, width, LANES):
            first, second = 2 * row * width + column, (2 * row + 1) * width + column
            gates = v.load(rows, first)
            sigmoid = v.divide(one, v.add(v.exp(v.multiply(gates, v.repeat(-1.0))), one))
            error = v.multiply(v.load(gradient, row * width + column), sigmoid)
            slope = v.multiply_add(gates, v.multiply_add(sigmoid, v.repeat(-1.0), one), one)
            v.store(out, first, v.multiply(v.multiply(error, slope), v.load(rows, second)))
            v.store(out, second, v.multiply(error, gates))
    return out
