"""States that share a pass, as on a GPU, get the scores and hidden states of single ones."""

import numpy as np
import pytest
from learner_cases import wide_network

from pz_agents.models import load_model
from pz_agents.models.network import candidates
from pz_agents.models.transformers.batches import can_batch
from pz_agents.models.transformers.hidden import read_candidates

IDS = np.random.default_rng(0).integers(20, 200, 120, np.int32)
LISTS = ([IDS[:3], IDS[:4], IDS[7:8]], [IDS[5:6]], [IDS[:9], IDS[3:15], IDS[:2]])


@pytest.fixture(params=["qwen2", "mistral"], ids=["cached", "sliding window"])
def model(request, monkeypatch):
    monkeypatch.setattr("pz_agents.models.transformers.scores_in_batches", can_batch)
    monkeypatch.setattr(candidates, "TREE_TOKENS", 10)
    model = load_model("tiny")
    model.network, model._may_compile = wide_network(request.param, model.vocabulary), False
    assert can_batch(model.network)
    assert candidates.keeps_conversations(model.network) == (request.param == "qwen2")
    return model


@pytest.mark.parametrize("batch_tokens", [100, 1000])
def test_batched_states_equal_single_ones(model, batch_tokens):
    model._batch_tokens = batch_tokens
    for prompts in ([IDS[:20], IDS[50:51], IDS[60:95]], [IDS[:45], IDS[9:30], IDS[60:97]]):
        requests = list(zip(prompts, LISTS, strict=True))
        for request, states in zip(requests, model.read_hidden_states(requests), strict=True):
            [single] = read_candidates(model.network, [request], None)
            whole = candidates.score_whole(model.network, *request)
            np.testing.assert_allclose(np.hstack(states.log_probs), np.hstack(whole), atol=2e-5)
            np.testing.assert_allclose(states.tokens, single.tokens, atol=2e-5)
            np.testing.assert_allclose(states.prefix, single.prefix, atol=2e-5)


def test_batch_takes_empty_lists_and_candidates(model):
    requests = [(IDS[:9], []), (IDS[:5], [IDS[:0], IDS[:1]]), (IDS[3:9], [IDS[:0]])]
    scores = model.score_batch(requests)
    assert [list(map(len, listed)) for listed in scores] == [[], [0, 1], [0]]
    whole = candidates.score_whole(model.network, *requests[1])
    np.testing.assert_allclose(scores[1][1], whole[1], atol=2e-5)
