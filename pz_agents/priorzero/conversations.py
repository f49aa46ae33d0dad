"""Scores the decisions of one conversation in one row, so that it is read once.

Where a model is asked in its own template, each prompt of an episode continues the one before it.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import Any

import numpy as np
import torch
from torch import Tensor

from pz_agents.models._cpu.packed import compiles, packs, tree_states
from pz_agents.models.network.architecture import head_is_plain
from pz_agents.models.network.reply_trees import TreeRow, reply_tree
from pz_agents.types import Ids


def split_conversations(prefixes: Sequence[Ids]) -> list[range]:
    """Return the runs of indices in which each prefix continues the one before it."""
    starts = [
        index
        for index, (before, ids) in enumerate(pairwise(prefixes), 1)
        if len(ids) <= len(before) or not np.array_equal(ids[: len(before)], before)
    ]
    return [range(*pair) for pair in pairwise([0, *starts, len(prefixes)])]


def shares_rows(network: Any, prefixes: Sequence[Ids]) -> bool:
    """Return whether ``conversation_log_probs`` serves the network, and saves work."""
    continues = len(split_conversations(prefixes)) < len(prefixes)
    return continues and packs(network) and compiles(network) and head_is_plain(network)


def conversation_log_probs(
    network: Any, prefixes: Sequence[Ids], candidates: Sequence[Sequence[Ids]]
) -> tuple[Tensor, Tensor]:
    """Return the log-probs [T] of all candidates' tokens, with gradient, and their candidates [T].

    The arguments are those of ``candidates.lay_out``.
    """
    trees = [reply_tree(tuple(tuple(ids.tolist()) for ids in group)) for group in candidates]
    rows = [
        TreeRow(prefixes[run[-1]], [(len(prefixes[index]), trees[index]) for index in run])
        for run in split_conversations(prefixes)
    ]
    nodes = [
        np.stack([np.full(len(columns), number), columns], 1)
        for number, row in enumerate(rows)
        for columns in row.node_columns()
    ]
    first_nodes = np.cumsum([0, *map(len, nodes[:-1])])
    sources = [tree.sources + first for tree, first in zip(trees, first_nodes, strict=True)]
    targets = np.concatenate([tree.targets for tree in trees])
    logits = network.get_output_embeddings()(tree_states(network, rows, np.concatenate(nodes)))
    sizes = torch.tensor([len(ids) for group in candidates for ids in group])
    log_probs = logits.float().log_softmax(-1)[np.concatenate(sources), targets]
    return log_probs, torch.repeat_interleave(sizes)
