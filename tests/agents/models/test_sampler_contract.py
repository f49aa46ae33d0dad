"""What pz's sampler promises, on every runner: its answers are those of plain passes."""

import copy
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import numpy as np
import pytest
import torch
from network_cases import IDS, make_network, tool
from sampler_cases import (
    CANDIDATES,
    assert_plain,
    assert_scores,
    count_passes,
    make_requests,
    plain_reply,
)
from transformers import AutoModelForCausalLM

from pz_agents.models import GenerateRequest, _gpu, load_model
from pz_agents.models.grammar import Grammar, OneOf
from pz_agents.models.sampler.torch_runner import TorchRunner
from pz_agents.models.weights.adapters import add_adapter, without_adapter
from pz_agents.runtime.deadline import OutOfTime, deadline

ON_A_CARD = [pytest.mark.gpu, pytest.mark.skipif(not torch.cuda.is_available(), reason="no card")]
CARD = pytest.param("card", marks=ON_A_CARD)
WINDOW = {"sliding_window": 8}
ARCHITECTURES = {
    "llama": {},
    "qwen2": {"use_sliding_window": True, "max_window_layers": 1, **WINDOW},
    "qwen3": {"head_dim": 48},
    "mistral": WINDOW,
    "smollm3": {"pad_token_id": 0, "no_rope_layer_interval": 2},
    "gemma2": {"attn_logit_softcapping": 2.0, "attn_implementation": "eager", **WINDOW},
    "gemma3_text": {"head_dim": 32, **WINDOW},
    "granite": {"logits_scaling": 3.0},
    "phi3": {"pad_token_id": 0},
    "olmo2": {},
}


@pytest.fixture(scope="module")
def tiny():
    return load_model("tiny", device="cpu")


def make_model(tiny, runner, network):
    model = copy.copy(tiny)
    model._device = torch.device("cuda" if runner == "card" else "cpu")
    model.network, model._may_compile = network.to(model._device), runner == "compiled"
    found = model._find_sampler().runner
    assert isinstance(found, TorchRunner) == (runner != "compiled")
    assert (found.decoder is not None) == (runner == "card")
    return model


@pytest.fixture(params=["compiled", "torch", CARD])
def model(request, tiny):
    return make_model(tiny, request.param, make_network())


@pytest.mark.parametrize("runner", ["torch", CARD])
@pytest.mark.parametrize("name", ARCHITECTURES)
def test_architecture_answers_as_plain_passes(tiny, runner, name):
    model = make_model(tiny, runner, make_network(name, **ARCHITECTURES[name]))
    assert_plain(model, make_requests((1, 2, 17, 70, 70), temperature=0.8))
    assert_scores(model, [(IDS[:40], CANDIDATES), (IDS[:1], CANDIDATES[:3])])


@pytest.mark.parametrize("kind", ["gpt2", "gpt_oss", "deepseek_v3", "gemma4_text", "mixtral"])
def test_unusual_attention_is_paged(tiny, kind):
    torch.manual_seed(0)
    network = AutoModelForCausalLM.from_config(tool().small_config(kind)).float().eval()
    model = make_model(tiny, "torch", network)
    assert_plain(model, make_requests((3, 40)))
    assert_scores(model, [(IDS[:40], CANDIDATES)])


def test_adapter_is_followed_and_can_be_switched_off(model):
    requests = make_requests([20, 21])
    add_adapter(model.network, 2, seed=0)
    for name, weight in model.network.named_parameters():
        if "lora_B" in name:
            torch.nn.init.normal_(weight, std=0.1)
    adapted = assert_plain(model, requests)
    with without_adapter(model.network):
        assert assert_plain(model, requests)[0].log_probs[0] != adapted[0].log_probs[0]


@pytest.mark.parametrize(
    "settings", [{}, {"temperature": 0}, {"top_k": 3}, {"top_p": 0.3}, {"top_k": 9, "top_p": 0.5}]
)
def test_seed_decides_the_reply(model, settings):
    requests = make_requests((1, 15, 16, 33, 33, 33, 300), **settings)
    requests[5] = requests[4]
    replies = [reply.token_ids.tolist() for reply in assert_plain(model, requests)]
    assert replies[4] == replies[5]
    assert (replies[3] == replies[4]) == (settings == {"temperature": 0})


def test_each_reply_ends_by_its_own_rule(model):
    requests = make_requests([5, 6, 7, 8], 12)
    whole = model.generate(requests)
    requests[0] = replace(requests[0], max_new_tokens=1)
    requests[1] = replace(requests[1], stop_ids=(int(whole[1].token_ids[2]),))
    requests[2] = replace(requests[2], stops=(whole[2].text[:2],))
    found = model.generate(requests)
    assert [reply.finish for reply in found] == ["length", "stop", "stop", "length"]
    assert [len(reply.token_ids) for reply in found[:2]] == [1, 3]
    assert len(found[2].token_ids) < 12
    for reply, longer in zip(found, whole, strict=True):
        assert reply.token_ids.tolist() == longer.token_ids[: len(reply.token_ids)].tolist()


def test_choices_and_grammars_restrict_replies(model):
    end = model.end_of_turn_id
    choices = ((7, 8, 9, end), (7, 8, 10, 11, end), (7, 8, end), (12, 13, end))
    grammar = Grammar.sequence("go ", OneOf(("north", "south", "east")))
    chosen = make_requests(range(1, 9), choices=choices)
    held = make_requests(range(1, 9), 12, grammar=grammar)
    replies = assert_plain(model, [*chosen, *held, *make_requests([5])])
    assert {tuple(reply.token_ids.tolist()) for reply in replies[:8]} <= set(choices)
    assert {reply.text for reply in replies[8:16]} <= {"go north", "go south", "go east"}


def test_conversations_read_only_their_new_tokens(model):
    requests = make_requests([3, 30, 30, 30, 64], goes_on=True)
    passes, expected = count_passes(model), 64
    requests[2] = replace(requests[1], max_new_tokens=2)
    for turn in range(3):
        passes.clear()
        replies = assert_plain(model, requests)
        assert expected <= sum(passes) <= expected + 5 * 6
        added = [IDS[9 * row : 11 * row + 1] for row in range(5)]
        expected = sum(map(len, added))
        requests = [
            replace(r, prompt_ids=np.hstack([r.prompt_ids, reply.token_ids, ids]), seed=turn + row)
            for row, (r, reply, ids) in enumerate(zip(requests, replies, added, strict=True))
        ]


def test_edited_conversations_stay_right(model):
    rng, prompts = np.random.default_rng(0), [IDS[:30]] * 4
    for turn in range(6):
        requests = [GenerateRequest(ids, 3, turn, goes_on=turn != 3) for ids in prompts]
        for row, reply in enumerate(assert_plain(model, requests)):
            text = np.concatenate([prompts[row], reply.token_ids])
            kept = len(text) - rng.choice([0, 7])
            prompts[row] = np.concatenate([text[:kept], rng.choice(IDS[:2], 9)])


def test_sampling_and_scoring_share_prefixes_at_any_token(model):
    passes = count_passes(model)
    model.generate(make_requests([50, 50, 60], 1, goes_on=True))
    edited = np.concatenate([IDS[:37], IDS[100:110]])
    assert sum(passes) == 60
    passes.clear()
    assert_scores(model, [(IDS[:67], [IDS[:3], IDS[:4]]), (edited, [IDS[:1]])])
    assert passes == [7 + 10, 3]


def test_ended_reply_makes_room_for_the_next(model):
    runner = model._find_sampler().runner
    runner.most_rows, runner.decoder = 2, None
    requests = [
        GenerateRequest(IDS[:1], 12, 0),
        *(GenerateRequest(IDS[:2], 2, n) for n in range(6)),
    ]
    passes = count_passes(model)
    assert_plain(model, requests)
    assert len(passes) <= 13


def test_preempted_reply_keeps_its_tokens(model, monkeypatch):
    monkeypatch.setattr("pz_agents.models.sampler.scheduler._HEADROOM", 1)
    runner = model._find_sampler().runner
    model.cache_bytes = 320 * runner.page_bytes // runner.page_tokens
    sampler, drawn = model._find_sampler(), []
    requests = [GenerateRequest(IDS[row : row + 5], 130, row) for row in range(4)]
    step = sampler._step

    def watch():
        step()
        drawn.extend(len(reply.tokens) for reply in sampler._waiting)

    monkeypatch.setattr(sampler, "_step", watch)
    monkeypatch.setattr(model, "_ends", set())
    assert_plain(model, requests)
    assert max(drawn) > 30
    assert sampler._pool.size <= 1.2 * sampler._pool.capacity


def test_text_beyond_the_cache_is_read_alone(model):
    model.cache_bytes = 1
    assert_plain(model, make_requests([70, 40, 70], goes_on=True))
    assert_scores(model, [(IDS[:90], CANDIDATES), (IDS[9:50], CANDIDATES)])


def test_interrupted_call_leaves_the_sampler_usable(model):
    checks = iter([False, False, True])
    with deadline(0, lambda: next(checks)), pytest.raises(OutOfTime):
        model.generate(make_requests([20, 30], 40, goes_on=True))
    assert_plain(model, make_requests([25, 35]))


def test_toy_network_answers_equal_calls_bit_for_bit(tiny):
    def answer():
        (reply,) = tiny.generate(make_requests([40], goes_on=True))
        scores = np.hstack(tiny.score(IDS[:50], CANDIDATES))
        return reply.log_probs.tolist(), scores.tolist()

    assert answer() == answer()


def test_threads_take_turns(model):
    with ThreadPoolExecutor(4) as threads:
        calls = [make_requests([length, 9], goes_on=True) for length in range(1, 9)]
        list(threads.map(lambda requests: assert_plain(model, requests), calls))


def step_fused_optimizer(model):
    ids = torch.from_numpy(IDS[None, :9]).to(model.network.device).long()
    model.network(ids).logits.square().sum().backward()
    torch.optim.AdamW(model.network.parameters(), lr=0.01, fused=True).step()


@pytest.mark.parametrize(
    "change",
    [
        step_fused_optimizer,
        lambda model: model.network.model.layers[0].mlp.up_proj.weight.data.mul_(2),
        lambda model: model.network.model.layers[0].mlp.up_proj.weight.detach()[1, 1].add_(9),
        lambda model: model.load_state({k: 2 * v for k, v in model.network.state_dict().items()}),
        lambda model: setattr(model, "network", make_network("qwen2").to(model.network.device)),
    ],
)
def test_new_weights_forget_what_the_old_ones_read(model, change):
    (before,) = model.generate(make_requests([40], goes_on=True))
    change(model)
    (after,) = assert_plain(model, make_requests([40]))
    assert not np.array_equal(before.log_probs, after.log_probs)


def test_scores_take_empty_lists_and_long_ones(model):
    model._find_sampler().runner.most_nodes = 16
    lists = [[], [IDS[:0], IDS[:1]], CANDIDATES, [IDS[:0]], [IDS[:1]], CANDIDATES[::-1]]
    assert_scores(model, [(IDS[row : 9 * row + 1], listed) for row, listed in enumerate(lists)])


def test_hidden_states_are_those_of_plain_passes(model):
    network, last = model.network, []
    requests = [(IDS[:20], [IDS[:3], IDS[7:8], IDS[:4]]), (IDS[5:9], [IDS[:1]])]
    answers = list(model.read_hidden_states(requests))
    network.model.norm.register_forward_pre_hook(lambda _, args: last.append(args[0]))
    for (prefix, candidates), states in zip(requests, answers, strict=True):
        expected = []
        for ids in candidates:
            text = torch.tensor([[*prefix, *ids]], device=network.device)
            with torch.no_grad():
                layers = network(text, output_hidden_states=True).hidden_states
            stacked = torch.stack([layers[0], layers[1], last[-1]], 2)[0].cpu().numpy()
            expected.append(stacked[len(prefix) : -1])
        np.testing.assert_allclose(states.tokens, np.concatenate(expected), atol=1e-4)
        np.testing.assert_allclose(states.prefix, stacked[len(prefix) - 1, 2], atol=1e-4)
        assert [*map(len, states.log_probs)] == [*map(len, candidates)]


@pytest.mark.parametrize("runner", ["torch", CARD])
def test_16_bit_copy_follows_float32_weights(tiny, runner):
    model = make_model(tiny, runner, make_network(tie_word_embeddings=True))
    model.autocast = torch.bfloat16
    (request,) = make_requests([30], temperature=0)
    sampler = model._find_sampler()
    for _ in range(2):
        (reply,) = model.generate([request])
        (exact,) = plain_reply(model, replace(request, max_new_tokens=1))[1]
        assert 0 < abs(reply.log_probs[0] - exact) < 0.05
        step_fused_optimizer(model)
    assert model._find_sampler() is sampler
    assert {weight.dtype for weight in model.network.parameters()} == {torch.float32}


def test_hook_sees_every_token_in_every_call(tiny):
    model, factors = make_model(tiny, "torch", make_network()), []
    model.score(IDS[:50], CANDIDATES)
    model.network.model.layers[0].mlp.register_forward_hook(lambda _, __, out: factors[-1] * out)
    for factor in (0, 3):
        factors.append(factor)
        assert_scores(model, [(IDS[:50], CANDIDATES)])
        assert_plain(model, make_requests([50, 9], goes_on=True))


@pytest.mark.parametrize("runner", [CARD])
def test_compiled_layers_prove_themselves(tiny, runner, monkeypatch, caplog):
    monkeypatch.setattr(_gpu, "LEAST_COMPILED", 0)
    assert_plain(make_model(tiny, runner, make_network()), make_requests([1, 9, 70], 20))
    assert "not used" not in caplog.text
