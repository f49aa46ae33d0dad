"""Scores many states at once on a GPU, where a short pass costs about as much as a long one.

A batch takes one pass for the prompt tokens that are not cached, and one for each ``TREE_TOKENS``
of its longest list of candidates. The head sees a bounded number of positions at a time. The
results are those of ``score_candidates`` and ``read_behind_cache``, up to rounding.
"""

from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from typing import Any

import numpy as np
import torch
from torch import Tensor

from pz_agents.models._scoring import PASS_TOKENS, ScoreRequest
from pz_agents.models._trie_scores import pick_targets
from pz_agents.models.hidden_states import HiddenStates
from pz_agents.models.network.architecture import (
    CACHE,
    decoder_layers,
    head_is_plain,
    logit_rows,
    position_switch,
)
from pz_agents.models.network.candidates import (
    keeps_conversations,
    split_candidates,
    token_tree,
    tree_visibility,
)
from pz_agents.models.network.conversations import Batch, Prefix, join, split
from pz_agents.models.network.trie_layers import reads_tries
from pz_agents.models.transformers.hidden import record_layers
from pz_agents.models.transformers.prefixes import PrefixCache
from pz_agents.types import Ids, LogProbs

_NO_STATES = np.empty(0, np.float32)


def scores_in_batches(network: Any) -> bool:
    """Return whether several states share a pass. On a CPU that would change the last bits."""
    return network.device.type != "cpu" and can_batch(network)


def can_batch(network: Any) -> bool:
    """Return whether states can share a pass: behind cached prefixes, or else as one trie."""
    if position_switch(network) is not None or not head_is_plain(network):
        return False
    return keeps_conversations(network) or (reads_tries(network) and bool(decoder_layers(network)))


def group_requests(
    requests: Sequence[ScoreRequest], cache: PrefixCache, batch_tokens: int
) -> Iterator[tuple[list[ScoreRequest], list[Prefix | None]]]:
    """Yield consecutive requests, and what is cached of their prompts.

    With padding, a group has at most ``batch_tokens``, and ``PASS_TOKENS`` in each of its passes.
    A larger request is a group of its own.
    """
    group: list[ScoreRequest] = []
    prefixes: list[Prefix | None] = []
    widths = np.zeros(3, np.int64)
    for prompt, candidates in requests:
        prefix = cache.find(prompt) if cache.is_reused else None
        cached = len(prefix.ids) if prefix else 0
        nodes = max(sum(map(len, chunk)) for chunk in split_candidates(candidates))
        sizes = np.array([cached, len(prompt) - cached, nodes])
        widths = np.maximum(widths, sizes)
        padded = widths * (len(group) + 1)
        if group and (padded.sum() > batch_tokens or padded[1:].max() > PASS_TOKENS):
            yield group, prefixes
            group, prefixes, widths = [], [], sizes
        group.append((prompt, candidates))
        prefixes.append(prefix)
    if group:
        yield group, prefixes


@torch.no_grad()
def read_batch(
    network: Any,
    requests: Sequence[ScoreRequest],
    prefixes: Sequence[Prefix | None],
    cache: PrefixCache,
    *,
    with_states: bool,
) -> list[HiddenStates]:
    """Return the log-probs of one group; its hidden states are empty unless ``with_states``."""
    prompts = [np.array(prompt, np.int32) for prompt, _ in requests]
    batch = join(prompts, prefixes, padding=0)
    batch = Batch(batch.ids.to(network.device), batch.mask.to(network.device), batch.cache)
    cached = batch.cache.get_seq_length()
    last, at_prompts = _forward(
        network,
        batch,
        (slice(None), -1),
        with_states,
        input_ids=batch.ids[:, cached:],
        attention_mask=batch.mask,
        position_ids=(batch.mask.cumsum(1) - 1).clamp(min=0)[:, cached:],
    )
    if cache.is_reused:
        cache.release(prompts)
        for row, prompt in enumerate(prompts):
            cache.keep(split(batch, row, prompt))

    chunks = [list(split_candidates(candidates)) for _, candidates in requests]
    log_probs: list[list[LogProbs]] = [[] for _ in requests]
    tokens = [[at_prompts[:0]] for _ in requests]
    for index in range(max(map(len, chunks))):
        lists = [parts[index] if index < len(parts) else [] for parts in chunks]
        for row, (scores, states) in enumerate(
            _read_trees(network, batch, last, lists, with_states)
        ):
            log_probs[row] += scores
            tokens[row] += [states] if len(states) else []
    prompt_states = at_prompts[:, -1] if with_states else [_NO_STATES] * len(requests)
    return list(map(HiddenStates, log_probs, prompt_states, map(np.concatenate, tokens)))


def _read_trees(
    network: Any, batch: Batch, last: Tensor, lists: Sequence[Sequence[Ids]], with_states: bool
) -> Iterator[tuple[list[LogProbs], np.ndarray]]:
    """Yield each row's log-probs and token states; ``last`` [B, H] ends the cached prompts."""
    ids, parents, sources = zip(*map(token_tree, lists), strict=True)
    counts = np.array([*map(len, ids)])
    final, at_nodes = last[:0], _NO_STATES
    if width := int(counts.max()):
        places = np.stack(np.nonzero(np.arange(width) < counts[:, None]))
        where = tuple(torch.from_numpy(places).to(last.device))
        inputs = _pad_trees(batch.mask, ids, parents, network.dtype)
        final, at_nodes = _forward(network, batch, where, with_states, **inputs)
        batch.cache.crop(-width)

    # The state that predicts each token, among those of the B prompts and then of all nodes.
    rows, starts = len(lists), len(lists) + counts.cumsum() - counts
    predicting = [
        np.array([starts[row] + node - 1 if node else row for node in nodes], np.int64)
        for row, nodes in enumerate(sources)
    ]
    candidates = [candidate for listed in lists for candidate in listed]
    targets = np.concatenate([[], *candidates]).astype(np.int64)
    head = network.get_output_embeddings()
    picked = pick_targets(
        head, torch.cat([last, final]), np.concatenate(predicting), targets, logit_rows(network)
    )
    scores = iter(np.split(picked.cpu().numpy(), np.cumsum([*map(len, candidates)], dtype=int)))
    for listed, indices in zip(lists, predicting, strict=True):
        states = at_nodes[indices[indices >= rows] - rows] if with_states else _NO_STATES
        yield [next(scores) for _ in listed], states


def _pad_trees(
    mask: Tensor, ids: Sequence[list[int]], parents: Sequence[list[int]], dtype: torch.dtype
) -> dict[str, Tensor]:
    """Return the inputs of one tree a row, behind prompts with this ``mask`` [B, P]."""
    width = max(map(len, ids))
    padded, depths = np.zeros((2, len(ids), width), np.int64)
    seen = np.zeros((len(ids), width, width), np.bool_)
    for row, count in enumerate(map(len, ids)):
        padded[row, :count] = ids[row]
        seen[row, :count, :count], depths[row, :count] = tree_visibility(parents[row], 0)
    in_prompt = mask.bool()[:, None].expand(-1, width, -1)
    visible = torch.cat([in_prompt, torch.from_numpy(seen).to(mask.device)], dim=2)[:, None]
    additive = torch.zeros_like(visible, dtype=dtype).masked_fill_(~visible, torch.finfo(dtype).min)
    return {
        "input_ids": torch.from_numpy(padded).to(mask.device),
        "attention_mask": additive,
        "position_ids": torch.from_numpy(depths).to(mask.device) + mask.sum(1, keepdim=True) - 1,
    }


def _forward(
    network: Any, batch: Batch, where: Any, with_states: bool, **inputs: Tensor
) -> tuple[Tensor, np.ndarray]:
    """Extend the batch's cache. Return the body's output [N, H] and states [N, 3, H] ``where``."""
    with record_layers(network, where) if with_states else nullcontext() as layers:
        output = network.base_model(**inputs, use_cache=True, **{CACHE: batch.cache})
    states = torch.stack(layers, 1).float().cpu().numpy() if layers else _NO_STATES
    return output.last_hidden_state[where], states
