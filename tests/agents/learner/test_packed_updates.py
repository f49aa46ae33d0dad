"""Rows that are packed for an update, with what they share read once, change no gradient."""

import numpy as np
import pytest
import torch
from learner_cases import wide_network

from pz_agents.algorithms.rows import TrainRow
from pz_agents.learner import micro_batch, policy
from pz_agents.learner.policy import PolicyUpdater
from pz_agents.learner.shared_prefixes import trie_batches, trie_size
from pz_agents.models._trie_scores import text_states
from pz_agents.models.network.trie_layers import reads_tries
from pz_agents.training.settings import TrainSettings
from pz_envs.errors import ConfigError

ARCHITECTURES = ("llama", "qwen2", "qwen3", "smollm3")

# Capitals were sampled: forks, twins, a row within another, and one with nothing in common.
TEXTS = ["abcDEfG", "abdAA", "abcDEfHI", "kLmN", "abcDE", "abcDF", "abcDEfG", "abcdefGab", "aB"]


def row_of(number, text):
    ids = np.array([ord(letter) - ord("a") for letter in text.lower()], np.int32)
    mask = np.array([letter.isupper() for letter in text])
    ones = mask.astype(np.float32)
    return TrainRow(ids, mask, -3.5 * ones, ids, ids, (number - 3.5) * ones, text, "group")


def updater_of(architecture="llama", **changes):
    settings = TrainSettings(env="pz/Countdown-v0", steps=1, **changes)
    return PolicyUpdater(wide_network(architecture), settings)


def gradients_of(updater, texts=TEXTS):
    loss = updater.accumulate(updater.step_rows([*map(row_of, range(len(texts)), texts)]))
    return loss, [p.grad for p in updater.module.parameters() if p.requires_grad]


def on_reading(updater, hook):
    micro_batch.head_is_plain(updater.module)  # trials, which read too
    reads_tries(updater.module)
    embeddings = updater.module.get_input_embeddings()
    embeddings.register_forward_pre_hook(lambda module, inputs: hook(inputs[0].numel()))


@pytest.mark.parametrize(
    "changes",
    [
        *({"architecture": name} for name in ARCHITECTURES),
        {"max_tokens_per_microbatch": 10},
        {"options": {"beta": 0.1, "entropy_coef": 0.1}, "correction": "token_truncate"},
        {"options": {"beta": 0.1}, "lora_rank": 2},
        {"gradient_checkpointing": True},
    ],
    ids=str,
)
def test_the_gradients_are_those_of_padded_rows(changes, monkeypatch):
    found = gradients_of(updater_of(**changes))
    monkeypatch.setattr(policy, "reads_tries", lambda network: False)
    assert any(gradient.abs().max() > 0.01 for gradient in found[1])
    torch.testing.assert_close(found, gradients_of(updater_of(**changes)))


@pytest.mark.parametrize("architecture", ARCHITECTURES)
def test_bfloat16_only_rounds_the_gradients(architecture, monkeypatch):
    monkeypatch.setenv("PZ_SAMPLER", "transformers")
    monkeypatch.setattr("pz_agents.learner.devices.bfloat16_is_quick", lambda: True)
    same_loss = {"correction": "token_truncate"}  # both then recompute the old log-probs
    _, exact = gradients_of(updater_of(architecture, **same_loss))
    _, rounded = gradients_of(updater_of(architecture, precision="bfloat16", **same_loss))
    for found, expected in zip(rounded, exact, strict=True):
        assert 0 < (found - expected).norm() < 0.05 * expected.norm()


def test_bfloat16_is_not_used_beside_a_sampler_with_float32_weights(monkeypatch):
    monkeypatch.setattr("pz_agents.learner.devices.bfloat16_is_quick", lambda: True)
    assert updater_of(precision="bfloat16").autocast is None


def test_logits_in_chunks_change_nothing(monkeypatch):
    whole = gradients_of(updater_of())
    monkeypatch.setattr("pz_agents.models.network.architecture.LOGITS", 3 * 32)
    torch.testing.assert_close(gradients_of(updater_of()), whole)


def test_what_rows_share_is_read_once():
    updater, read = updater_of(), []
    on_reading(updater, read.append)
    gradients_of(updater, ["abcDEF", "abdAA", "abcDGH", "abcDEF"])
    assert read == [len("abcde" + "g" + "da")]  # a last token predicts nothing


def test_fewer_rows_go_together_when_memory_runs_out():
    def run_out(tokens):
        if tokens > 8:
            raise torch.OutOfMemoryError("out of memory")

    updater = updater_of()
    on_reading(updater, run_out)
    torch.testing.assert_close(gradients_of(updater), gradients_of(updater_of()))
    assert updater.out_of_memory
    assert not updater.cut_rows


@pytest.mark.parametrize("sampler", ["auto", "transformers"])
@pytest.mark.parametrize("seed", range(5))
def test_rows_in_any_order_have_the_states_of_a_plain_pass(seed, sampler, monkeypatch):
    monkeypatch.setenv("PZ_SAMPLER", sampler)
    network, random = wide_network(), np.random.default_rng(seed)
    ids = torch.from_numpy(random.random((12, 7)) < 0.2).long()
    where = torch.from_numpy(random.random((12, 7)) < 0.25)
    expected = network.base_model(ids).last_hidden_state[where]
    torch.testing.assert_close(text_states(network, where, ids)[0], expected)


@pytest.mark.parametrize("budget", [1, 30, 100])
def test_every_row_is_in_one_batch_within_the_budget(budget):
    random = np.random.default_rng(0)
    texts = ["".join(random.choice([*"ab"], size, p=[0.95, 0.05])) for size in range(1, 40)]
    rows = [row_of(0, text) for text in texts]
    batches = trie_batches(rows, budget)
    assert sorted(np.concatenate(batches)) == [*range(len(rows))]
    for batch in batches:
        assert len(batch) == 1 or trie_size([rows[number] for number in batch]) <= budget


def test_a_reference_that_cannot_be_packed_is_read_as_it_is():
    reference, row = wide_network("mistral"), row_of(0, "abcdefG")
    reference.config.sliding_window = 2
    settings = TrainSettings(env="pz/Countdown-v0", steps=1)
    (found,) = PolicyUpdater(wide_network(), settings, reference=reference).divergences([row])
    logits = reference(torch.from_numpy(row.ids[None]).long()).logits[0, -2]
    expected = row.log_probs[-1] - logits.log_softmax(-1)[row.ids[-1]].item()
    assert found[-1] == pytest.approx(expected, abs=1e-5)


def test_a_checkpoint_does_not_decide_how_adamw_computes(tmp_path):
    packed, other = updater_of(), updater_of(gradient_checkpointing=True)
    other.resume(packed.checkpoint(tmp_path), tmp_path)
    assert packed.optimizer.param_groups[0]["fused"]
    assert not other.optimizer.param_groups[0]["fused"]


@pytest.mark.parametrize("sampler", ["auto", "transformers"])
def test_the_top_layers_alone_get_the_gradient_that_they_have_in_a_whole_update(
    sampler, monkeypatch
):
    monkeypatch.setenv("PZ_SAMPLER", sampler)
    whole, top = updater_of(), updater_of(trained_layers=1)
    gradients_of(whole)
    expected = [weight.grad for weight in whole.module.model.layers[-1].parameters()]
    torch.testing.assert_close(gradients_of(top)[1], expected)
    assert len(top.optimizer.param_groups[0]["params"]) == len(expected)


@pytest.mark.parametrize("changes", [{"trained_layers": 3}, {"trained_layers": 1, "lora_rank": 2}])
def test_layers_that_cannot_be_trained_alone_are_refused(changes):
    with pytest.raises(ConfigError, match="trained_layers"):
        updater_of(**changes)
