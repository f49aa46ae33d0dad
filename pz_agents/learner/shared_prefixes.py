"""Micro-batches of rows that are read as one trie: rows that begin alike go together."""

from collections.abc import Sequence

import numpy as np
from numpy.typing import NDArray

from pz_agents.algorithms.rows import TrainRow
from pz_agents.learner.whole_choice import count_nodes
from pz_agents.types import shared_length


def trie_shares(rows: Sequence[TrainRow], ranks: int) -> list[NDArray[np.intp]]:
    """Return each rank's rows: those that begin alike, in tries of about equal size."""
    order = _trie_order(rows)
    ordered = [rows[number] for number in order]
    added = np.array([*map(_added_tokens, [None, *ordered], ordered)])
    added[0] = added.min()  # every rank reads a first row whole
    ends = np.cumsum(added + 1)
    owners = (ends - 1) * ranks // ends[-1]
    return [np.array(order, np.intp)[owners == rank] for rank in range(ranks)]


def trie_size(rows: Sequence[TrainRow]) -> int:
    """Return an upper bound of the tokens in the trie of ``rows``, their commands included."""
    ordered = [rows[number] for number in _trie_order(rows)]
    return sum(map(_added_tokens, [None, *ordered], ordered))


def trie_batches(rows: Sequence[TrainRow], budget: int) -> list[NDArray[np.intp]]:
    """Return which rows go together, each behind the one that it has most in common with.

    ``budget`` is the greatest ``trie_size`` of a batch; a longer row goes alone. 0: no limit.
    """
    batches: list[list[int]] = []
    size = 0
    for number in _trie_order(rows):
        if batches:
            size += _added_tokens(rows[batches[-1][-1]], rows[number])
        if not batches or size > budget > 0:
            batches.append([])
            size = _added_tokens(None, rows[number])
        batches[-1].append(number)
    return [np.array(batch, np.intp) for batch in batches]


def _trie_order(rows: Sequence[TrainRow]) -> list[int]:
    return sorted(range(len(rows)), key=lambda number: rows[number].ids.tobytes())


def _added_tokens(before: TrainRow | None, row: TrainRow) -> int:
    """Return how many tokens ``row`` has that the row ``before`` it has not."""
    if before is None:
        return len(row.ids) + count_nodes(row.choices)
    shared, known = shared_length(before.ids, row.ids), dict(before.choices)
    turns = [
        (start, own) for start, own in row.choices if start > shared or known.get(start) != own
    ]
    return len(row.ids) - shared + count_nodes(turns)
