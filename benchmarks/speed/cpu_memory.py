"""Peak memory of a model on a CPU: when it plays, and in one GRPO step with LoRA beside its plan.

    python benchmarks/speed/cpu_memory.py [--model NAME] [--play-only]

The step samples two replies to a prompt of the length that the plan assumes, and updates on them.
The peak is the process's greatest resident size so far, libraries included.
"""

from __future__ import annotations

import argparse
import resource
import sys

import numpy as np
import torch

from pz_agents.algorithms.rows import TrainRow
from pz_agents.learner.memory import Machine, plan_memory
from pz_agents.learner.policy import PolicyUpdater
from pz_agents.models import load_model
from pz_agents.models.protocol import GenerateRequest
from pz_agents.training.settings import TrainSettings

REPLY_TOKENS = 4


def peak_gigabytes() -> float:
    """Return the greatest resident size of this process."""
    unit = 1 if sys.platform == "darwin" else 1024
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit / 1e9


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-1.7B-Instruct")
    parser.add_argument("--play-only", action="store_true")
    arguments = parser.parse_args()
    torch.set_num_threads(1)
    model = load_model(arguments.model, device="cpu")
    question = model.render([{"role": "user", "content": "Name a colour."}])
    (done,) = model.generate([GenerateRequest(question, REPLY_TOKENS, seed=0)])
    print(f"load and play  {peak_gigabytes():5.1f} GB  (log-prob {done.log_probs.sum():.6f})")
    if arguments.play_only:
        return
    sizes = {"groups_per_step": 1, "group_size": 2, "max_turns": 1, "max_new_tokens": REPLY_TOKENS}
    settings = TrainSettings(
        env="pz/Countdown-v0",
        steps=1,
        model=arguments.model,
        lora_rank=16,
        max_tokens_per_microbatch=700,
        **sizes,
    )
    plan, updater = plan_memory(settings, Machine()), PolicyUpdater(model.network, settings)
    prompt, rows = np.resize(question, plan.row - REPLY_TOKENS), []
    replies = model.generate([GenerateRequest(prompt, REPLY_TOKENS, seed) for seed in (0, 1)])
    for advantage, done in zip((1, -1), replies, strict=True):
        ids, log_probs = np.append(prompt, done.token_ids), np.pad(done.log_probs, (len(prompt), 0))
        mask = np.arange(len(ids)) >= len(prompt)
        advantages = advantage * mask.astype(np.float32)
        rows.append(TrainRow(ids, mask, log_probs, 0 * ids, 0 * ids, advantages, "", "group"))
    updater.take(updater.step_rows(rows))
    print(f"LoRA step      {peak_gigabytes():5.1f} GB  (planned: {plan.host_bytes / 1e9:.1f} GB)")


if __name__ == "__main__":
    main()
