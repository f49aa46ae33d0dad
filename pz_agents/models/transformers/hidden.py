"""Reads the hidden states of candidates with transformers' own layers, on any device."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor

from pz_agents.errors import ModelError
from pz_agents.models._trie_scores import Arithmetic, pick_targets, read_nodes
from pz_agents.models.hidden_states import HiddenStates, first_tokens, middle_layer
from pz_agents.models.network.architecture import (
    decoder_layers,
    head_is_plain,
    logit_rows,
    states_at,
)
from pz_agents.models.network.candidates import score_candidates
from pz_agents.models.network.reply_trees import TreeRow, reply_tree
from pz_agents.models.network.tries import merge_rows
from pz_agents.types import Ids


@torch.no_grad()
def read_candidates(
    network: Any, prefix: Ids, candidates: Sequence[Ids], autocast: torch.dtype | None
) -> HiddenStates:
    """Return the log-probs and the hidden states of ``candidates`` behind ``prefix``."""
    arithmetic = Arithmetic(autocast)
    tree = reply_tree(tuple(tuple(ids.tolist()) for ids in candidates))
    row = TreeRow(prefix, [(len(prefix), tree)])
    trie, [nodes] = merge_rows([row])
    [columns] = row.node_columns()
    states = read_nodes(network, partial(_read_layers, network), trie, nodes[columns], arithmetic)
    width = 3 * network.config.get_text_config(decoder=True).hidden_size
    with arithmetic.products(network.device):
        if head_is_plain(network):
            head = network.get_output_embeddings()
            final = states[:, width:].to(head.weight.dtype)
            picked = pick_targets(head, final, tree.sources, tree.targets, logit_rows(network))
            log_probs = np.split(picked.cpu().numpy(), np.cumsum([*map(len, candidates)])[:-1])
        else:
            log_probs = score_candidates(network, prefix, candidates)
    layers = states[:, :width].float().cpu().numpy().reshape(len(states), 3, -1)
    tokens = layers[np.delete(tree.sources, first_tokens(log_probs))]
    return HiddenStates(log_probs, layers[0, -1], tokens)


def _read_layers(network: Any, where: Any, **inputs: Tensor) -> Tensor:
    """Return the three layers of ``HiddenStates`` and the head's input, side by side."""
    layers = decoder_layers(network.get_decoder())
    if not layers:
        raise ModelError(f"pz finds no layers in {type(network).__name__}. Set reader=ngrams")
    states: list[Tensor] = []

    def keep_input(module: Any, args: Any, kwargs: Any) -> None:
        states.append((args[0] if args else kwargs["hidden_states"])[where])

    def keep_output(module: Any, args: Any, output: Any) -> None:
        states.append((output[0] if isinstance(output, tuple | list) else output)[where])

    with (
        layers[0].register_forward_pre_hook(keep_input, with_kwargs=True),
        layers[middle_layer(len(layers))].register_forward_hook(keep_output),
        layers[-1].register_forward_hook(keep_output),
    ):
        final = states_at(network, where, **inputs)
    return torch.cat([*states, final], dim=1)
