"""Conversations with a tree of candidate replies at some turns.

A row is a conversation, its trunk, followed by the nodes of its trees. ``tries.merge_rows`` lays
rows out for a network.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache

import numpy as np
from numpy.typing import NDArray

from pz_agents.models._choices import Choices
from pz_agents.types import Ids

Integers = NDArray[np.int64]


@dataclass(frozen=True, slots=True, eq=False)
class ReplyTree:
    """The trie of K candidate replies, with S nodes numbered from 1. Node 0 ends the prompt.

    ids, parents: [S] of the nodes. A candidate's last token needs no node.
    sources, targets, owners: [E] for every token of all candidates, the node that predicts it, its
        id, and its candidate.
    """

    ids: Integers
    parents: Integers
    sources: Integers
    targets: Integers
    owners: Integers


@lru_cache(maxsize=4096)
def reply_tree(choices: Choices) -> ReplyTree:
    """Return the trie of ``choices``."""
    candidates = [np.array(ids, np.int32) for ids in choices]
    ids, parents, sources = _token_tree(candidates)
    owners = np.repeat(np.arange(len(choices)), [*map(len, choices)])
    columns = (ids, parents, sources, np.concatenate(candidates), owners)
    return ReplyTree(*(np.asarray(column, np.int64) for column in columns))


def _token_tree(candidates: Sequence[Ids]) -> tuple[list[int], list[int], list[int]]:
    """Return the candidates as a tree of tokens behind a prefix; common beginnings appear once.

    A candidate's last token predicts nothing and is left out.

    Returns:
        The nodes' tokens [S], numbered from 1; their parents [S], each before its children, 0 being
        the prefix's last token; and for every token of all candidates the node that predicts it.
    """
    nodes: dict[tuple[int, int], int] = {}
    parents: list[int] = []
    sources: list[int] = []
    for candidate in candidates:
        node = 0
        for position, token in enumerate(np.asarray(candidate).tolist()):
            sources.append(node)
            if position == len(candidate) - 1:
                break
            key = (node, token)
            if key not in nodes:
                nodes[key] = len(nodes) + 1
                parents.append(node)
            node = nodes[key]
    return [token for _, token in nodes], parents, sources


@dataclass(frozen=True, slots=True, eq=False)
class TreeRow:
    """A trunk of L token ids, and its trees, each with the position of its reply's first token."""

    trunk: Ids
    trees: Sequence[tuple[int, ReplyTree]]

    def node_columns(self) -> list[Integers]:
        """Return where each tree's nodes [1 + S] stand in the row; node 0 is in the trunk."""
        columns, end = [], len(self.trunk)
        for start, tree in self.trees:
            columns.append(np.append(start - 1, np.arange(end, end + len(tree.ids))))
            end += len(tree.ids)
        return columns
