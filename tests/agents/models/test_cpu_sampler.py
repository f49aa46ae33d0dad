"""pz's own CPU sampler answers as transformers does, and steps aside where it would not."""

import copy
import logging
from dataclasses import replace

import numpy as np
import pytest
import torch
from network_cases import IDS, NETWORKS, make_network
from sampler_cases import make_requests

from pz_agents.models import _cpu, load_model
from pz_agents.models._trie_scores import text_states
from pz_agents.models.network.candidates import score_whole
from pz_envs._records.splits import warn_once
from pz_envs.errors import ConfigError

pytest.importorskip("numba")


@pytest.fixture(scope="module")
def tiny():
    return load_model("tiny", device="cpu")


@pytest.fixture
def model(tiny):
    model = copy.copy(tiny)
    model.network = make_network()
    return model


def is_compiled(model):
    return type(model._sampler.runner).__name__ == "CompiledRunner"


def reference_of(model):
    reference = copy.copy(model)
    reference._may_compile = False
    return reference


def assert_same(found, expected, tolerance=0.0):
    for one, other in zip(found, expected, strict=True):
        assert (one.token_ids.tolist(), one.text) == (other.token_ids.tolist(), other.text)
        assert (one.finish, one.log_probs.dtype) == (other.finish, other.log_probs.dtype)
        np.testing.assert_allclose(one.log_probs, other.log_probs, atol=tolerance, rtol=0)


@pytest.mark.parametrize("name", NETWORKS)
def test_samples_and_scores_are_those_of_transformers(model, name):
    architecture, settings = NETWORKS[name]
    model.network = make_network(architecture, **settings)
    requests = make_requests((1, 2, 15, 16, 17, 32, 33, 70, 70, 300), temperature=0.8)
    assert_same(model.generate(requests), reference_of(model).generate(requests), 1e-4)
    assert is_compiled(model)
    candidates = [IDS[:3], IDS[:5], IDS[:5], IDS[4:44], IDS[:0], IDS[:1], IDS[[0, 9, 9]]]
    for prefix in (IDS[:40], IDS[:90], IDS[:35], IDS[:1]):
        expected = score_whole(model.network, prefix, candidates)
        for found, wanted in zip(model.score(prefix, candidates), expected, strict=True):
            np.testing.assert_allclose(found, wanted, atol=1e-4)


@pytest.mark.parametrize("width", [128, _cpu.INTEGER_WIDTH])
def test_a_row_does_not_depend_on_its_batch_or_on_earlier_calls_bit_for_bit(model, width):
    model.network = make_network(hidden_size=width)
    requests = make_requests([3, 30, 30, 30, 64], goes_on=True)
    requests[2] = replace(requests[1], max_new_tokens=2)
    for turn in range(4):
        found = model.generate(requests)
        assert_same(found, [copy.copy(model).generate([request])[0] for request in requests])
        requests = [
            replace(
                request,
                prompt_ids=np.concatenate([request.prompt_ids, reply.token_ids, IDS[: 9 * row]]),
                seed=turn + row // 2,
            )
            for row, (request, reply) in enumerate(zip(requests, found, strict=True))
        ]


def test_integer_products_stay_close_and_threads_change_no_bit(model, monkeypatch):
    model.network = make_network(hidden_size=_cpu.INTEGER_WIDTH)
    candidates = [IDS[100:200]]
    (found,) = model.score(IDS[:100], candidates)
    gaps = np.abs(found - score_whole(model.network, IDS[:100], candidates)[0])
    assert 1e-5 < gaps.mean() < 0.005
    assert gaps.max() < _cpu.rounding_gap(model.network)
    monkeypatch.setattr(torch, "get_num_threads", lambda: 3)
    np.testing.assert_array_equal(copy.copy(model).score(IDS[:100], candidates)[0], found)


@pytest.mark.parametrize("name", NETWORKS)
@pytest.mark.parametrize(("autocast", "tolerance"), [(False, 1e-4), (True, 0.05)])
def test_the_compiled_learner_has_the_gradient_of_a_plain_pass(
    name, autocast, tolerance, monkeypatch
):
    monkeypatch.setattr(torch, "get_num_threads", lambda: 1)
    architecture, settings = NETWORKS[name]
    network = make_network(architecture, **settings)
    ids = torch.from_numpy(IDS[:97]).long().repeat(4, 1)
    ids[1, 40:], ids[3] = ids[1, 40:].flip(0), ids[3].flip(0)
    where, direction = torch.rand(ids.shape) < 0.2, torch.randn(network.config.hidden_size)
    where[0, -1], where[3, 33:] = True, False

    def differentiate(states):
        loss = (states @ direction).square().sum()
        return states, *torch.autograd.grad(loss, [*network.model.parameters()])

    expected = differentiate(network.model(ids).last_hidden_state[where])
    monkeypatch.setattr(network.model.__class__, "forward", None)
    with torch.autocast("cpu", torch.bfloat16, enabled=autocast):
        states, _ = text_states(network, where, ids)
    for found, wanted in zip(differentiate(states), expected, strict=True):
        assert (found - wanted).norm() < tolerance * wanted.norm()


def step_fused_optimizer(model):
    model.network(torch.from_numpy(IDS[None, :9]).long()).logits.square().sum().backward()
    torch.optim.AdamW(model.network.parameters(), lr=0.01, fused=True).step()


def pay(completions, **_):
    return [float(sum(map(ord, str(completion))) % 7) for completion in completions]


def test_a_run_uses_the_sampler_and_resumes_to_the_same_bytes(tiny, tmp_path, monkeypatch):
    from pz_agents.models.sampler.scheduler import Sampler
    from pz_agents.training.run import train
    from pz_agents.training.settings import TrainSettings

    make_network().save_pretrained(tmp_path / "model")
    tiny.chat_tokenizer.tokenizer.save_pretrained(tmp_path / "model")
    settings = TrainSettings(
        env="pz/Sokoban-v0",
        model=str(tmp_path / "model"),
        reward_function=f"{__file__}:pay",
        learning_rate=1e-2,
        **{"steps": 3, "groups_per_step": 2, "group_size": 3, "max_turns": 2, "max_new_tokens": 3},
    )
    samplers, gaps, generate = set(), [], Sampler.generate
    monkeypatch.setattr(
        Sampler, "generate", lambda self, *others: samplers.add(self) or generate(self, *others)
    )
    whole = train(
        settings, tmp_path / "whole", on_progress=lambda *news: gaps.append(news[2]["engine_gap"])
    )
    assert len(samplers) == len(gaps) == 3
    assert max(gaps) < 1e-4
    train(settings.model_copy(update={"steps": 1}), tmp_path / "resumed")
    resumed = train(settings, tmp_path / "resumed")
    weights = [(folder / "model.safetensors").read_bytes() for folder in (whole, resumed)]
    assert weights[0] == weights[1] != (tmp_path / "model" / "model.safetensors").read_bytes()


def test_weights_that_are_not_finite_give_log_probs_that_are_not(model):
    model.network.model.layers[0].mlp.up_proj.weight.data.fill_(torch.nan)
    for reply in model.generate([*make_requests([9]), *make_requests([9], top_k=3, top_p=0.5)]):
        assert np.isnan(reply.log_probs).all()
        assert (reply.token_ids < model.vocabulary).all()


def test_the_sampler_merges_an_adapter_and_follows_it(model):
    from pz_agents.models.weights.adapters import add_adapter, without_adapter

    requests = make_requests([20])
    start = model.generate(requests)
    add_adapter(model.network, 2, seed=0)
    model.generate(requests)
    step_fused_optimizer(model)
    found = model.generate(requests)
    assert is_compiled(model)
    assert not np.array_equal(found[0].log_probs, start[0].log_probs)
    assert_same(found, reference_of(model).generate(requests), 1e-4)
    with without_adapter(model.network):
        assert_same(model.generate(requests), start)


def test_other_computations_are_left_to_transformers(tiny):
    from peft import LoraConfig, get_peft_model

    hooked = make_network()
    hooked.model.layers[1].register_forward_hook(lambda module, inputs, output: 2 * output)
    yarn = {"rope_type": "yarn", "rope_theta": 1e4, "factor": 2.0}
    adapted = get_peft_model(make_network(), LoraConfig(target_modules=["q_proj"], use_dora=True))
    others = [
        tiny.network,
        hooked,
        adapted,
        adapted.get_base_model(),
        make_network("mistral"),
        make_network(hidden_act="gelu"),
        make_network(rope_parameters=yarn),
        make_network("qwen2", use_sliding_window=True, sliding_window=8, max_window_layers=0),
        make_network().bfloat16(),
    ]
    assert [_cpu.is_supported(network) for network in others] == [False] * len(others)


def test_the_switch_turns_the_sampler_off_and_refuses_other_values(monkeypatch):
    monkeypatch.setenv("PZ_SAMPLER", "transformers")
    model = load_model("tiny", device="cpu")
    model.network = make_network()
    model.generate(make_requests([3]))
    assert not is_compiled(model)
    monkeypatch.setenv("PZ_SAMPLER", "fast")
    with pytest.raises(ConfigError, match="PZ_SAMPLER is `fast`"):
        load_model("tiny")


def test_a_cpu_without_bfloat16_instructions_warns_once(monkeypatch, caplog):
    monkeypatch.setattr(_cpu, "_has_bfloat16", lambda: False)
    warn_once.cache_clear()
    with caplog.at_level(logging.WARNING):
        assert [_cpu.bfloat16_is_quick(), _cpu.bfloat16_is_quick()] == [False, False]
    assert caplog.text.count("Computing in float32") == 1
