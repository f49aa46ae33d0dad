"""A long shared prompt is read once, by the policy and by the critic."""

from dataclasses import replace

import numpy as np
import pytest
import torch
from learner_cases import own_log_probs, prompted_rows, settings, tiny_updaters, update_gradient

from pz_agents.algorithms import ALGORITHMS
from pz_agents.algorithms.targets import TokenTarget, add_targets
from pz_agents.learner.shared_prefixes import trie_shares, trie_size
from pz_agents.models._cpu import LEAST_WIDTH
from pz_agents.models.network import trie_layers
from pz_agents.training.settings import algorithm_options


def updaters_of(critic_updates=1, **changes):
    options = {"critic_update_steps": critic_updates, "beta": 0.1}
    return tiny_updaters(algorithm="ppo", options=options, gradient_checkpointing=True, **changes)


def update(updater, rows):
    """Return the gradients of one update, and the tokens that its passes with gradient read."""
    read = []
    updater.module.get_input_embeddings().register_forward_pre_hook(
        lambda _, inputs: read.append(inputs[0].numel() * torch.is_grad_enabled())
    )
    return update_gradient(updater, rows), sum(read)


def teach(row):
    """Return ``row`` with a teacher's distribution at its last token."""
    ids, log_probs = np.array([[7, 9]]), np.log([[0.5, 0.3]], dtype=np.float32)
    target = TokenTarget(ids, log_probs, np.log([0.2], dtype=np.float32))
    return add_targets(row, ((len(row.ids) - 1, target),), False)


@pytest.mark.parametrize("attention", ["short", "blocks", "compiled"])
@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_packed_gradient_equals_that_of_padded_rows(algorithm, attention, monkeypatch):
    if attention == "blocks":
        monkeypatch.setattr(trie_layers, "_SHORT_DEPTH", 0)
    wanted = {"beta": 0.1, "entropy_coef": 0.1, "critic_update_steps": 1}
    fields = type(algorithm_options(settings(algorithm=algorithm))).model_fields
    given = {
        "algorithm": algorithm,
        "options": {name: value for name, value in wanted.items() if name in fields},
        "config": {"hidden_size": LEAST_WIDTH} if attention == "compiled" else {},
        "precision": "float32",
        "max_tokens_per_microbatch": 200,
    }
    pairs = list(zip(tiny_updaters(**given), tiny_updaters(**given), strict=True))
    rows = own_log_probs(pairs[0][0].module, prompted_rows(groups=3, replies=3, prompt=70))
    rows[0] = replace(rows[0], imitated=np.arange(len(rows[0].ids)) == 40)
    if algorithm == "distill":
        rows = [*map(teach, rows)]
    for packed, padded in pairs:
        padded._networks = ()
        if packed.name == "policy":  # it has left its reference, and the weights that sampled
            packed.module.model.norm.weight.data *= 1.1
            padded.module.model.norm.weight.data *= 1.1
        found, expected = (update_gradient(updater, rows) for updater in (packed, padded))
        assert expected.norm() > 1e-3
        assert (found - expected).norm() <= 1e-5 * expected.norm()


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
        assert expected.abs().max() > 1e-3
        torch.testing.assert_close(found, expected, atol=1e-5, rtol=1e-3)
        assert 4 * few < many


def test_the_critics_mini_batches_hold_whole_groups_except_on_a_cpu(monkeypatch):
    rows, critic = prompted_rows(groups=6), updaters_of(critic_updates=3)[1]

    def step_on(device):
        monkeypatch.setattr(critic, "device", torch.device(device))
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
