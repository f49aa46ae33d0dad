"""The loops that build the reader's graph, compiled with numba. Tokens lie in one flat array."""

import numpy as np
from numpy.typing import NDArray

from pz_agents.cpu.kernel_cache import compile_kernel

Ints = NDArray[np.int64]
Floats = NDArray[np.float32]

_WEAKEST_PATH = 0.02
"""Weaker paths between sentences are dropped."""


@compile_kernel()
def number_distinct(keys: Ints, out: Ints) -> int:
    """Number the distinct ``keys`` [T] into ``out`` [T] as they occur, and return their count."""
    size = 2
    while size < 2 * len(keys):
        size *= 2
    firsts, count = np.full(size, -1, np.int64), 0
    for place in range(len(keys)):
        slot = (keys[place] + (keys[place] >> 32) * 7919) & (size - 1)
        while firsts[slot] >= 0 and keys[firsts[slot]] != keys[place]:
            slot = (slot + 1) & (size - 1)
        if firsts[slot] < 0:
            firsts[slot], out[place] = place, count
            count += 1
        else:
            out[place] = out[firsts[slot]]
    return count


@compile_kernel()
def pair_units(
    units: Ints, words: Ints, among: NDArray[np.bool_], spread: Floats, out: Ints
) -> int:
    """Write into ``out`` [2, T] the distinct pairs of a unit and a word, and return their count.

    ``units``, ``words`` and ``among`` are [T]. ``spread`` [W] gets how many units have each word.
    """
    last, count = np.full(len(spread), -1, np.int64), 0
    for token in range(len(units)):
        word = words[token]
        if among[token] and last[word] != units[token]:
            last[word] = out[0, count] = units[token]
            out[1, count] = word
            spread[word] += 1
            count += 1
    return count


@compile_kernel()
def trace_paths(
    pairs: tuple[Ints, Ints],
    bounds: Ints,
    starts: tuple[Ints, Floats, Ints],
    spread: Floats,
    hops: int,
    out: tuple[Ints, Floats],
) -> int:
    """Find the strongest paths from each command through units (sentences) that share words.

    A step over a word that n other units have multiplies a path's strength by 1 / n. So rare words
    make strong paths. A unit counts at hop k only if no shorter path to it is as strong. The weight
    of a path of strength s is s^2 / |all s of its hop|: one strong path keeps its strength, and
    many weak ones add up to little.

    Args:
        pairs: [P] the units, ascending, and [P] the words of ``pair_units``.
        bounds: [C, 2] the range of the pairs of each command's text.
        starts: [S] the words of all commands, [S] the strengths that these begin with, and
            [C + 1] the range of each command in them.
        spread: [W] how many units have each word.
        hops: the longest path.
        out: gets [3, N] the command, the hop and the last unit of each path, and [N] its weight.

    Returns:
        The number of paths.
    """
    (units, words), (start_words, start_weights, ranges), (paths, weights) = pairs, starts, out
    reached, front = np.zeros(len(spread), np.float32), np.zeros(len(spread), np.float32)
    best, count = np.zeros(units[-1] + 1, np.float32), 0
    firsts = np.zeros(len(best), np.int64)
    for command in range(len(bounds)):
        first, last = bounds[command, 0], bounds[command, 1]
        if ranges[command] == ranges[command + 1]:
            continue
        for pair in range(last - 1, first - 1, -1):
            best[units[pair]] = reached[words[pair]] = front[words[pair]] = 0.0
            firsts[units[pair]] = pair
        for start in range(ranges[command], ranges[command + 1]):
            word = start_words[start]
            reached[word], front[word] = 1.0, start_weights[start] / max(spread[word], 1.0)
        for hop in range(hops):
            before, norm = count, 0.0
            for pair in range(first, last):
                unit, strength = units[pair], front[words[pair]]
                if strength > _WEAKEST_PATH and strength > best[unit]:
                    count += count == before or paths[2, count - 1] != unit
                    paths[0, count - 1], paths[1, count - 1] = command, hop
                    paths[2, count - 1], weights[count - 1], best[unit] = unit, strength, strength
            if count == before:
                break
            # A word may stay in the front: it cannot better a unit that it has reached already.
            for path in range(before, count):
                pair, strength = firsts[paths[2, path]], weights[path]
                norm += strength * strength
                while pair < last and units[pair] == paths[2, path]:
                    word, pair = words[pair], pair + 1
                    if strength > reached[word]:
                        reached[word] = strength
                        front[word] = strength / max(spread[word] - 1.0, 1.0)
            for path in range(before, count):
                weights[path] *= weights[path] / np.sqrt(norm)
    return count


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
