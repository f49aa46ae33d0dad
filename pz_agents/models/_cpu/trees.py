"""The sampler's tries of candidates behind texts that it has prefilled.

A node attends to its text's KV cache and to its ancestors (``kernels.attend``). It needs no page of
its own.
"""

from typing import NamedTuple

import numpy as np

from pz_agents.cpu.kernel_cache import compile_kernel
from pz_agents.models._cpu.kernels import Integers, Singles, log_softmax


class Forest(NamedTuple):
    """The tries of R texts, with S nodes in all. A candidate's last token needs no node.

    ids, owners, depths: [S] each node's token, its text, and its depth from 1. ``owners`` is
        non-decreasing.
    parents: [S] each before its children; -1 behind the text.
    sources: [E] what predicts each token of all candidates: the end of text r, or R + a node.
    """

    ids: Integers
    owners: Integers
    depths: Integers
    parents: Integers
    sources: Integers


def grow_tries(tokens: Integers, sizes: Integers, texts: Integers, roots: int) -> Forest:
    """Return the tries of some candidates.

    Args:
        tokens: [E] of all candidates, one after the other.
        sizes: [K] each candidate's length.
        texts: [K] each candidate's text.
        roots: R, the number of texts.
    """
    room = roots + len(tokens)
    ids, owners, depths, parents = np.zeros((4, room), np.int64)
    child, sibling = np.full((2, room), -1, np.int64)
    sources = np.empty(len(tokens), np.int64)
    fields = ids, owners, depths, parents, child, sibling, sources
    nodes = slice(roots, _insert_candidates(tokens, sizes, texts, roots, fields))
    return Forest(ids[nodes], owners[nodes], depths[nodes], parents[nodes], sources)


@compile_kernel()
def _insert_candidates(
    tokens: Integers, sizes: Integers, texts: Integers, roots: int, fields: tuple[Integers, ...]
) -> int:
    """Fill the arrays of ``grow_tries``; return the number of roots and nodes."""
    ids, owners, depths, parents, child, sibling, sources = fields
    count, first = roots, 0
    for candidate in range(len(sizes)):
        node, end = texts[candidate], first + sizes[candidate]
        for index in range(first, end):
            sources[index] = node
            if index == end - 1:
                break
            found = child[node]
            while found >= 0 and ids[found] != tokens[index]:
                found = sibling[found]
            if found < 0:
                found, count = count, count + 1
                ids[found], owners[found] = tokens[index], texts[candidate]
                depths[found], parents[found] = depths[node] + 1, max(node - roots, -1)
                sibling[found], child[node] = child[node], found
            node = found
        first = end
    return count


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
