"""A long shared prompt is read once, by the policy and by the critic."""

from types import SimpleNamespace

import numpy as np
import pytest
import torch
from learner_cases import prompted_rows
from transformers import AutoConfig, AutoModelForCausalLM

from pz_agents.learner.critic import policy_and_critic
from pz_agents.learner.shared_prefixes import trie_shares, trie_size
from pz_agents.training.settings import TrainSettings


def updaters_of(architecture="qwen2", critic_updates=1, **changes):
    sizes = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 2, "vocab_size": 320}
    heads = {"num_attention_heads": 2, "num_key_value_heads": 1}
    torch.manual_seed(0)
    network = AutoModelForCausalLM.from_config(AutoConfig.for_model(architecture, **sizes, **heads))
    changes |= {"options": {"critic_update_steps": critic_updates, "beta": 0.1}, "steps": 1}
    settings = TrainSettings(
        env="pz/Countdown-v0", algorithm="ppo", gradient_checkpointing=True, **changes
    )
    policy, critic = policy_and_critic(settings, SimpleNamespace(network=network, origin=None))
    torch.nn.init.normal_(critic.module.score.weight)
    return policy, critic


def update(updater, rows):
    """Return the gradients of one update, and the tokens that its passes with gradient read."""
    read = []
    updater.module.get_input_embeddings().register_forward_pre_hook(
        lambda _, inputs: read.append(inputs[0].numel() * torch.is_grad_enabled())
    )
    targets = dict.fromkeys(("values", "returns"), tuple(row.advantages for row in rows))
    updater.accumulate(updater.step_rows(rows, targets))
    return [weight.grad for weight in updater.module.parameters() if weight.requires_grad], sum(
        read
    )


@pytest.mark.parametrize(
    "changes",
    [{}, {"lora_rank": 2}, {"max_tokens_per_microbatch": 400}, {"architecture": "gpt_neox"}],
    ids=str,
)
def test_policy_and_critic_get_the_same_gradient_from_a_quarter_of_the_tokens(changes):
    rows = prompted_rows()
    for shared, padded in zip(updaters_of(**changes), updaters_of(**changes), strict=True):
        padded._networks = ()
        (found, few), (expected, many) = update(shared, rows), update(padded, rows)
        assert any(gradient.abs().max() > 1e-3 for gradient in expected)
        torch.testing.assert_close(found, expected, atol=1e-5, rtol=1e-3)
        assert 4 * few < many


def test_the_critics_mini_batches_hold_whole_groups_except_on_a_cpu(monkeypatch):
    rows, critic = prompted_rows(groups=6), updaters_of(critic_updates=3)[1]

    def step_on(device):
        monkeypatch.setattr("pz_agents.learner.critic.default_device", lambda: torch.device(device))
        torch.manual_seed(0)
        return critic.step_rows(rows)

    order = torch.randperm(len(rows), generator=torch.Generator().manual_seed(0))
    assert np.concatenate(step_on("cpu").minibatches).tolist() == order.tolist()
    step = step_on("cuda")
    assert [len({rows[number].group_id for number in part}) for part in step.minibatches] == [2] * 3


@pytest.mark.parametrize("groups", [1, 8, 30])
def test_ranks_get_tries_of_about_equal_size(groups):
    rows = prompted_rows(groups, replies=64)
    shares = trie_shares(rows, 8)
    assert sorted(np.concatenate(shares)) == [*range(len(rows))]
    sizes = [trie_size([rows[number] for number in share]) for share in shares]
    assert min(sizes) > 0
    assert max(sizes) <= trie_size(rows) / 8 + 2 * len(rows[0].ids)
