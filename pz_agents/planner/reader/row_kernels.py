"""The reader's arithmetic on rows of features, compiled with numba.

All matrices are contiguous, and their width D is a multiple of ``LANES``. No bounds are checked.
"""

import math

from pz_agents.cpu import vectors as v
from pz_agents.cpu.kernel_cache import compile_kernel
from pz_agents.cpu.vectors import LANES
from pz_agents.planner.reader.kernels import Floats, Ints

_EPSILON = 1e-5
"""Added to the variance, as in torch's layer norm."""


@compile_kernel()
def add_product(out: Floats, dense: Floats, rows: Ints, columns: Ints, weights: Floats) -> None:
    """Add to ``out`` [R, D] the product of a sparse matrix [R, C] and ``dense`` [C, D]."""
    width = out.shape[1]
    if width == 2 * LANES:  # the default width on most CPUs, in one pass over the entries
        for entry in range(len(rows)):
            at, source = rows[entry] * 2 * LANES, columns[entry] * 2 * LANES
            weight = v.load_repeated(weights, entry)
            low = v.multiply_add(weight, v.load(dense, source), v.load(out, at))
            high = v.multiply_add(weight, v.load(dense, source + LANES), v.load(out, at + LANES))
            v.store(out, at, low)
            v.store(out, at + LANES, high)
        return
    for lane in range(0, width, LANES):
        for entry in range(len(rows)):
            at, source = rows[entry] * width + lane, v.load(dense, columns[entry] * width + lane)
            weight = v.load_repeated(weights, entry)
            v.store(out, at, v.multiply_add(weight, source, v.load(out, at)))


@compile_kernel()
def take_maxima(best: Floats, values: Floats, groups: Ints) -> None:
    """Raise ``best`` [G, D] to each group's maxima of ``values`` [T, D]; group -1 is left out."""
    width = best.shape[1]
    for lane in range(0, width, LANES):
        row = 0
        while row < len(groups):
            group, highest = groups[row], v.repeat(-math.inf)
            while row < len(groups) and groups[row] == group:
                highest, row = v.maximum(v.load(values, row * width + lane), highest), row + 1
            if group >= 0:
                at = group * width + lane
                v.store(best, at, v.maximum(highest, v.load(best, at)))


@compile_kernel()
def route_to_maxima(
    out: Floats, gradient: Floats, best: Floats, values: Floats, groups: Ints
) -> None:
    """Move ``gradient`` [G, D] into ``out`` [T, D], at the first row that has each maximum."""
    width, minus = best.shape[1], v.repeat(-1.0)
    for lane in range(0, width, LANES):
        for row in range(len(groups)):
            if groups[row] >= 0:
                own, at = row * width + lane, groups[row] * width + lane
                left = v.load(gradient, at)
                taken = v.where_equal(v.load(values, own), v.load(best, at), left)
                v.store(out, own, taken)
                v.store(gradient, at, v.multiply_add(minus, taken, left))


@compile_kernel()
def normalize_rows(out: Floats, scales: Floats, values: Floats) -> None:
    """Write the layer norm of ``values`` [T, D], and [T] 1 / each row's standard deviation."""
    width = out.shape[1]
    for row in range(len(out)):
        start, end = row * width, (row + 1) * width
        total = squares = v.repeat(0.0)
        for at in range(start, end, LANES):
            total = v.add(total, v.load(values, at))
        shift = v.repeat(v.sum_lanes(total) * (-1 / width))
        for at in range(start, end, LANES):
            centred = v.add(v.load(values, at), shift)
            squares = v.multiply_add(centred, centred, squares)
            v.store(out, at, centred)
        scales[row] = v.sum_lanes(squares)
    for row in range(len(out)):
        scales[row] = 1 / math.sqrt(scales[row] * (1 / width) + _EPSILON)
    for row in range(len(out)):
        for at in range(row * width, (row + 1) * width, LANES):
            v.store(out, at, v.multiply(v.load(out, at), v.load_repeated(scales, row)))


@compile_kernel()
def normalize_gradient(out: Floats, gradient: Floats, normalized: Floats, scales: Floats) -> None:
    """Write the gradient of ``normalize_rows``: scale (g - mean(g) - y mean(g y))."""
    width = out.shape[1]
    for row in range(len(out)):
        start, end = row * width, (row + 1) * width
        total = products = v.repeat(0.0)
        for at in range(start, end, LANES):
            total = v.add(total, v.load(gradient, at))
            products = v.multiply_add(v.load(gradient, at), v.load(normalized, at), products)
        shift = v.repeat(v.sum_lanes(total) * (-1 / width))
        slope = v.repeat(v.sum_lanes(products) * (-1 / width))
        for at in range(start, end, LANES):
            rest = v.multiply_add(slope, v.load(normalized, at), v.add(v.load(gradient, at), shift))
            v.store(out, at, v.multiply(rest, v.load_repeated(scales, row)))
