"""Every way of scoring returns the hidden states of a plain forward pass."""

import numpy as np
import pytest
import torch
from network_cases import IDS, tool
from transformers import AutoModelForCausalLM

from pz_agents.models import _trie_scores, load_model
from pz_agents.models.transformers.padded import PaddedSampler


@pytest.mark.parametrize("way", ["compiled", "torch", "trie", "paths"])
def test_hidden_states_match_transformers(way, monkeypatch):
    model = load_model("mini")
    monkeypatch.setattr(model, "_may_compile", way == "compiled")
    monkeypatch.setattr("pz_agents.models.transformers.is_pageable", lambda _: way == "torch")
    monkeypatch.setattr(_trie_scores, "reads_tries", lambda _: way == "trie")
    candidates = [np.array(ids, np.int32) for ids in ([9, 8, 7], [9], [9, 8, 7], [5, 6])]
    requests = [(model.encode(text), candidates) for text in ("go north", "You are in a room.")]
    network, outputs = model.network, []
    answers = list(model.read_hidden_states(requests))
    for (prefix, _), states in zip(requests, answers, strict=True):
        expected = []
        for ids in candidates:
            hook = network.model.norm.register_forward_pre_hook(
                lambda _, args: outputs.append(args[0])
            )
            with hook, torch.no_grad():
                layers = network(
                    torch.tensor([[*prefix, *ids]]), output_hidden_states=True
                ).hidden_states
            stacked = torch.stack([layers[0], layers[len(layers) // 2], outputs[-1]], 2)[0]
            expected.append(stacked[len(prefix) : -1].numpy())
        np.testing.assert_allclose(states.tokens, np.concatenate(expected), atol=0.02, rtol=0.01)
        np.testing.assert_allclose(states.prefix, stacked[len(prefix) - 1, 2], atol=0.02, rtol=0.01)
        for found, scored in zip(states.log_probs, model.score(prefix, candidates), strict=True):
            np.testing.assert_allclose(found, scored, atol=1e-3)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["llama4_text", "gemma3n_text"])
def test_hidden_states_of_unusual_bodies(kind):
    network = AutoModelForCausalLM.from_config(tool().small_config(kind)).float().eval()
    [states] = PaddedSampler(network, 0, None, None).score(
        [(IDS[:5], [IDS[5:8], IDS[9:10]])], layers=True
    )
    with torch.no_grad():
        layers = network(torch.tensor(IDS[None, :7]), output_hidden_states=True).hidden_states
    for index, layer in enumerate([layers[0], layers[len(layers) // 2]]):
        first_stream = layer.flatten(end_dim=-3)[0]
        np.testing.assert_allclose(states.tokens[:, index], first_stream[5:], atol=1e-4)
