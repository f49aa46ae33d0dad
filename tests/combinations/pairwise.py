"""Draws a pairwise covering array, greedily: each row covers as many new pairs as it can."""

import itertools
from collections import deque


def list_pairs(row, factors):
    """Return the pairs of levels in a row. The level of a factor that it lacks is None."""
    levels = [(factor, row.get(factor)) for factor in factors]
    return set(map(frozenset, itertools.combinations(levels, 2)))


def draw_rows(factors, is_allowed, rng):
    """Yield allowed rows. The first factor's levels take turns, each until it adds no pair."""
    first, *others = factors
    turns, covered = deque(_shuffle([None, *factors[first]], rng)), set()
    while turns:
        levels = {first: turns.popleft()}
        for factor in _shuffle(others, rng):
            candidates = _shuffle([None, *factors[factor]], rng)
            candidates.sort(key=lambda level: _count_covered((factor, level), levels, covered))
            for level in candidates:
                levels[factor] = level
                if level is None or is_allowed(_drop_defaults(levels)):
                    break
        if pairs := list_pairs(levels, factors) - covered:
            covered |= pairs
            turns.append(levels[first])
            yield _drop_defaults(levels)


def _shuffle(items, rng):
    return rng.sample(items, len(items))


def _count_covered(level, levels, covered):
    return sum(frozenset((level, other)) in covered for other in levels.items())


def _drop_defaults(levels):
    return {factor: level for factor, level in levels.items() if level is not None}
