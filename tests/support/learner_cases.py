"""What the learner's test files share: a small network, rows for it, and an updater over it."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import numpy as np
import torch
from tiny_recipe import Recipe, tiny_config
from transformers import AutoConfig, AutoModelForCausalLM, Qwen2ForCausalLM

from pz_agents.algorithms import grpo
from pz_agents.algorithms.rows import TrainRow
from pz_agents.learner.critic import policy_and_critic
from pz_agents.learner.policy import PolicyUpdater
from pz_agents.models._cpu import LEAST_WIDTH
from pz_agents.training.settings import TrainSettings

RECIPE = Recipe(layers=2, hidden=32, key_value_heads=1, feed_forward=32, context=128)


def network(seed: int = 0) -> Qwen2ForCausalLM:
    torch.manual_seed(seed)
    return Qwen2ForCausalLM(tiny_config(RECIPE)).eval()


def wide_network(architecture="llama", vocabulary=32):
    """Return a random network that is just wide enough for its rows to be packed."""
    config = AutoConfig.for_model(
        architecture,
        vocab_size=vocabulary,
        hidden_size=LEAST_WIDTH,
        intermediate_size=32,
        num_hidden_layers=2,
        num_attention_heads=4,
        num_key_value_heads=2,
        initializer_range=0.05,
        eos_token_id=None,
        pad_token_id=None,
    )
    torch.manual_seed(0)
    return AutoModelForCausalLM.from_config(config).eval()


def prompted_rows(groups=2, replies=6, prompt=330) -> list[TrainRow]:
    """Groups of short replies to a long prompt each, in mixed order."""
    prompts = np.random.default_rng(0).integers(5, 30, (groups, prompt), np.int32)
    rows = []
    for number, row in enumerate(random_rows([3 + n % 4 for n in range(groups * replies)])):
        names = ("mask", "log_probs", "versions", "turns", "advantages")
        padded = {name: np.pad(getattr(row, name), (prompt, 0)) for name in names}
        ids = np.concatenate([prompts[number % groups], row.ids])
        rows.append(replace(row, ids=ids, group_id=str(number % groups), **padded))
    return rows


def random_rows(lengths=(9, 5, 12, 7, 6, 12), seed=0) -> list[TrainRow]:
    """Rows of the given lengths whose log-probs nobody sampled."""
    rng = np.random.default_rng(seed)
    rows = []
    for index, length in enumerate(lengths):
        mask = rng.random(length) < 0.5
        mask[0], mask[-1] = False, True
        zeros = np.zeros(length, np.int32)
        rows.append(
            TrainRow(
                ids=rng.integers(5, 100, size=length).astype(np.int32),
                mask=mask,
                log_probs=np.where(mask, rng.normal(-5.6, 0.2, length), 0).astype(np.float32),
                versions=zeros,
                turns=zeros,
                advantages=np.where(mask, rng.normal(), 0.0).astype(np.float32),
                trajectory_id=str(index),
                group_id=str(index // 2),
            )
        )
    return rows


def own_log_probs(module, rows, temperature=1.0) -> list[TrainRow]:
    """The rows with the log-probs of ``module``, each taken alone."""
    found = []
    for row in rows:
        with torch.no_grad():
            logits = module(torch.tensor(row.ids[None]).long()).logits[0] / temperature
        ids = torch.tensor(row.ids[1:, None]).long()
        every = torch.log_softmax(logits.float(), -1)[:-1].gather(-1, ids)[:, 0]
        log_probs = np.where(row.mask, np.concatenate([[0.0], every.numpy()]), 0.0)
        found.append(replace(row, log_probs=log_probs.astype(np.float32)))
    return found


def settings(**changes) -> TrainSettings:
    return TrainSettings(**{"env": "pz/Countdown-v0", "steps": 3, "learning_rate": 1e-2, **changes})


def loss_of(**options):
    return partial(grpo.loss, options=grpo.Options(**options))


def updater(module, *, reference=None, loss=None, **changes) -> PolicyUpdater:
    return PolicyUpdater(module, settings(**changes), loss or loss_of(), reference)


def tiny_updaters(architecture="qwen2", config=None, device="cpu", **changes):
    """Return the updaters of a random network: the policy's, and the critic's if there is one."""
    sizes = {"hidden_size": 48, "intermediate_size": 24, "num_hidden_layers": 3, "vocab_size": 320}
    sizes |= {"num_attention_heads": 2, "num_key_value_heads": 1, "head_dim": 16}
    sizes |= {"initializer_range": 0.1, **(config or {})}
    torch.manual_seed(0)
    module = AutoModelForCausalLM.from_config(AutoConfig.for_model(architecture, **sizes))
    model = SimpleNamespace(network=module.to(device), origin=None)
    policy, critic = policy_and_critic(settings(**changes), model)
    if critic is None:
        return [policy]
    torch.nn.init.normal_(critic.module.score.weight)  # a head of zeros passes no gradient on
    return [policy, critic]


def update_gradient(updater, rows) -> torch.Tensor:
    """Return the gradient of one update on ``rows``; a critic learns their advantages."""
    targets = dict.fromkeys(("values", "returns"), tuple(row.advantages for row in rows))
    updater.module.zero_grad(set_to_none=True)
    updater.accumulate(updater.step_rows(rows, targets))
    return gradients(updater.module)


def gradients(module) -> torch.Tensor:
    return torch.cat([p.grad.flatten() for p in module.parameters() if p.grad is not None])
