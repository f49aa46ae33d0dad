"""Conversations and their candidate replies as one trie of tokens, so that each is read once.

A node attends to its ancestors and to itself. The nodes are numbered in preorder, so node j is
visible from node i exactly if j <= i < ends[j]. A run of consecutive nodes therefore needs only its
own keys and those of its first node's ancestors. This file has no network in it.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from pz_agents.models.network.reply_trees import Integers, TreeRow
from pz_agents.types import shared_length


class Trie(NamedTuple):
    """N tokens in preorder; all arrays are [N].

    ids: the tokens. positions: of each in its text, which is its depth from 0.
    parents: -1 for the first token of a text. ends: the index behind each node's last descendant.
    """

    ids: Integers
    positions: Integers
    parents: Integers
    ends: Integers

    @property
    def leaves(self) -> Integers:
        """The nodes without children, in rising order."""
        return np.flatnonzero(self.ends == np.arange(1, len(self.ends) + 1))

    def ancestors(self, node: int) -> Integers:
        """Return the nodes before ``node`` in its text, from the first token on."""
        return np.flatnonzero(self.ends[:node] > node)


def merge_rows(rows: Sequence[TreeRow]) -> tuple[Trie, list[Integers]]:
    """Return the trie of all tokens of ``rows``, and the node [W] of each row's columns.

    A row's columns are its trunk and then the nodes of each tree; see ``TreeRow.node_columns``.
    """
    children: dict[tuple[int, int], int] = {}
    columns: list[list[int]] = []
    last = np.empty(0, np.int32)
    for row in rows:
        shared, last = shared_length(last, row.trunk), row.trunk
        path = columns[-1][:shared] if columns else []
        node = path[-1] if path else -1
        for token in row.trunk[shared:].tolist():
            node = children.setdefault((node, token), len(children))
            path.append(node)
        columns.append(path)
    for row, path in zip(rows, columns, strict=True):
        for start, tree in row.trees:
            nodes = [path[start - 1]]
            for parent, token in zip(tree.parents.tolist(), tree.ids.tolist(), strict=True):
                nodes.append(children.setdefault((nodes[parent], token), len(children)))
            path += nodes[1:]
    parents, ids = np.array(list(children), np.int64).reshape(-1, 2).T
    ranks, sizes, depths = _number_in_preorder(parents.tolist())
    order = np.argsort(ranks)
    renumbered = np.where(parents < 0, -1, ranks[parents])
    trie = Trie(ids[order], depths[order], renumbered[order], (ranks + sizes)[order])
    return trie, [ranks[path] for path in columns]


def _number_in_preorder(parents: Sequence[int]) -> tuple[Integers, Integers, Integers]:
    """Return each node's rank in preorder, the size of its subtree, and its depth.

    Parents come before their children. The oldest child is visited last: a turn's commands then
    stand next to their prompt, before the rest of the conversation.
    """
    count = len(parents)
    sizes = [1] * count + [0]  # the last entry is the root's, at index -1
    for node in reversed(range(count)):
        sizes[parents[node]] += sizes[node]
    ranks, free, depths = [0] * count, [0] * count + [count], [0] * count + [-1]
    for node, parent in enumerate(parents):
        free[node] = free[parent]
        ranks[node] = free[parent] = free[parent] - sizes[node]
        depths[node] = depths[parent] + 1
    return (
        np.array(ranks, np.int64),
        np.array(sizes[:-1], np.int64),
        np.array(depths[:-1], np.int64),
    )
