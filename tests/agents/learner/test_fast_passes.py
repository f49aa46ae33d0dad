"""A card's passes over a trie, traced on a CPU: their mask, their graphs, and their proof.

FlexAttention runs as its reference in torch, and the fused log-probs as their twin.
"""

import logging
from functools import partial

import numpy as np
import pytest
import torch
from learner_cases import prompted_rows, tiny_updaters, update_gradient
from torch.nn.attention import flex_attention

from pz_agents.algorithms.losses import token_log_probs
from pz_agents.learner import proof
from pz_agents.models import _gpu
from pz_agents.models._gpu import compiling, trie_kernels
from pz_agents.models.network.reply_trees import TreeRow
from pz_agents.models.network.tries import merge_rows

pytest.importorskip("triton")

pytestmark = pytest.mark.filterwarnings("ignore:::torch")


@pytest.fixture
def graphs(monkeypatch):
    """Let a CPU take the fast kernels; yield the list of the graphs that are compiled."""
    compiled = []

    def backend(graph, inputs):
        compiled.append(graph)
        return graph.forward

    monkeypatch.setattr(torch, "compile", partial(torch.compile, backend=backend))
    monkeypatch.setattr(flex_attention, "_validate_device", lambda *_: None)
    monkeypatch.setattr("pz_agents.models._gpu.log_probs.fused_log_probs", token_log_probs)
    monkeypatch.setattr(_gpu, "has_kernels", lambda device: True)
    monkeypatch.setattr(_gpu, "LEAST_COMPILED", 0)
    monkeypatch.setattr(proof, "_BRANCHES", ((100, 20, 3), (5, 30, 0)))
    yield compiled
    compiling.compile_once.cache_clear()
    torch.compiler.reset()


def dense_blocks(counts, indices):
    is_listed = torch.arange(indices.shape[-1]) < counts[0, 0, :, None]
    return torch.zeros_like(is_listed).scatter(1, indices[0, 0].long(), is_listed)


@pytest.mark.parametrize("window", [None, 50, 300])
def test_block_mask_equals_the_dense_mask(window):
    rng = np.random.default_rng(0)
    prompts = [rng.integers(99, size=length) for length in (400, 3, 130)]
    texts = [np.append(p, rng.integers(99, size=n)) for p in prompts for n in (1, 40, 290)]
    trie = merge_rows([TreeRow(text, ()) for text in texts])[0]
    trie = trie.pad(trie_kernels.count_padding(len(trie.ids)))
    ends, positions = torch.from_numpy(trie.ends), torch.from_numpy(trie.positions)
    expected = torch.eye(len(ends), dtype=torch.bool)
    for node in range(len(ends)):
        ancestors = trie.ancestors(node)
        expected[node, ancestors[1 - window :] if window else ancestors] = True

    mask, nodes = trie_kernels.make_block_mask(ends, positions, window), torch.arange(len(ends))
    partial_blocks = dense_blocks(mask.kv_num_blocks, mask.kv_indices)
    full_blocks = dense_blocks(mask.full_kv_num_blocks, mask.full_kv_indices)
    blocks = nodes // trie_kernels.BLOCK
    seen = mask.mask_mod(0, 0, nodes[:, None], nodes) & partial_blocks[blocks][:, blocks]
    assert torch.equal(seen | full_blocks[blocks][:, blocks], expected)
    assert not (partial_blocks & full_blocks).any()
    assert full_blocks.any() == (window != 50)
    assert (partial_blocks | full_blocks).float().mean() < 0.3


@pytest.mark.slow
@pytest.mark.parametrize(
    "changes",
    [
        {"algorithm": "ppo", "options": {"beta": 0.1, "critic_update_steps": 1}},
        {"lora_rank": 2, "options": {"beta": 0.1}, "gradient_checkpointing": True},
        {"architecture": "gemma2", "config": {"sliding_window": 20, "attn_logit_softcapping": 0.1}},
    ],
    ids=["critic", "lora-recomputed", "window-softcap"],
)
def test_fast_passes_give_the_plain_gradient_and_are_compiled_once(changes, graphs, monkeypatch):
    fast = tiny_updaters(**changes)
    monkeypatch.setattr(_gpu, "has_kernels", lambda device: False)
    pairs = list(zip(fast, tiny_updaters(**changes), strict=True))
    counts = [len(graphs)]
    for prompt in (10, 150, 290):
        rows = prompted_rows(prompt=prompt)
        for updater, plain in pairs:
            assert (updater.is_fast, plain.is_fast) == (True, False)
            found, expected = update_gradient(updater, rows), update_gradient(plain, rows)
            assert (found - expected).norm() <= 1e-5 * expected.norm()
        counts.append(len(graphs))
    assert counts[0] > 0
    assert counts[1:] == [counts[1]] * 3
    # The proof has built all graphs but those of a network whose adapter is switched off.
    assert counts[0] == counts[1] or "lora_rank" in changes
    assert not any("forward" in vars(part) for part in fast[0].module.modules())


def _ignore_branches(ends, positions, window, make=trie_kernels.make_block_mask):
    return make(torch.full_like(ends, len(ends)), positions, window)


def _fail(*_):
    raise RuntimeError("no compiler")


@pytest.mark.parametrize(
    ("mistake", "cause"), [(_ignore_branches, "differ from a plain pass"), (_fail, "no compiler")]
)
def test_kernels_that_fail_their_proof_are_not_used(mistake, cause, graphs, monkeypatch, caplog):
    monkeypatch.setattr(_gpu, "LEAST_COMPILED", 10**9)
    monkeypatch.setattr(trie_kernels, "make_block_mask", mistake)
    with caplog.at_level(logging.WARNING):
        (updater,) = tiny_updaters()
    assert not updater.is_fast
    assert cause in caplog.text
    assert update_gradient(updater, prompted_rows()).norm() > 0
