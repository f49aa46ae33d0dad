"""The reader's inner loops, compiled with numba. Tokens of a batch lie in one flat array."""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from pz_agents.cpu.kernel_cache import compile_kernel

Ints = NDArray[np.int64]
Floats = NDArray[np.float32]

_WEAKEST_PATH = 0.02
"""Weaker paths between sentences are dropped."""


@compile_kernel("contract", "reassoc")
def add_product(out: Floats, dense: Floats, rows: Ints, columns: Ints, weights: Floats) -> None:
    """Add to ``out`` [R, D] the product of a sparse matrix [R, C] and ``dense`` [C, D]."""
    for entry in range(len(rows)):
        target, source, weight = out[rows[entry]], dense[columns[entry]], weights[entry]
        for feature in range(len(target)):
            target[feature] += weight * source[feature]


@compile_kernel()
def find_maxima(places: Ints, best: Floats, values: Floats, groups: Ints) -> None:
    """Write into ``places`` [G, D] which row of ``values`` [T, D] is highest in each group.

    ``best`` [G, D] must be minus infinity. Rows of a negative group are skipped.
    """
    for row in range(len(groups)):
        if groups[row] >= 0:
            place, highest, value = places[groups[row]], best[groups[row]], values[row]
            for feature in range(len(value)):
                is_higher = value[feature] > highest[feature]
                place[feature] = row if is_higher else place[feature]
                highest[feature] = value[feature] if is_higher else highest[feature]


@compile_kernel()
def take_maxima(best: Floats, values: Floats, groups: Ints) -> None:
    """Do what ``find_maxima`` does to ``best``, without the places that only a gradient needs."""
    for row in range(len(groups)):
        if groups[row] >= 0:
            highest, value = best[groups[row]], values[row]
            for feature in range(len(value)):
                highest[feature] = max(highest[feature], value[feature])


@compile_kernel()
def trace_paths(
    words: Ints,
    units: Ints,
    bounds: Ints,
    starts: Ints,
    start_weights: Floats,
    commands: Ints,
    spread: Floats,
    out: Floats,
) -> None:
    """Find the strongest paths from each command through units (sentences) that share words.

    A step over a word that n other units have multiplies a path's strength by 1 / n. So rare words
    make strong paths. A unit counts at hop k only if no shorter path to it is as strong.

    Args:
        words: [P] the words of the pairs of a unit and a word in it.
        units: [P] the units of these pairs, counted from 0 in each text.
        bounds: [C, 2] the range of the pairs of each command's text.
        starts: [S] the words of all commands.
        start_weights: [S] the strengths that these begin with.
        commands: [C + 1] the range of each command in ``starts``.
        spread: [W] how many units have each word.
        out: [C, hops, U] zeros; gets the strength of the path to each unit.
    """
    reached = np.zeros(len(spread), np.float32)
    front = np.zeros(len(spread), np.float32)
    best = np.zeros(out.shape[2], np.float32)
    for command in range(len(bounds)):
        first, last = bounds[command, 0], bounds[command, 1]
        for unit in range(len(best)):
            best[unit] = 0.0
        for pair in range(first, last):
            reached[words[pair]] = front[words[pair]] = 0.0
        for start in range(commands[command], commands[command + 1]):
            reached[starts[start]] = 1.0
            front[starts[start]] = start_weights[start] / max(spread[starts[start]], 1.0)
        for hop in range(out.shape[1]):
            found = out[command, hop]
            for pair in range(first, last):
                unit, strength = units[pair], front[words[pair]]
                if strength > best[unit] and strength > _WEAKEST_PATH:
                    found[unit] = best[unit] = strength
            for pair in range(first, last):
                front[words[pair]] = 0.0
            for pair in range(first, last):
                word, strength = words[pair], found[units[pair]]
                if strength > reached[word]:
                    reached[word] = strength
                    front[word] = strength / max(spread[word] - 1.0, 1.0)


@compile_kernel()
def mark_arithmetic(values: Floats, bounds: Ints, out: Floats) -> None:
    """Mark each number that makes an equation with two others.

    Args:
        values: [N] the numbers.
        bounds: [N, 2] the range of the others of each; it may include the number itself.
        out: [N, 4] zeros; gets 1 for: is a sum, is a term of a sum, is a product, is a factor.
    """
    for number in range(len(values)):
        value = values[number]
        for left in range(bounds[number, 0], bounds[number, 1]):
            for right in range(bounds[number, 0], bounds[number, 1]):
                if left in (right, number) or right == number:
                    continue
                one, other = values[left], values[right]
                if value == one + other:
                    out[number, 0] = 1.0
                if value + one == other:
                    out[number, 1] = 1.0
                if value == one * other:
                    out[number, 2] = 1.0
                if value * one == other:
                    out[number, 3] = 1.0
