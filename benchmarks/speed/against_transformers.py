"""Prefill and decoding of pz's backend beside plain transformers, in tokens a CPU-second.

    python benchmarks/speed/against_transformers.py [--models NAME ...] [--rounds N]

transformers keeps the weights in the type of their files. Each side has a process of its own with
one thread. They take turns on the same random prompts, so no cache helps. Loading and compiling
are not counted, and the medians of the rounds are printed.
"""

from __future__ import annotations

import argparse
import multiprocessing
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from functools import cache

import numpy as np
import torch
from cpu_memory import peak_gigabytes
from transformers import AutoModelForCausalLM

from pz_agents.models import GenerateRequest, load_model, model_folder

MODELS = ["HuggingFaceTB/SmolLM3-3B", "HuggingFaceTB/SmolLM2-1.7B-Instruct"]
WORKLOADS = {"read": (1, 512, 1), "write, 1 row": (1, 1, 4), "write, 16 rows": (16, 1, 4)}
"""Rows, tokens of a prompt, and tokens of a reply."""


@cache
def load(side: str, name: str) -> Callable[[np.ndarray, int], int]:
    """Return a function that samples so many tokens after prompts [B, P], and counts them."""
    torch.set_num_threads(1)
    if side == "pz":
        model = load_model(name, device="cpu")

        def sample(prompts: np.ndarray, tokens: int) -> int:
            replies = model.generate([GenerateRequest(ids, tokens, seed=0) for ids in prompts])
            return sum(len(reply.token_ids) for reply in replies)

    else:
        network = AutoModelForCausalLM.from_pretrained(model_folder(name), dtype="auto")
        options = {"do_sample": True, "top_k": 0, "top_p": 1.0, "use_cache": True}

        def sample(prompts: np.ndarray, tokens: int) -> int:
            ids = torch.from_numpy(prompts).long()
            texts = network.generate(
                ids, attention_mask=torch.ones_like(ids), max_new_tokens=tokens, **options
            )
            return texts.numel() - ids.numel()

    sample(np.array([[500], [501]], np.int32), 2)
    return sample


def measure(side: str, name: str, workload: str, seed: int) -> float:
    """Return the tokens that go through the network in a CPU-second."""
    sample = load(side, name)
    rows, length, tokens = WORKLOADS[workload]
    prompts = np.random.default_rng(seed).integers(500, 5000, (rows, length), np.int32)
    began = time.process_time()
    sampled = sample(prompts, tokens)
    return (rows * (length - 1) + sampled) / (time.process_time() - began)


def compare(name: str, rounds: int) -> None:
    """Print the table of one model."""
    context = multiprocessing.get_context("spawn")
    print(f"{name.rpartition('/')[2]:<24}{'pz':>8}{'transformers':>14}{'ratio':>7}")
    with ProcessPoolExecutor(1, context) as first, ProcessPoolExecutor(1, context) as second:
        pools = {"pz": first, "transformers": second}
        figures = {}
        for workload in WORKLOADS:
            rates = [
                [
                    pool.submit(measure, side, name, workload, seed).result()
                    for side, pool in pools.items()
                ]
                for seed in range(rounds)
            ]
            figures[workload] = np.median(rates, 0)
        figures["peak GB"] = [pool.submit(peak_gigabytes).result() for pool in pools.values()]
    for label, (ours, plain) in figures.items():
        print(f"  {label:<22}{ours:>8.1f}{plain:>14.1f}{ours / plain:>7.2f}", flush=True)


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--models", nargs="+", default=MODELS)
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    for name in arguments.models:
        compare(name, arguments.rounds)


if __name__ == "__main__":
    main()
