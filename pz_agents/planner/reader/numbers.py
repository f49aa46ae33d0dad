"""What the reader is told about numbers: their size, their order, and simple equations.

A number is compared with the others of its state. It is also compared with those of its role:
the numbers that stand at the same place in similar clauses, such as all prices.
"""

from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from pz_agents.planner.reader.kernels import Floats, Ints, mark_arithmetic
from pz_agents.planner.reader.layout import Layout, expand_ranges

_MAX_COMPARED = 24
"""A number is compared with at most so many others, the nearest in the text."""

_SCALES = np.array([1, 4, 16, 64, 256, 4096], np.float32)

FEATURES = len(_SCALES) + 24


class Numbers(NamedTuple):
    """The numbers of a batch.

    tokens: [N] their places. features: [N, FEATURES].
    pairs: [2, P] the places of a number and of one that it is compared with.
    is_larger: [P] whether the second is larger; equal ones make no pair.
    """

    tokens: Ints
    features: Floats
    pairs: Ints
    is_larger: NDArray[np.bool_]


def describe_numbers(layout: Layout, *, finds_equations: bool = True) -> Numbers | None:
    """Return the numbers of a batch; None if it has none."""
    tokens = np.flatnonzero(~np.isnan(layout.value))
    if not len(tokens):
        return None
    values, bounds = layout.value[tokens], _comparison_ranges(layout, tokens)
    first, second = expand_ranges(bounds[:, 0], bounds[:, 1] - bounds[:, 0])
    first, second = first[first != second], second[first != second]
    gaps = values[first] - values[second]
    is_peer = _share_role(layout, tokens, first, second)
    equations = np.zeros((len(tokens), 4), np.float32)
    if finds_equations:
        mark_arithmetic(values, bounds, equations)
    columns = [
        np.ones(len(tokens)),
        np.sign(values) * np.log1p(np.abs(values)) / 2,
        values % 2 == 1,
        values == 0,
        *np.tanh(values / _SCALES[:, None]),
        *equations.T,
        *_order(first, gaps, len(tokens)),
        *_order(first[is_peer], gaps[is_peer], len(tokens)),
    ]
    for is_chosen in (second == first - 1, second == first + 1, second == bounds[first, 0]):
        for gap in (np.sign(gaps[is_chosen]), np.tanh(gaps[is_chosen] / 8)):
            columns.append(np.bincount(first[is_chosen], gap, len(tokens)))
    pairs = tokens[np.stack([first[gaps != 0], second[gaps != 0]])]
    return Numbers(tokens, np.array(columns, np.float32).T, pairs, gaps[gaps != 0] < 0)


def _comparison_ranges(layout: Layout, tokens: Ints) -> Ints:
    """Return [N, 2]: a remembered number is compared with the whole state, others with the present.

    A command is compared with the memory where the present has no numbers.
    """
    keys = layout.text[tokens] * 3 + layout.is_past[tokens] + 2 * layout.is_command[tokens]
    start, present, past = (np.searchsorted(keys, keys // 3 * 3 + zone) for zone in range(3))
    end = np.where(layout.is_past[tokens] | (start == present), past, present)
    centred = np.arange(len(tokens)) - _MAX_COMPARED // 2
    start = np.maximum(start, np.minimum(centred, end - _MAX_COMPARED))
    return np.stack([start, np.minimum(end, start + _MAX_COMPARED)], 1)


def _share_role(layout: Layout, tokens: Ints, first: Ints, second: Ints) -> NDArray[np.bool_]:
    """Return [P]: whether two numbers have the same rank in their clauses and a neighbour alike."""
    clause = layout.clauses.of[tokens]
    rank = np.arange(len(tokens)) - np.searchsorted(clause, clause)
    before = layout.word[tokens - 1] * (layout.clauses.place[tokens] > 0)
    following = np.minimum(tokens + 1, layout.size - 1)
    after = layout.word[following] * (layout.kind[following] < 2)
    is_alike = (before[first] == before[second]) | (
        (after[first] == after[second]) & (after[first] > 0)
    )
    shares: NDArray[np.bool_] = is_alike & (rank[first] == rank[second])
    return shares


def _order(first: Ints, gaps: Floats, count: int) -> list[NDArray[Any]]:
    """Return each number's rank, if it is the largest, the smallest or tied, and its mean gap."""
    below, above, others = (
        np.bincount(first, weights, count) for weights in (gaps > 0, gaps < 0, None)
    )
    spread = np.bincount(first, np.abs(gaps), count)
    return [
        (below - above) / np.maximum(others, 1),
        (others > 0) & (above == 0),
        (others > 0) & (below == 0),
        others > below + above,
        np.bincount(first, gaps, count) / np.maximum(spread, 1e-9),
    ]
