"""Log-probs of candidates behind a prefix, in the fastest way that a network supports.

This is for playing. ``models/_trie_scores.py`` gives the same numbers with gradient, for learning.
"""

import copy
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor
from transformers.cache_utils import DynamicCache

from pz_agents.models.network.architecture import (
    CACHE,
    agree,
    last_logits,
    once,
    passes,
    position_switch,
    some_ids,
    takes_padding,
)
from pz_agents.types import Ids, LogProbs

TREE_TOKENS = 2048
"""Most tree tokens in one pass: their mask is [tokens, prefix + tokens]."""

EXPANDED_ROWS = 16
"""Most copies of the prefix in one pass of ``score_expanded`` and ``score_whole``."""

Scorer = Callable[[Any, Ids, Sequence[Ids]], list[LogProbs]]
PrefixReader = Callable[[Any, Ids], tuple[Tensor, Any]]


def read_prefix(network: Any, prefix: Ids) -> tuple[Tensor, Any]:
    """Return the float32 logits [1, 1, V] after the prefix, and its cache."""
    ids = torch.from_numpy(np.asarray(prefix, np.int64)[None]).to(network.device)
    logits, output = last_logits(network, ids, 1, use_cache=True)
    return logits, getattr(output, CACHE, None)


def score_candidates(
    network: Any, prefix: Ids, candidates: Sequence[Ids], read: PrefixReader = read_prefix
) -> list[LogProbs]:
    """Return log-softmax(logits) [N_k] at each candidate's tokens after ``prefix``, in float32.

    Three ways give the same numbers. ``score_tree`` lays the candidates out as a tree of tokens
    behind the cached prefix and lets each token attend to the prefix and its own ancestors only:
    one pass, no padding, shared beginnings computed once. ``score_expanded`` copies the cached
    prefix for each row of a padded batch; it serves models whose attention takes no mask of ours
    (sliding windows). ``score_whole`` reads the prefix again for each candidate: a state that is
    not of attention may not take several tokens at once.

    Args:
        network: a causal language model of transformers, in evaluation mode.
        prefix: [P] token ids, P >= 1.
        candidates: K of [N_k] token ids; one may be empty, or the beginning of another.
        read: prefills the prefix for ``score_tree``, perhaps from a cache.
    """
    if not candidates:
        return []
    switch = position_switch(network)
    if switch is not None and len(prefix) <= switch < len(prefix) + max(map(len, candidates)) - 1:
        return [score_whole(network, prefix, [candidate])[0] for candidate in candidates]
    if len(candidates) == 1 and prefers_no_mask(network):
        return score_whole(network, prefix, candidates)
    if takes_tree_mask(network):
        return score_tree(network, prefix, candidates, read)
    score = score_expanded if shares_prefix(network) else score_whole
    return score(network, prefix, candidates)


def prefers_no_mask(network: Any) -> bool:
    """Return whether a single candidate is read as a plain text, without a mask of ours.

    On a GPU a mask must be built on the host, and it rules out flash attention. A CPU keeps the
    mask, because another kernel would change the last bits of its results.
    """
    return bool(network.device.type != "cpu")


@once
def takes_tree_mask(network: Any) -> bool:
    """Return whether every layer attends to all that a mask of ours shows it."""
    if network.config._attn_implementation != "sdpa":
        # Older architectures have masks of their own beside the one they are given.
        return False
    _, cache = read_prefix(network, some_ids(network, 1).cpu().numpy())
    if not isinstance(cache, DynamicCache):
        return False
    # By name: the transformers that vLLM allows has no DummyLayer.
    kinds = {type(layer).__name__ for layer in cache.layers}
    return kinds <= {"DynamicLayer", "DummyLayer"} and passes(_tree_agrees, network)


@once
def keeps_conversations(network: Any) -> bool:
    """Return whether rows can go on together from cached beginnings of different lengths."""
    return position_switch(network) is None and takes_tree_mask(network) and takes_padding(network)


@once
def shares_prefix(network: Any) -> bool:
    """Return whether copies of a cached prefix can be gone on from, several tokens at once."""
    return passes(_shared_prefix_agrees, network)


def _tree_agrees(network: Any, dtype: torch.dtype) -> bool:
    return _scores_agree(score_tree, network, dtype)


def _shared_prefix_agrees(network: Any, dtype: torch.dtype) -> bool:
    return _scores_agree(score_expanded, network, dtype)


def _scores_agree(score: Scorer, network: Any, dtype: torch.dtype) -> bool:
    """Return whether ``score`` gives what whole texts give, on a few tokens."""
    prefix = some_ids(network, 24).cpu().numpy()
    a, b, c, d = prefix[:4]
    candidates = [np.array(each) for each in ([a, b, c, d], [a, c, b], [b, a, d])]
    expected = score_whole(network, prefix, candidates)
    found = score(network, prefix, candidates)
    left, right = (torch.from_numpy(np.concatenate(each)) for each in (found, expected))
    return agree(left, right, dtype)


@torch.no_grad()
def score_tree(
    network: Any, prefix: Ids, candidates: Sequence[Ids], read: PrefixReader = read_prefix
) -> list[LogProbs]:
    """Score by a tree mask; see ``score_candidates``."""
    first, cache = read(network, prefix)
    scores: list[LogProbs] = []
    for chunk in split_candidates(candidates):
        scores.extend(score_chunk(network, len(prefix), first, cache, chunk))
    return scores


@torch.no_grad()
def score_expanded(network: Any, prefix: Ids, candidates: Sequence[Ids]) -> list[LogProbs]:
    """Score by copies of the cached prefix; see ``score_candidates``."""
    first, cache = read_prefix(network, prefix)
    scores: list[LogProbs] = []
    for chunk, ids in _rows(candidates, first.device):
        logits = first.expand(len(chunk), 1, -1)
        if ids.shape[1] > 1:
            copies = copy.deepcopy(cache)
            copies.reorder_cache(torch.zeros(len(chunk), dtype=torch.long, device=ids.device))
            mask = ids.new_ones(len(chunk), len(prefix) + ids.shape[1] - 1)
            output = network(ids[:, :-1], attention_mask=mask, **{CACHE: copies})
            logits = torch.cat([logits, output.logits.float()], dim=1)
        scores.extend(_pick(logits, ids, chunk))
    return scores


@torch.no_grad()
def score_whole(network: Any, prefix: Ids, candidates: Sequence[Ids]) -> list[LogProbs]:
    """Score by a pass over prefix and candidate; see ``score_candidates``."""
    before = torch.from_numpy(np.asarray(prefix, np.int64)).to(network.device)
    scores: list[LogProbs] = []
    for chunk, ids in _rows(candidates, network.device):
        whole = torch.cat([before.expand(len(chunk), -1), ids[:, :-1]], dim=1)
        logits, _ = last_logits(network, whole, ids.shape[1], use_cache=False)
        scores.extend(_pick(logits, ids, chunk))
    return scores


def _rows(
    candidates: Sequence[Ids], device: torch.device
) -> Iterator[tuple[Sequence[Ids], Tensor]]:
    """Yield some candidates and their ids [R, longest], padded on the right."""
    for start in range(0, len(candidates), EXPANDED_ROWS):
        chunk = candidates[start : start + EXPANDED_ROWS]
        ids = torch.zeros(len(chunk), max(1, *map(len, chunk)), dtype=torch.long)
        for row, candidate in enumerate(chunk):
            ids[row, : len(candidate)] = torch.from_numpy(np.asarray(candidate, np.int64))
        yield chunk, ids.to(device)


def _pick(logits: Tensor, ids: Tensor, candidates: Sequence[Ids]) -> Iterator[LogProbs]:
    """Yield each candidate's log-probs from the logits [R, longest, V] that predict ``ids``."""
    picked = torch.log_softmax(logits, -1).gather(-1, ids[..., None])[..., 0].cpu().numpy()
    return (picked[row, : len(candidate)] for row, candidate in enumerate(candidates))


def split_candidates(candidates: Sequence[Ids]) -> Iterator[list[Ids]]:
    """Split into runs of candidates whose tokens together stay within ``TREE_TOKENS``."""
    chunk: list[Ids] = []
    tokens = 0
    for candidate in candidates:
        if chunk and tokens + len(candidate) > TREE_TOKENS:
            yield chunk
            chunk, tokens = [], 0
        chunk.append(candidate)
        tokens += len(candidate)
    yield chunk


def score_chunk(
    network: Any, past: int, first: Tensor, cache: Any, candidates: Sequence[Ids]
) -> list[LogProbs]:
    """Score in one pass, behind a prefix of ``past`` tokens with these logits and this cache."""
    tree, parents, sources = token_tree(candidates)
    logits = first[0]
    if tree:
        tokens = torch.tensor([tree], device=first.device)
        seen, depths = tree_visibility(parents, past)
        output = network(
            tokens,
            attention_mask=additive_mask(seen[None], network.dtype).to(first.device),
            position_ids=torch.from_numpy(depths[None] + past - 1).to(first.device),
            use_cache=True,
            **{CACHE: cache},
        )
        cache.crop(-len(tree))
        logits = torch.cat([logits, output.logits[0].float()])
    targets = torch.from_numpy(np.concatenate(candidates).astype(np.int64)).to(first.device)
    log_probs = torch.log_softmax(logits, -1)
    picked = log_probs[torch.tensor(sources, dtype=torch.long, device=first.device), targets]
    bounds = np.cumsum([len(candidate) for candidate in candidates])[:-1]
    return np.split(picked.cpu().numpy(), bounds)


def token_tree(candidates: Sequence[Ids]) -> tuple[list[int], list[int], list[int]]:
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


def tree_visibility(
    parents: Sequence[int], past: int
) -> tuple[NDArray[np.bool_], NDArray[np.int64]]:
    """Return what each node sees, [S, past + S], and its depth [S] from 1.

    Node ``i + 1`` has the parent ``parents[i]``, which comes before it; 0 is the prefix.
    """
    count = len(parents)
    seen = np.zeros((count, past + count), np.bool_)
    seen[:, :past] = True
    depths = np.ones(count, np.int64)
    for node, parent in enumerate(parents):
        if parent:
            seen[node, past:] = seen[parent - 1, past:]
            depths[node] = depths[parent - 1] + 1
        seen[node, past + node] = True
    return seen, depths


def additive_mask(seen: NDArray[np.bool_], dtype: torch.dtype) -> Tensor:
    """Return the additive attention mask [B, 1, S, L] of what each token sees: [B, S, L]."""
    mask = torch.zeros(seen.shape, dtype=dtype)
    return mask.masked_fill_(torch.from_numpy(~seen), torch.finfo(dtype).min)[:, None]
