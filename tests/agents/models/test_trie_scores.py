"""Candidates scored in one trie have the log-probs and gradients of one plain pass for each."""

import numpy as np
import pytest
import torch
from network_cases import IDS, NETWORKS, make_network, tool
from transformers import AutoModelForCausalLM

from pz_agents.models import _cpu, _trie_scores
from pz_agents.models._trie_scores import Arithmetic, candidate_log_probs
from pz_agents.models.network import trie_layers
from pz_agents.models.network.reply_trees import TreeRow, reply_tree
from pz_agents.models.network.tries import merge_rows
from pz_agents.models.weights.adapters import add_adapter, without_adapter

# Two turns of one conversation, a fork of it, and a text with nothing in common.
PREFIXES = [IDS[:30], IDS[:75], np.append(IDS[:40], IDS[200:230]), IDS[300:301]]
COMMANDS = [IDS[30:35], IDS[[30, 31, 9, 9]], IDS[30:32], IDS[100:140], IDS[7:8]]
GROUPS = [COMMANDS, COMMANDS[:3], COMMANDS, COMMANDS[1:]]


def plain_log_probs(network):
    scores = []
    for prefix, group in zip(PREFIXES, GROUPS, strict=True):
        for ids in group:
            text = torch.from_numpy(np.append(prefix, ids)).long()[None]
            logits = network(text, use_cache=False).logits[0, len(prefix) - 1 : -1]
            scores.append(logits.log_softmax(-1)[range(len(ids)), ids.tolist()])
    return torch.cat(scores)


def with_gradient(network, log_probs):
    weights = [weight for weight in network.parameters() if weight.requires_grad]
    loss = log_probs @ torch.arange(len(log_probs)).cos()
    errors = torch.autograd.grad(loss, weights, materialize_grads=True)
    return log_probs.detach(), torch.cat([error.flatten() for error in errors])


def assert_plain(network, log_probs, tolerance=1e-4):
    found = with_gradient(network, log_probs)
    for one, other in zip(found, with_gradient(network, plain_log_probs(network)), strict=True):
        assert (one - other).norm() < tolerance * other.norm()


def with_adapter(network, rank=2):
    add_adapter(network, rank, seed=0)
    for name, weight in network.named_parameters():
        if "lora_B" in name:
            torch.nn.init.normal_(weight, std=0.05)
    return network.eval()


def small(kind):
    torch.manual_seed(0)
    return AutoModelForCausalLM.from_config(tool().small_config(kind)).float().eval()


@pytest.fixture(autouse=True)
def _one_thread(monkeypatch):
    monkeypatch.setattr(torch, "get_num_threads", lambda: 1)
    monkeypatch.setitem(trie_layers._QUERIES, "cpu", 48)


def test_a_trie_has_each_distinct_token_once_and_in_preorder():
    tree = reply_tree(((3, 4, 0), (3, 5, 0), (6, 0)))
    rows = [TreeRow(np.array([1, 2, 3, 4]), [(2, tree)]), TreeRow(np.array([1, 7]), ())]
    trie, nodes = merge_rows(rows)
    assert trie.ids.tolist() == [1, 7, 2, 6, 3, 5, 4]
    assert trie.positions.tolist() == [0, 1, 1, 2, 2, 3, 3]
    assert trie.ends.tolist() == [7, 2, 7, 4, 7, 6, 7]
    assert [own.tolist() for own in nodes] == [[0, 2, 4, 6, 4, 6, 5, 3], [0, 1]]


@pytest.mark.parametrize("name", NETWORKS)
def test_the_cpu_kernels_are_right(name):
    architecture, settings = NETWORKS[name]
    network = make_network(architecture, **settings, intermediate_size=64)
    assert _cpu.compiles(network)
    assert_plain(network, candidate_log_probs(network, PREFIXES, GROUPS)[0])


@pytest.mark.parametrize("rank", [2, {"r": 2, "target_modules": ["q_proj", "v_proj", "up_proj"]}])
def test_the_cpu_kernels_take_an_adapter(rank):
    network = with_adapter(make_network(), rank)
    assert _cpu.compiles(network)
    assert_plain(network, candidate_log_probs(network, PREFIXES, GROUPS)[0])
    with without_adapter(network):
        found, _ = candidate_log_probs(network, PREFIXES, GROUPS)
    torch.testing.assert_close(found, plain_log_probs(make_network()), atol=1e-4, rtol=0)


def test_integer_products_stay_close():
    network = make_network(hidden_size=_cpu.INTEGER_WIDTH, num_hidden_layers=1)
    exact, _ = candidate_log_probs(network, PREFIXES, GROUPS)
    rounded, _ = candidate_log_probs(network, PREFIXES, GROUPS, Arithmetic(integers=True))
    assert torch.equal(exact, rounded) != _cpu.uses_integers(network)
    assert_plain(network, rounded, tolerance=5e-3)


def test_the_integer_gradient_keeps_the_many_small_probabilities():
    network = make_network(hidden_size=_cpu.INTEGER_WIDTH, num_hidden_layers=1)
    # Each of the added tokens has a probability near 1e-5, and their rows share a direction.
    head = network.lm_head = torch.nn.Linear(_cpu.INTEGER_WIDTH, 12_000)
    with torch.no_grad():
        head.bias[500:] = -5
        head.weight.mul_(0.1)[500:] += 0.02
    rounded, _ = candidate_log_probs(network, PREFIXES, GROUPS, Arithmetic(integers=True))
    assert_plain(network, rounded, tolerance=5e-3)


@pytest.mark.parametrize(
    "kind",
    [
        *("llama", "mistral", "gemma2", "gpt_oss", "qwen3_5_text", "lfm2"),
        *(
            pytest.param(kind, marks=pytest.mark.sweep)
            for kind in ("gpt2", "phi3", "gemma3_text", "mixtral", "qwen3_next", "mamba2")
        ),
    ],
)
def test_windows_sinks_and_recurrent_layers_read_a_trie_in_one_pass(kind):
    network = small(kind)
    assert trie_layers.reads_tries(network)
    assert_plain(network, candidate_log_probs(network, PREFIXES, GROUPS)[0])


@pytest.mark.parametrize("kind", ["llama", "qwen3_5_text"])
def test_layers_with_an_adapter_are_recomputed_on_the_trie(kind):
    network = with_adapter(small(kind))
    with trie_layers.recompute_layers(network):
        assert_plain(network, candidate_log_probs(network, PREFIXES, GROUPS)[0])


@pytest.mark.parametrize("kind", ["bloom", "llama4_text"])
def test_other_architectures_read_a_row_for_each_leaf(kind, monkeypatch):
    monkeypatch.setattr(_trie_scores, "_PATH_TOKENS", 300)
    network = small(kind)
    assert not trie_layers.reads_tries(network)
    assert_plain(network, candidate_log_probs(network, PREFIXES, GROUPS)[0])


def test_the_head_runs_once_for_each_distinct_node():
    network, rows = small("llama"), []
    candidate_log_probs(network, PREFIXES[:1], GROUPS[:1])  # the trials run the head too
    network.lm_head.register_forward_hook(lambda _, inputs, __: rows.append(len(inputs[0])))
    candidate_log_probs(network, PREFIXES[:1] * 3, [COMMANDS[:3]] * 3)
    assert rows == [1 + 4 + 1]


def test_what_is_kept_for_the_gradient_grows_linearly_with_the_turns(monkeypatch):
    monkeypatch.setattr(trie_layers, "_SHORT_DEPTH", 0)  # short texts keep a few copies of keys
    network = with_adapter(small("llama"))

    def kept_bytes(turns):
        sizes = {}

        def note(tensor):
            sizes[tensor.untyped_storage().data_ptr()] = tensor.untyped_storage().nbytes()
            return tensor

        prefixes = [IDS[: 12 * turn + 12] for turn in range(turns)]
        with torch.autograd.graph.saved_tensors_hooks(note, lambda tensor: tensor):
            candidate_log_probs(network, prefixes, [COMMANDS] * turns)
        return sum(sizes.values())

    assert kept_bytes(32) < 4.1 * kept_bytes(8)
