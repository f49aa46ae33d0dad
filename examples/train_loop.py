"""GRPO on Countdown in a plain loop: play, compute advantages, update.

    python examples/train_loop.py [STEPS]

The mean reward of the built-in model `tiny` rises from about 0.3 to 0.5 in 90 CPU-seconds.
`pz-agents train` takes the same step, with micro-batches, checkpoints, evaluation and workers.
"""

import sys
from functools import partial

import torch
from torch.nn.utils.rnn import pad_sequence

from pz_agents.algorithms import load_algorithm
from pz_agents.algorithms.losses import Tokens, Totals, token_log_probs
from pz_agents.models import load_model
from pz_agents.rollout import Limits, RolloutContext, Task, single
from pz_agents.sdk import load_agent
from pz_envs.catalog import make_env

ENV = "pz/Countdown-v0"
ENV_KWARGS = {"numbers": [3], "max_number": 20, "operators": "+-*"}
TASKS_PER_STEP = 16
GROUP_SIZE = 16
TEMPERATURE = 1.0
LEARNING_RATE = 1.5e-4

GRPO = load_algorithm("grpo")


def grpo_loss(network, rows):
    """Return the clipped policy loss of token rows that have advantages."""

    def padded(field):
        arrays = [torch.tensor(getattr(row, field)) for row in rows]
        return pad_sequence(arrays, batch_first=True).to(network.device)

    ids = padded("ids").long()
    # The logits at position t predict the token at t + 1.
    log_probs, _ = token_log_probs(network(ids).logits[:, :-1], ids[:, 1:], TEMPERATURE)
    mask = padded("mask")[:, 1:]  # True on the tokens that the model sampled
    tokens = Tokens(
        log_probs=log_probs,
        old_log_probs=padded("log_probs")[:, 1:],
        advantages=padded("advantages")[:, 1:],
        mask=mask,
        totals=Totals(tokens=float(mask.sum()), sequences=float(len(rows))),
    )
    loss, _ = GRPO.loss(tokens, GRPO.defaults)
    return loss


def train(model, steps):
    """Train ``model`` in place, and yield the mean reward of each step."""
    optimizer = torch.optim.AdamW(model.network.parameters(), LEARNING_RATE, weight_decay=0.0)
    sampling = {"temperature": TEMPERATURE, "max_new_tokens": 24}
    context = RolloutContext(
        agent=load_agent("zeroshot", model=model, kwargs=sampling),
        make_env=partial(make_env, purpose="train", **ENV_KWARGS),
        limits=Limits(turns=1),
        seed=0,
        concurrency=64,
        group_size=GROUP_SIZE,
    )
    for step in range(steps):
        # Play each task GROUP_SIZE times.
        seeds = range(step * TASKS_PER_STEP, (step + 1) * TASKS_PER_STEP)
        episodes = list(single(context, [Task(ENV, seed, f"task{seed}") for seed in seeds]))

        # Compare each reward with its group. Groups with equal rewards give no rows.
        rows = GRPO.credit(episodes, GRPO.defaults).rows

        if rows:
            grpo_loss(model.network, rows).backward()
            torch.nn.utils.clip_grad_norm_(model.network.parameters(), 1.0)
            optimizer.step()
            optimizer.zero_grad()
            model.version += 1  # the sampler drops what it cached for the old weights

        yield sum(episode.reward for episode in episodes) / len(episodes)


if __name__ == "__main__":
    steps = int(sys.argv[1]) if len(sys.argv) > 1 else 60
    for step, reward in enumerate(train(load_model("tiny"), steps), 1):
        print(f"step {step}: reward {reward:.3f}")
