"""The candidates behind some texts as tries, so that what they begin with alike is read once."""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from pz_agents.models.network.reply_trees import Integers
from pz_agents.models.sampler.pages import NO_IDS
from pz_agents.types import Ids


class Forest(NamedTuple):
    """The tries of R texts, with S nodes in preorder. A candidate's last token needs no node.

    ids, owners, depths: [S] each node's token, its text, and its depth from 1.
    parents: [S] -1 behind the text. ends: [S] the index behind each node's last descendant.
    sources, targets: [E] for each token of all candidates, what predicts it (the end of text r, or
        R plus a node), and its id.
    """

    ids: Integers
    owners: Integers
    depths: Integers
    parents: Integers
    ends: Integers
    sources: Integers
    targets: Integers


def grow_forest(lists: Sequence[Sequence[Ids]]) -> Forest:
    """Return the tries of each text's list of candidates; a list or a candidate may be empty."""
    candidates = [ids for listed in lists for ids in listed]
    targets = np.concatenate([NO_IDS, *candidates]).astype(np.int64)
    sizes = np.array([*map(len, candidates)], np.int64)
    owners = np.repeat(np.arange(len(lists)), [*map(len, lists)])
    firsts, data = sizes.cumsum() - sizes, targets.tobytes()
    spans = zip(owners.tolist(), (8 * firsts).tolist(), (8 * sizes - 8).tolist(), strict=True)
    keys = [(owner, data[first : first + max(size, 0)]) for owner, first, size in spans]
    order = np.array(sorted(range(len(keys)), key=keys.__getitem__), np.int64)

    # The paths in sorted order, token by token. Each shares nodes with the path before it.
    lengths = np.maximum(sizes[order] - 1, 0)
    paths, starts = np.repeat(np.arange(len(order)), lengths), lengths.cumsum() - lengths
    depths = np.arange(len(paths)) - starts[paths]
    tokens, texts = firsts[order][paths] + depths, owners[order][paths]
    ids, before = targets[tokens], np.arange(len(paths)) - lengths[paths - 1]
    has_before = (paths > 0) & (depths < lengths[paths - 1])
    before[~has_before] = 0
    differs = ~has_before | (ids != ids[before]) | (texts != texts[before])
    differences = differs.cumsum()
    is_new = differences > (differences - differs)[starts[paths]]

    # A token's node is the last new one at its depth.
    counts, by_depth = is_new.cumsum(), np.argsort(depths, kind="stable")
    last_new = np.maximum.accumulate(np.where(is_new[by_depth], np.arange(len(paths)), 0))
    nodes = np.empty_like(paths)
    nodes[by_depth] = counts[by_depth[last_new]] - 1
    ends = np.zeros(np.count_nonzero(is_new), np.int64)
    np.maximum.at(ends, nodes, counts[(starts + lengths - 1)[paths]])
    parents = np.where(depths > 0, np.roll(nodes, 1), -1)
    sources = np.repeat(owners, sizes)
    sources[tokens + 1] = len(lists) + nodes
    new = (field[is_new] for field in (ids, texts, depths + 1, parents))
    return Forest(*new, ends=ends, sources=sources, targets=targets)  # type: ignore[misc]
