"""Compares the learner's fast kernels with the plain ones, before a run's first update.

Both read a branching trie of random tokens with the last two layers of each network. These have the
shapes and types of training, so the graphs that are compiled here are used again. They fit on one
card however the network is sharded, and their rounding does not add up as that of all layers does.
"""

import copy
from collections.abc import Sequence
from contextlib import nullcontext
from typing import Any

import numpy as np
import torch
from torch import Tensor

from pz_agents.learner.logits import pick_in_chunks
from pz_agents.models import _gpu
from pz_agents.models._trie_scores import Arithmetic
from pz_agents.models.network.architecture import decoder_layers, states_at, vocabulary_of
from pz_agents.models.network.reply_trees import TreeRow
from pz_agents.models.network.trie_layers import TrieLayers, recompute_layers
from pz_agents.models.network.tries import Trie, merge_rows
from pz_agents.models.weights.quantized import cast_to_float32

MOST_ERROR = 0.15
"""Share of their norm by which scores or gradients may differ. In SmolLM2-135M, bfloat16 moves them
by up to 0.04, and a mask that ignores the branches by 0.6."""

_BRANCHES = ((300, 200, 37), (150, 450, 0), (5, 20, 3), (40, 90, 260))
"""Tokens of each group's prompt, and of its two kinds of replies."""

_REPLIES = 4
"""Of each kind. The trie then has over 4,096 nodes: the compiler tunes for its first size."""

_SCORED_NODES = 256


def prove_kernels(
    networks: Sequence[Any], device: torch.device, autocast: torch.dtype | None, *, recomputes: bool
) -> bool:
    """Return whether the fast kernels work for all ``networks``; warn if they do not."""

    def measure() -> float:
        errors = [measure_error(network, device, autocast, recomputes) for network in networks]
        return float(np.max(errors))

    return _gpu.prove("The learner's fast kernels", measure, MOST_ERROR)


def measure_error(
    network: Any, device: torch.device, autocast: torch.dtype | None, recomputes: bool
) -> float:
    """Return the larger relative difference of the two kinds of kernels: scores, or gradient."""
    body = _copy_last_layers(network.base_model).to(device)
    if autocast is None:
        cast_to_float32(body)
    trie, plain = _draw_trie(vocabulary_of(body)), Arithmetic(autocast)
    fast = plain._replace(fast=True, compiles=_gpu.is_worth_compiling(network))
    with recompute_layers(body) if recomputes else nullcontext():
        pairs = zip(_score(body, trie, fast), _score(body, trie, plain), strict=True)
        errors = [(found - expected).norm() / expected.norm() for found, expected in pairs]
    return float(torch.stack(errors).max())


def _copy_last_layers(body: Any) -> Any:
    """Return a network's body with two layers, whose weights share the memory of its own."""
    views = {
        id(w): torch.nn.Parameter(w.detach(), w.requires_grad) if w.is_floating_point() else w
        for w in body.parameters()
    }
    short = copy.deepcopy(body, views)
    layers = set(decoder_layers(short))
    for part in list(short.modules()):
        if isinstance(part, torch.nn.ModuleList) and layers.issuperset(part):
            del part[:-2]
    return short


def _draw_trie(vocabulary: int) -> Trie:
    rng, rows = np.random.default_rng(0), []
    for prompt_length, *lengths in _BRANCHES:
        prompt = rng.integers(vocabulary, size=prompt_length)
        replies = (rng.integers(vocabulary, size=length) for length in lengths * _REPLIES)
        rows += [TreeRow(np.append(prompt, reply).astype(np.int32), ()) for reply in replies]
    return merge_rows(rows)[0]


def _score(body: Any, trie: Trie, arithmetic: Arithmetic) -> list[Tensor]:
    """Return log-prob + entropy at some nodes, and its gradient in the layers that are trained."""
    embedding = body.get_input_embeddings().weight.detach()
    weights = [w for layer in decoder_layers(body) for w in layer.parameters() if w.requires_grad]
    nodes = np.linspace(0, len(trie.ids) - 1, _SCORED_NODES).astype(np.int64)
    wanted, ids = torch.from_numpy(np.stack([nodes, trie.ids[nodes[::-1]]])).to(embedding.device)

    def head(states: Tensor) -> Tensor:
        # A critic has no head for tokens, and two layers alone may give logits of any size.
        logits: Tensor = torch.nn.functional.normalize(states) / embedding.std() @ embedding.T
        return logits

    layers = TrieLayers(body, trie, embedding.device, arithmetic.fast, arithmetic.compiles)
    with torch.set_grad_enabled(bool(weights)), arithmetic.products(embedding.device):
        with layers.replace():
            states = states_at(body, (0, wanted), **layers.inputs)
        log_probs, entropies = pick_in_chunks(
            body, head, states, ids, 0.8, True, arithmetic=arithmetic
        )
    scores = log_probs + entropies
    if not weights:
        return [scores]
    gradients = torch.autograd.grad(scores.sum(), weights, materialize_grads=True)
    return [scores.detach(), torch.cat([gradient.flatten() for gradient in gradients]).float()]
