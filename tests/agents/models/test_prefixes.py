"""Networks that transformers computes read a prefix once, and answer as if they read it anew."""

import numpy as np
import pytest
from learner_cases import wide_network

from pz_agents.models import GenerateRequest, load_model
from pz_agents.models.network.candidates import score_whole
from pz_agents.models.transformers.hidden import read_candidates
from pz_agents.models.weights.adapters import add_adapter

IDS = np.random.default_rng(0).integers(20, 200, 120, np.int32)
EDITED = np.concatenate([IDS[:50], IDS[100:110]])
COMMANDS = [IDS[:3], IDS[:4], IDS[7:8]]


@pytest.fixture(params=["smollm3", "granite"], ids=["packed", "padded"])
def model(request):
    model = load_model("tiny")
    model.network = wide_network(request.param, model.vocabulary)
    model.score(IDS[-2:], COMMANDS)  # makes the architecture's trials
    return model


def count_tokens(model):
    counts = []
    embeddings = model.network.get_input_embeddings()
    embed = embeddings.forward  # a hook would turn the cache off
    embeddings.forward = lambda ids: counts.append(ids.numel()) or embed(ids)
    return counts


def assert_right(model, prefix, candidates, log_probs):
    expected = score_whole(model.network, prefix, candidates)
    np.testing.assert_allclose(np.concatenate(log_probs), np.concatenate(expected), atol=2e-5)


def test_score_reads_only_new_tokens(model):
    counts = count_tokens(model)
    prefixes = [IDS[:40], IDS[:70], EDITED, EDITED]
    scores = [model.score(prefix, COMMANDS) for prefix in prefixes]
    assert counts == [40, 3, 30, 3, 10, 3, 1, 3]
    for prefix, log_probs in zip(prefixes, scores, strict=True):
        assert_right(model, prefix, COMMANDS, log_probs)


def test_hidden_states_use_the_cache(model):
    model.generate([GenerateRequest(IDS[:70], 2, 0, goes_on=True)])
    counts = count_tokens(model)
    [states] = model.read_hidden_states([(EDITED, COMMANDS)])
    assert counts == [10, 3]
    [expected] = read_candidates(model.network, [(EDITED, COMMANDS)], None)
    np.testing.assert_allclose(states.tokens, expected.tokens, atol=2e-5)
    np.testing.assert_allclose(states.prefix, expected.prefix, atol=2e-5)
    assert_right(model, EDITED, COMMANDS, states.log_probs)


def test_score_notices_weights_changed_in_place(model):
    model.score(IDS, COMMANDS)
    model.network.model.layers[0].self_attn.v_proj.weight.data.mul_(2)
    assert_right(model, IDS, COMMANDS, model.score(IDS, COMMANDS))


def test_score_follows_a_steering_hook(model):
    factors = []
    model.score(IDS, COMMANDS)
    model.network.model.layers[0].mlp.register_forward_hook(lambda _, __, out: factors[-1] * out)
    for factor in (0, 3):
        factors.append(factor)
        assert_right(model, IDS, COMMANDS, model.score(IDS, COMMANDS))


def test_score_notices_a_rescaled_adapter(model):
    add_adapter(model.network, 2, seed=0)
    values = model.network.model.layers[0].self_attn.v_proj
    next(values.lora_B.parameters()).data.fill_(0.1)
    model.score(IDS, COMMANDS)
    values.scale_layer(3.0)
    assert_right(model, IDS, COMMANDS, model.score(IDS, COMMANDS))


@pytest.mark.parametrize("cached", [0, 50])
def test_samples_share_their_prompt(model, cached):
    if cached:
        model.score(IDS[:70], COMMANDS)
    counts = count_tokens(model)
    replies = model.generate([GenerateRequest(EDITED, 2, seed) for seed in range(8)])
    assert sum(counts) <= len(EDITED) - cached + 8 * 2
    for reply in replies:
        assert_right(model, EDITED, [reply.token_ids], [reply.log_probs])


def test_edited_conversations_stay_right(model, monkeypatch):
    monkeypatch.setattr("pz_agents.models._cpu.packed._PASS_TOKENS", 16)
    rng = np.random.default_rng(0)
    prompts = [IDS[:30]] * 4
    for turn in range(6):
        requests = [GenerateRequest(ids, 3, turn, goes_on=turn != 3) for ids in prompts]
        for row, reply in enumerate(model.generate(requests)):
            assert_right(model, prompts[row], [reply.token_ids], [reply.log_probs])
            text = np.concatenate([prompts[row], reply.token_ids])
            kept = len(text) - rng.choice([0, 7])
            prompts[row] = np.concatenate([text[:kept], rng.choice(IDS[:2], 9)])


def test_many_edited_conversations_keep_their_prefixes(model):
    prompts = np.random.default_rng(0).integers(20, 200, (40, 12), np.int32)
    model.generate([GenerateRequest(ids, 1, 0, goes_on=True) for ids in prompts])
    counts = count_tokens(model)
    model.generate([GenerateRequest(np.append(ids[:10], IDS[:1]), 1, 0) for ids in prompts])
    assert sum(counts) == 40
