"""Tokens that one PPO update reads for a group with a long prompt: padded, and as a trie.

    python benchmarks/speed/shared_prompts.py [--replies 64] [--prompt 1100] [--reply 150]

The updaters use the network's own layers, with recomputation. Padded rows are their fallback.
The network is a small random Qwen2; the counts do not depend on its size.
"""

from __future__ import annotations

import argparse
import math
from types import SimpleNamespace
from unittest import mock

import numpy as np
import torch
from transformers import Qwen2Config, Qwen2ForCausalLM

from pz_agents.algorithms.rows import TrainRow
from pz_agents.learner.critic import policy_and_critic
from pz_agents.learner.policy import RowUpdater
from pz_agents.models.transformers import default_device
from pz_agents.training.settings import TrainSettings

VOCABULARY = 512


def make_rows(replies: int, prompt: int, reply: int) -> list[TrainRow]:
    """Return one group of random replies with random advantages."""
    rng, rows = np.random.default_rng(0), []
    start, mask = rng.integers(VOCABULARY, size=prompt), np.arange(prompt + reply) >= prompt
    ones, zeros = mask.astype(np.float32), np.zeros(len(mask), np.int32)
    for number in range(replies):
        ids = np.append(start, rng.integers(VOCABULARY, size=reply)).astype(np.int32)
        log_probs, advantages = -math.log(VOCABULARY) * ones, rng.normal() * ones
        rows.append(TrainRow(ids, mask, log_probs, zeros, zeros, advantages, str(number), "group"))
    return rows


def make_updaters() -> tuple[RowUpdater, RowUpdater]:
    """Return a policy's and a critic's updater, with the same weights at every call."""
    torch.manual_seed(0)
    config = Qwen2Config(
        vocab_size=VOCABULARY,
        hidden_size=32,
        intermediate_size=64,
        num_hidden_layers=2,
        num_attention_heads=2,
        num_key_value_heads=1,
    )
    settings = TrainSettings(
        env="pz/Countdown-v0",
        steps=1,
        algorithm="ppo",
        options={"critic_update_steps": 1},
        precision="float32",
        gradient_checkpointing=True,
        max_tokens_per_microbatch=8192,
    )
    model = SimpleNamespace(network=Qwen2ForCausalLM(config).to(default_device()), origin=None)
    policy, critic = policy_and_critic(settings, model)
    torch.nn.init.normal_(critic.module.score.weight)  # a head of zeros would pass no gradient on
    return policy, critic


def measure(updater: RowUpdater, rows: list[TrainRow]) -> tuple[int, torch.Tensor]:
    """Return the tokens that one update reads with gradient, and the gradient."""
    read = []
    updater.module.get_input_embeddings().register_forward_pre_hook(
        lambda _, inputs: read.append(inputs[0].numel() * torch.is_grad_enabled())
    )
    returns = [row.advantages for row in rows]
    updater.accumulate(updater.step_rows(rows, {"values": returns, "returns": returns}))
    return sum(read), torch.cat([weight.grad.flatten() for weight in updater.module.parameters()])


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    for name, default in {"replies": 64, "prompt": 1100, "reply": 150}.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    rows = make_rows(**vars(parser.parse_args()))
    print(f"{'':8}{'padded':>8}{'trie':>8}{'share':>8}{'gradient error':>16}")
    for padded, shared in zip(make_updaters(), make_updaters(), strict=True):
        with mock.patch.object(padded, "_networks", ()):
            many, expected = measure(padded, rows)
        few, gradient = measure(shared, rows)
        error = (gradient - expected).norm() / expected.norm()
        print(f"{shared.name:8}{many:8,}{few:8,}{few / many:8.1%}{error:16.1e}")


if __name__ == "__main__":
    main()
