"""Compares the losses of `distill`, and GRPO, on 120 episodes of Vault, which lists ten commands.

    python benchmarks/studies/distill.py [--seeds N]

The teacher is the start after imitating the expert. All methods have the same tasks and settings.
Each figure is the greedy success on all test tasks, in percent.
"""

from __future__ import annotations

import argparse
import logging
import statistics
import tempfile
from pathlib import Path
from typing import Any

from pz_agents.llm_rl.collector import Player
from pz_agents.training.run import draws_plots, settings_of, train

START = "recipe:vault"
TASK = {
    "preset": "none",
    "env": "pz/Vault-v0",
    "model": START,
    "choose": "whole",
    "learning_rate": 1e-3,
    "save_every": 1000,
    "verdict_episodes": 0,
}
TEACHER = {"algorithm": "sft", "steps": 20, "groups_per_step": 16, "group_size": 1}
STUDENT = {"steps": 6, "groups_per_step": 5, "group_size": 4}
TEST_EPISODES = 66


def success(model: Path | str) -> float:
    """Return the percentage of test episodes that ``model`` wins."""
    return 100 * Player(settings_of(TASK, __name__), model).evaluate(TEST_EPISODES)["success"]


def trained(values: dict[str, Any], home: str) -> Path:
    """Return the policy of a run with these settings."""
    return train(settings_of(TASK | values, __name__), Path(tempfile.mkdtemp(dir=home)))


def main() -> None:
    """Print the success of the start, the teacher, and each method."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--seeds", type=int, default=5)
    seeds = range(parser.parse_args().seeds)
    logging.disable(logging.WARNING)
    draws_plots.set(False)
    with tempfile.TemporaryDirectory() as home:
        teacher = trained(TEACHER, home)
        print(f"start {success(START):.0f}, teacher {success(teacher):.0f}", flush=True)
        methods: dict[str, dict[str, Any]] = {
            f"distill, {divergence}": {
                "algorithm": "distill",
                "options": {"teacher_model": str(teacher), "divergence": divergence},
            }
            for divergence in ("forward", "reverse", "sampled")
        }
        for name, method in (methods | {"grpo": {"algorithm": "grpo"}}).items():
            wins = [success(trained(STUDENT | method | {"seed": seed}, home)) for seed in seeds]
            listed = ", ".join(f"{share:.0f}" for share in wins)
            print(f"{name}: {statistics.mean(wins):.0f} ({listed})", flush=True)


if __name__ == "__main__":
    main()
