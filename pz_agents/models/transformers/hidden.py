"""Reads the hidden states of candidates with transformers' own layers, on any device."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor

from pz_agents.errors import ModelError
from pz_agents.models._scoring import ScoreRequest
from pz_agents.models._trie_scores import Arithmetic, pick_targets, read_nodes
from pz_agents.models.hidden_states import HiddenStates, middle_layer
from pz_agents.models.network.architecture import (
    decoder_layers,
    head_is_plain,
    last_logits,
    logit_rows,
    states_at,
)
from pz_agents.models.network.candidates import (
    PrefixReader,
    score_candidates,
    score_chunk,
    split_candidates,
    token_tree,
)
from pz_agents.models.network.reply_trees import ReplyTree, TreeRow, reply_tree
from pz_agents.models.network.tries import merge_rows
from pz_agents.types import Ids, LogProbs


@torch.no_grad()
def read_behind_cache(
    network: Any, prefix: Ids, candidates: Sequence[Ids], read: PrefixReader
) -> HiddenStates:
    """Return ``read_candidates`` of a network that takes a tree mask; ``read`` has the cache."""
    with record_layers(network, (0, -1)) as at_prefix:
        first, cache = read(network, prefix)
    last = at_prefix[-1].float().cpu().numpy()
    log_probs: list[LogProbs] = []
    tokens = [np.empty((0, 3, len(last)), np.float32)]
    for chunk in split_candidates(candidates):
        with record_layers(network, 0) as at_nodes:
            log_probs += score_chunk(network, len(prefix), first, cache, chunk)
        _, _, sources = token_tree(chunk)
        if nodes := [source - 1 for source in sources if source]:
            tokens.append(torch.stack(at_nodes, 1).float().cpu().numpy()[nodes])
    return HiddenStates(log_probs, last.copy(), np.concatenate(tokens))


@torch.no_grad()
def read_candidates(
    network: Any, requests: Sequence[ScoreRequest], autocast: torch.dtype | None
) -> list[HiddenStates]:
    """Return the log-probs and the hidden states of all requests, from one trie and no cache."""
    arithmetic = Arithmetic(autocast)
    trees = [reply_tree(tuple(tuple(ids.tolist()) for ids in listed)) for _, listed in requests]
    rows = [
        TreeRow(ids, [(len(ids), tree)]) for (ids, _), tree in zip(requests, trees, strict=True)
    ]
    trie, nodes = merge_rows(rows)
    wanted = [path[row.node_columns()[0]] for row, path in zip(rows, nodes, strict=True)]
    read = partial(_read_layers, network)
    states = read_nodes(network, read, trie, np.concatenate(wanted), arithmetic)
    parts = states.split_with_sizes([*map(len, wanted)])
    with arithmetic.products(network.device):
        return list(map(partial(_score_states, network), requests, trees, parts))


def _score_states(
    network: Any, request: ScoreRequest, tree: ReplyTree, states: Tensor
) -> HiddenStates:
    """Return a request's result, given ``_read_layers`` at the nodes of its tree."""
    prefix, candidates = request
    width = 3 * network.config.get_text_config(decoder=True).hidden_size
    if head_is_plain(network):
        head = network.get_output_embeddings()
        final = states[:, width:].to(head.weight.dtype)
        picked = pick_targets(head, final, tree.sources, tree.targets, logit_rows(network))
        log_probs = np.split(picked.cpu().numpy(), np.cumsum([*map(len, candidates)])[:-1])
    else:
        log_probs = score_candidates(network, prefix, candidates)
    layers = states[:, :width].float().cpu().numpy().reshape(len(states), 3, -1)
    tokens = layers[tree.sources[tree.sources > 0]]
    return HiddenStates(log_probs, layers[0, -1], tokens)


def _read_layers(network: Any, where: Any, input_ids: Tensor, **inputs: Tensor) -> Tensor:
    """Return the three layers of ``HiddenStates`` and the body's output, side by side."""
    with record_layers(network, where) as states:
        if network.base_model is network:  # it names no body, so its head is not run apart
            last_logits(network, input_ids, 1, use_cache=False, **inputs)
        else:
            states.append(states_at(network, where, input_ids=input_ids, **inputs))
    return torch.cat(states, dim=1)


@contextmanager
def record_layers(network: Any, where: Any) -> Iterator[list[Tensor]]:
    """Yield a list that a pass fills with the three layers of ``HiddenStates`` at ``where``."""
    layers = decoder_layers(network.get_decoder())
    if not layers:
        raise ModelError(f"pz finds no layers in {type(network).__name__}. Set reader=ngrams")
    states: list[Tensor] = []
    # With AltUp, as in Gemma 3n, layers pass on several residual streams: [streams, B, L, H].
    stream = getattr(network.config.get_text_config(decoder=True), "altup_active_idx", ...)

    def keep_input(module: Any, args: Any, kwargs: Any) -> None:
        states.append((args[0] if args else kwargs["hidden_states"])[stream][where])

    def keep_output(module: Any, args: Any, output: Any) -> None:
        states.append((output[0] if isinstance(output, tuple | list) else output)[stream][where])

    with (
        layers[0].register_forward_pre_hook(keep_input, with_kwargs=True),
        layers[middle_layer(len(layers))].register_forward_hook(keep_output),
        layers[-1].register_forward_hook(keep_output),
    ):
        yield states
