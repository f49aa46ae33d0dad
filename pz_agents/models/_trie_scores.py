"""Log-probs of candidate replies with gradient, for everything that learns from them.

Prompts and candidates are merged into one trie. The network reads each distinct token once, and
the vocabulary head runs once for each node that predicts something. There are three ways:

1. pz's CPU kernels, for Llama and Qwen on one thread (``_cpu/learning.py``).
2. The network's own layers with ``TrieLayers``, on any device.
3. One row for each leaf of the trie, for architectures that fail the trial of the second way.
   Its memory is bounded too, but it reads a prompt again for each candidate.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from types import SimpleNamespace
from typing import Any, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor
from torch.nn.utils.rnn import pad_sequence
from torch.utils.checkpoint import checkpoint

from pz_agents.models import _cpu
from pz_agents.models.network.architecture import head_is_plain, logit_rows, logits_at, states_at
from pz_agents.models.network.reply_trees import Integers, TreeRow, reply_tree
from pz_agents.models.network.trie_layers import TrieLayers, reads_tries
from pz_agents.models.network.tries import Trie, merge_rows
from pz_agents.types import Ids

_PATH_TOKENS = 8192
"""Most tokens in one pass of the third way."""

Head = Callable[[Tensor], Tensor]
"""Turns what ``read_trie`` gives for M nodes into their logits [M, V]."""


class Arithmetic(NamedTuple):
    """How a pass with gradient computes.

    autocast: the type of matrix products; None: that of the weights.
    integers: pz's CPU kernels may multiply in 16-bit integers, where their sampler does.
    sharded: the weights are spread over ranks, which must all make exactly one pass.
    rounded: keeps the frozen layers in integers between passes; see ``CompiledPass``.
    fast: a card attends by FlexAttention, and takes log-probs in a fused kernel.
    compiles: with ``fast``, the decoder layers are compiled.
    keeps_logits: with ``fast``, there is room to keep all logits for the gradient.
    """

    autocast: torch.dtype | None = None
    integers: bool = False
    sharded: bool = False
    rounded: dict[Any, Any] | None = None
    fast: bool = False
    compiles: bool = False
    keeps_logits: bool = False

    def products(self, device: torch.device) -> torch.autocast:
        """Return the context in which the network and its head run."""
        return torch.autocast(device.type, self.autocast, enabled=self.autocast is not None)


EXACT = Arithmetic()


def score_tries(
    network: Any,
    rows: Sequence[TreeRow],
    arithmetic: Arithmetic = EXACT,
    places: Sequence[tuple[int, int]] = (),
) -> tuple[Tensor, Tensor, Head]:
    """Score the candidates of all trees of ``rows``.

    Args:
        network: a causal language model of transformers.
        rows: conversations with their trees; there is at least one tree.
        arithmetic: of the pass.
        places: F rows and columns in the trunks whose predictions are wanted too.

    Returns:
        The float32 log-probs [E] of all candidates' tokens, tree by tree; the states [F, ...] at
        ``places``; and the head for these.
    """
    trie, nodes = merge_rows(rows)
    trees = [
        (row_nodes[columns], tree)
        for row, row_nodes in zip(rows, nodes, strict=True)
        for columns, (_, tree) in zip(row.node_columns(), row.trees, strict=True)
    ]
    sources = np.concatenate([tree_nodes[tree.sources] for tree_nodes, tree in trees])
    targets = np.concatenate([tree.targets for _, tree in trees])
    distinct, sources = np.unique(sources, return_inverse=True)
    wanted = np.append(distinct, [nodes[row][column] for row, column in places]).astype(np.int64)
    states, head = read_trie(network, trie, wanted, arithmetic)
    log_probs = pick_targets(head, states[: len(distinct)], sources, targets, logit_rows(network))
    return log_probs, states[len(distinct) :], head


def candidate_log_probs(
    network: Any,
    prefixes: Sequence[Ids],
    groups: Sequence[Sequence[Ids]],
    arithmetic: Arithmetic = EXACT,
) -> tuple[Tensor, Tensor]:
    """Return the log-probs [E] of all candidates' tokens, and the number [E] of their candidate.

    Args:
        network: a causal language model of transformers.
        prefixes: B of [P] ids, P >= 1.
        groups: the candidates of each prefix, numbered through in this order; none is empty.
        arithmetic: of the pass.
    """
    trees = [reply_tree(tuple(tuple(ids.tolist()) for ids in group)) for group in groups]
    rows = [TreeRow(ids, [(len(ids), tree)]) for ids, tree in zip(prefixes, trees, strict=True)]
    log_probs, _, _ = score_tries(network, rows, arithmetic)
    sizes = torch.tensor([len(ids) for group in groups for ids in group])
    return log_probs, torch.repeat_interleave(sizes).to(log_probs.device)


def text_states(
    network: Any, where: Tensor, input_ids: Tensor, arithmetic: Arithmetic = EXACT
) -> tuple[Tensor, Head]:
    """Return the states [N, ...] at some positions of plain texts, and the head for them.

    What texts begin with alike is read once, and nothing behind a text's last wanted position.

    Args:
        network: a causal language model.
        where: [B, L] with N > 0 True entries.
        input_ids: [B, L], padded on the right.
        arithmetic: of the pass.
    """
    texts = merge_texts(input_ids.cpu().numpy(), where.cpu().numpy())
    return read_trie(network, *texts, arithmetic)


def merge_texts(texts: Iterable[Ids], where: Iterable[NDArray[np.bool_]]) -> tuple[Trie, Integers]:
    """Return the trie of ``texts`` up to their last True in ``where``, and its nodes [N] there."""
    columns = [*map(np.flatnonzero, where)]
    pairs = zip(texts, columns, strict=True)
    trie, nodes = merge_rows([TreeRow(ids[: own.max(initial=-1) + 1], ()) for ids, own in pairs])
    wanted = np.concatenate([row[own] for row, own in zip(nodes, columns, strict=True)])
    return trie, wanted


def read_trie(
    network: Any, trie: Trie, wanted: Integers, arithmetic: Arithmetic
) -> tuple[Tensor, Head]:
    """Return the last hidden states [M, H] of the nodes ``wanted`` [M], and the head for them.

    Where the architecture does more than apply its head, the states are the logits already.
    """
    device, head = network.device, network.get_output_embeddings()
    read: Callable[..., Tensor] = partial(states_at, network)
    if _cpu.compiles(network):
        from pz_agents.models._cpu.learning import CompiledPass

        compiled = CompiledPass(network, integers=arithmetic.integers, rounded=arithmetic.rounded)
        with arithmetic.products(device):
            states, head = compiled.states(trie, wanted), compiled.logits
        return states, partial(_apply_head, head, arithmetic)
    if not head_is_plain(network):
        read, head = partial(logits_at, network, autocast=arithmetic.autocast), torch.nn.Identity()
    states = read_nodes(network, read, trie, wanted, arithmetic)
    return states, partial(_apply_head, head, arithmetic)


def read_body(body: Any, trie: Trie, wanted: Integers, arithmetic: Arithmetic) -> Tensor:
    """Return the last hidden states [M, H] of the nodes ``wanted``, of a network without a head."""
    if not _cpu.compiles(body):
        return read_nodes(body, partial(states_at, body), trie, wanted, arithmetic)
    from pz_agents.models._cpu.learning import CompiledPass

    network = SimpleNamespace(model=body, config=body.config, lm_head=None)
    with arithmetic.products(body.device):
        return CompiledPass(network, integers=arithmetic.integers).states(trie, wanted)


def read_nodes(
    network: Any, read: Callable[..., Tensor], trie: Trie, wanted: Integers, arithmetic: Arithmetic
) -> Tensor:
    """Return ``read(where, **inputs)`` at the nodes ``wanted``, by the second or the third way."""
    device = network.device
    if not reads_tries(network):
        with arithmetic.products(device):
            return _read_paths(read, trie, wanted, device, arithmetic.sharded)
    layers = TrieLayers(network, trie, device, arithmetic.fast, arithmetic.compiles)
    nodes = torch.from_numpy(wanted).to(device, non_blocking=True)
    with layers.replace(), arithmetic.products(device):
        return read((0, nodes), **layers.inputs)


def _apply_head(head: Head, arithmetic: Arithmetic, states: Tensor) -> Tensor:
    with arithmetic.products(states.device):
        return head(states)


def _read_paths(
    read: Callable[..., Tensor], trie: Trie, wanted: Integers, device: torch.device, at_once: bool
) -> Tensor:
    """Return the states of the nodes ``wanted`` from plain rows, one for each leaf they need."""
    leaves, rows = np.unique(trie.leaves[np.searchsorted(trie.leaves, wanted)], return_inverse=True)
    groups = [range(len(leaves))] if at_once else [*_group_paths(trie.positions[leaves] + 1)]

    def read_group(group: range, own: Integers) -> Tensor:
        paths = [np.append(trie.ancestors(leaf), leaf) for leaf in leaves[group]]
        ids = pad_sequence([torch.from_numpy(trie.ids[path]) for path in paths], batch_first=True)
        where = np.stack([rows[own] - group.start, trie.positions[wanted[own]]])
        return read(tuple(torch.from_numpy(where).to(device)), input_ids=ids.to(device))

    run = partial(checkpoint, read_group, use_reentrant=False) if groups[1:] else read_group
    members = [np.flatnonzero((group.start <= rows) & (rows < group.stop)) for group in groups]
    order = torch.from_numpy(np.argsort(np.concatenate(members))).to(device)
    return torch.cat([*map(run, groups, members)])[order]


def _group_paths(lengths: Integers) -> Iterator[range]:
    """Yield runs of paths that take at most ``_PATH_TOKENS`` with their padding."""
    first = 0
    for last in range(1, len(lengths)):
        if (last + 1 - first) * lengths[first : last + 1].max() > _PATH_TOKENS:
            yield range(first, last)
            first = last
    yield range(first, len(lengths))


def pick_targets(
    head: Head, states: Tensor, sources: Integers, targets: Integers, size: int
) -> Tensor:
    """Return the log-probs [E] of ``targets`` after ``states[sources]``, ``size`` nodes at once."""

    def pick(states: Tensor, sources: Tensor, targets: Tensor) -> Tensor:
        return head(states).float().log_softmax(-1)[sources, targets]

    run = partial(checkpoint, pick, use_reentrant=False) if len(states) > size else pick
    order, picked = np.argsort(sources, kind="stable"), []
    for number, part in enumerate(torch.split(states, size)):
        first = number * size
        edges = order[slice(*np.searchsorted(sources[order], [first, first + size]))]
        index = np.stack([sources[edges] - first, targets[edges]])
        picked.append(run(part, *torch.from_numpy(index).to(states.device)))
    return torch.cat(picked)[torch.from_numpy(np.argsort(order)).to(states.device)]
