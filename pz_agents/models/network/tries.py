"""Conversations and their candidate replies as one trie of tokens, so that each is read once.

A node attends to its ancestors and to itself. The nodes are numbered in preorder, so node j is
visible from node i exactly if j <= i < ends[j]. A run of consecutive nodes therefore needs only its
own keys and those of its first node's ancestors. This file has no network in it.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from pz_agents.models.network.reply_trees import Integers, TreeRow
from pz_agents.types import Ids, shared_length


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

    def pad(self, count: int) -> Trie:
        """Return the trie with ``count`` more nodes, each of which is a text of its own."""
        zeros = np.zeros(count, np.int64)
        spare = zeros, zeros, zeros - 1, len(self.ids) + 1 + np.arange(count)
        return Trie(*map(np.append, self, spare))


def merge_rows(rows: Sequence[TreeRow]) -> tuple[Trie, list[Integers]]:
    """Return the trie of all tokens of ``rows``, and the node [W] of each row's columns.

    A row's columns are its trunk and then the nodes of each tree; see ``TreeRow.node_columns``.
    """
    trunks = _Trunks(sum(len(row.trunk) for row in rows))
    columns = [trunks.add(row.trunk) for row in rows]
    count = trunks.count
    children: dict[tuple[int, int], int] = {}
    for number, row in enumerate(rows):
        added: list[int] = []
        for start, tree in row.trees:
            nodes = [int(columns[number][start - 1])]
            for source, token in zip(tree.parents.tolist(), tree.ids.tolist(), strict=True):
                parent = nodes[source]
                node = trunks.find(parent, token) if parent < count else None
                if node is None:
                    node = children.setdefault((parent, token), count + len(children))
                nodes.append(node)
            added += nodes[1:]
        if added:
            columns[number] = np.append(columns[number], added)
    tree_parents, tree_ids = np.array(list(children), np.int64).reshape(-1, 2).T
    parents = np.append(trunks.parents[:count], tree_parents)
    ranks, ends, depths = _number_in_preorder(parents)
    order = np.empty_like(ranks)
    order[ranks] = np.arange(len(ranks))
    ids, renumbered = np.append(trunks.ids[:count], tree_ids), np.append(ranks, -1)[parents]
    trie = Trie(ids[order], depths[order], renumbered[order], ends[order])
    return trie, [ranks[path] for path in columns]


class _Trunks:
    """The nodes of texts in the order in which they are added; ``room`` is the most of them.

    What a text adds is one chain of consecutive nodes, so it takes no Python step for each token.
    """

    def __init__(self, room: int) -> None:
        self.ids, self.parents = np.empty(room, np.int64), np.arange(-1, room - 1)
        self.count = 0
        self._stops = np.empty(room, np.int64)  # behind each node's chain
        self._chains: dict[tuple[int, int], int] = {}
        self._last_path = np.empty(0, np.int64)

    def find(self, parent: int, token: int) -> int | None:
        """Return the child of ``parent`` that has ``token``, if there is one."""
        if parent >= 0 and parent + 1 < self._stops[parent] and self.ids[parent + 1] == token:
            return parent + 1
        return self._chains.get((parent, token))

    def add(self, text: Ids) -> Integers:
        """Return the nodes [L] of ``text`` [L]."""
        known = shared_length(self.ids[self._last_path], text)
        path = np.empty(len(text), np.int64)
        path[:known] = self._last_path[:known]
        while known < len(text):
            parent, rest = int(path[known - 1]) if known else -1, text[known:]
            node = self.find(parent, int(rest[0]))
            if node is None:
                node = self._chains[parent, int(rest[0])] = self.count
                self.count += len(rest)
                self.ids[node : self.count], self._stops[node : self.count] = rest, self.count
                self.parents[node] = parent
            length = shared_length(self.ids[node : self._stops[node]], rest)
            path[known : known + length] = np.arange(node, node + length)
            known += length
        self._last_path = path
        return path


def _number_in_preorder(parents: Integers) -> tuple[Integers, Integers, Integers]:
    """Return each node's rank in preorder, the rank behind its subtree, and its depth.

    Parents come before their children. The oldest child is visited last: a turn's commands then
    stand next to their prompt, before the rest of the conversation. So the subtrees of a chain of
    consecutive nodes all end together, and the loops run over chains.
    """
    count, nodes = len(parents), np.arange(len(parents))
    is_first = (parents != nodes - 1) | (parents < 0)
    firsts, chains = np.flatnonzero(is_first), np.cumsum(is_first) - 1
    stops, forks = np.append(firsts[1:], count)[: len(firsts)], parents[firsts]
    # In these lists the last entry is the root's, at index -1.
    above = np.append(chains, -1)[forks].tolist()
    totals = [*(stops - firsts).tolist(), 0]
    for chain in reversed(range(len(above))):
        totals[above[chain]] += totals[chain]
    weights = np.ones(count + 1, np.int64)
    np.add.at(weights, forks, np.array(totals[:-1], np.int64))
    before = np.cumsum(weights) - weights
    sizes = before[stops][chains] - before[:-1]
    below = (np.append(sizes, count + 1) - weights)[forks].tolist()  # a fork's own chain goes on
    ends, offsets = [0] * len(above) + [count], [0] * len(totals)
    taken: dict[int, int] = {}
    for chain, (first, fork) in enumerate(zip(firsts.tolist(), forks.tolist(), strict=True)):
        older = taken.get(fork, below[chain])
        ends[chain], taken[fork] = ends[above[chain]] - older, older + totals[chain]
        offsets[chain] = offsets[above[chain]] + fork + 1 - first
    node_ends = np.array(ends)[chains]
    return node_ends - sizes, node_ends, nodes + np.array(offsets)[chains]
