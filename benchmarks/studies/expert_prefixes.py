"""Compares examples/expert_prefix.py with GRPO and with its own two parts, in Vault.

    python benchmarks/studies/expert_prefixes.py [--seeds N]

Chance wins once in 216 episodes. All methods have the same tasks and settings, which are those of
the manual's run in Vault. Each figure is the greedy success on test tasks, in percent.
"""

from __future__ import annotations

import argparse
import logging
import statistics
import tempfile
from pathlib import Path
from typing import Any

from pz_agents import train
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import draws_plots

PREFIX = str(Path(__file__).parents[2] / "examples/expert_prefix.py")
STEPS = 48
SETTINGS = {
    "preset": "none",
    "env": "pz/Vault-v0",
    "env_kwargs": {"keys": 6},
    "model": "recipe:vault",
    "choose": True,
    "steps": STEPS,
    "groups_per_step": 4,
    "learning_rate": 1e-3,
    "save_every": STEPS,
    "eval_episodes": 66,
    "verdict_episodes": 0,
}
METHODS: dict[str, dict[str, Any]] = {
    "grpo": {"algorithm": "grpo"},
    "prefixes": {"algorithm": PREFIX},
    "prefixes, not imitated": {"algorithm": PREFIX, "options": {"imitation": 0.0}},
    "sft": {"algorithm": "sft"},
}


def measure_success(method: dict[str, Any], seed: int) -> float:
    """Train, and return the percentage of test episodes that the last weights win."""
    with tempfile.TemporaryDirectory() as folder:
        train(**SETTINGS, **method, seed=seed, out=folder)
        return 100 * read_metrics(Path(folder) / "metrics.jsonl")[-1]["eval_success"]


def main() -> None:
    """Print each method's mean, and its figure for each seed."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--seeds", type=int, default=3)
    seeds = range(parser.parse_args().seeds)
    logging.disable(logging.WARNING)
    draws_plots.set(False)
    for name, method in METHODS.items():
        wins = [measure_success(method, seed) for seed in seeds]
        listed = ", ".join(f"{share:.0f}" for share in wins)
        print(f"{name}: {statistics.mean(wins):.0f} ({listed})", flush=True)


if __name__ == "__main__":
    main()
