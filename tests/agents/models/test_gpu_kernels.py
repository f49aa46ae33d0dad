"""The sampler's Triton kernels, without a card: interpreted against their twins, and compiled."""

import logging
from unittest import mock

import numpy as np
import pytest
import torch
from network_cases import IDS, make_network
from sampler_cases import CANDIDATES, assert_plain, assert_scores, make_requests
from triton_checks import compile_for_cards, run_interpreted

from pz_agents.models import _gpu, load_model
from pz_agents.models.sampler import draws
from pz_agents.models.sampler.attention import PlainKernel

pytest.importorskip("triton")


def make_model(*arguments, **settings):
    model = load_model("tiny", device="cpu")
    model.network, model._may_compile = make_network(*arguments, **settings), False
    return model


def check_draw():
    from pz_agents.models._gpu.draw import draw

    logits = 3 * torch.randn(64, 4500, generator=torch.Generator().manual_seed(0))
    logits[1, :4200], logits[2] = -torch.inf, torch.nan
    seeds = torch.tensor([-(2**63), 2**63 - 1, *range(-31, 31)])
    inputs = logits, seeds, torch.arange(64) * 99, torch.tensor([0, 0.5, 1, 2]).repeat(16)
    (tokens, log_probs), (plain, expected) = draw(*inputs), draws.draw(*inputs)
    assert tokens.tolist() == plain.tolist()
    np.testing.assert_allclose(log_probs, expected, atol=1e-5)


def test_fused_draw_has_the_plain_noise():
    run_interpreted(check_draw)


def check_sampler():
    from pz_agents.models._gpu import paged, sampling

    window = {"sliding_window": 8, "attn_logit_softcapping": 2.0, "attn_implementation": "eager"}
    model = make_model("gemma2", head_dim=24, num_key_value_heads=1, **window)
    with (
        mock.patch.object(_gpu, "has_kernels", return_value=True),
        mock.patch.object(paged, "_PROGRAMS", 16),
        mock.patch.object(sampling, "_REPLY_TOKENS", 3),
    ):
        runner = model._find_sampler().runner
        assert runner.decoder is not None
        assert runner.draw is not draws.draw
        requests = make_requests([1, 70], 7, goes_on=True)
        requests += make_requests([9], 4, top_k=3)
        first, *_ = assert_plain(model, requests)
        (ending,) = make_requests([1], 7, goes_on=True, stop_ids=(int(first.token_ids[2]),))
        assert len(assert_plain(model, [ending])[0].token_ids) == 3
        assert_scores(model, [(np.append(IDS[:1], first.token_ids), CANDIDATES)])
    with mock.patch.object(paged, "_PROGRAMS", 1):
        assert_plain(model, make_requests([66], 2))


def test_sampler_answers_as_plain_passes_with_triton():
    run_interpreted(check_sampler)


@pytest.mark.parametrize("fault", ["wrong", "unbuilt"])
def test_faulty_kernels_give_way_to_plain_ones(fault, monkeypatch, caplog):
    from pz_agents.models._gpu import sampling

    class Wrong(PlainKernel):
        def __call__(self, queries, keys, values, cache, scoring):
            return super().__call__(queries, keys, values, cache, scoring._replace(window=2))

    monkeypatch.setattr(_gpu, "has_kernels", lambda _: True)
    if fault == "wrong":
        monkeypatch.setattr(sampling.TritonKernel, "of", Wrong)
    model = make_model()
    with caplog.at_level(logging.WARNING):
        assert_plain(model, make_requests([5, 40]))
    assert "attention kernels are not used" in caplog.text
    assert ("differ from a plain pass" in caplog.text) == (fault == "wrong")


def test_compiled_layers_share_one_graph(monkeypatch):
    from pz_agents.models._gpu import compiling, sampling

    graphs = []
    compiled = torch.compile(
        compiling._run_layer,
        dynamic=True,
        backend=lambda graph, _: graphs.append(graph) or graph,
    )
    monkeypatch.setattr(compiling, "compile_once", lambda *_: compiled)
    model = make_model("qwen2")
    sampling.compile_layers(model._find_sampler().runner)
    assert_plain(model, make_requests([70, 9, 33]))
    assert_plain(model, make_requests([21]))
    assert_scores(model, [(IDS[:50], CANDIDATES)])
    assert len(graphs) == 1


LAYOUT = {"slots": "*i32", "starts": "*i64", "columns": "*i64"}
HEADS = {"GROUP": 6, "KEY_HEADS": 2, "WIDTH": 128, "VALUE_WIDTH": 128, "N": 64, "D": 128, "E": 128}


def typed(kind, names):
    return dict.fromkeys(names.split(), kind)


@pytest.mark.parametrize("decodes", [False, True])
def test_attention_compiles_for_cards(decodes):
    from pz_agents.models._gpu.paged import attend_tile

    types = LAYOUT | typed("*bf16", "queries keys values") | typed("*i64", "ends positions bounds")
    types |= {"outputs": "*fp32" if decodes else "*bf16", "sums": "*fp32", "scale": "fp32"}
    modes = {"IS_TRIE": not decodes, "IS_SPLIT": decodes, "M": 16 if decodes else 64}
    compile_for_cards(attend_tile, types, HEADS | modes | {"WINDOW": 512, "SOFTCAP": 30.0})


def test_small_kernels_compile_for_cards():
    from pz_agents.models._gpu.draw import draw_blocks
    from pz_agents.models._gpu.paged import join_splits, store_token

    types = LAYOUT | typed("*bf16", "keys values key_cache value_cache")
    compile_for_cards(store_token, types, {"KEY_SIZE": 192, "VALUE_SIZE": 192, "BLOCK": 256})
    types = typed("*fp32", "parts sums") | {"outputs": "*bf16", "splits": "i32"}
    compile_for_cards(join_splits, types, {"VALUE_WIDTH": 96, "S": 16, "E": 128})
    types = typed("*i64", "seeds counts winners") | typed("*fp32", "temperatures figures")
    compile_for_cards(draw_blocks, types | {"logits": "*bf16", "size": "i32"}, {"BLOCK": 512})
