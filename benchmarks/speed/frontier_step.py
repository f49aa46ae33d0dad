"""The CPU time of an environment step of ``unizero``, with the presets ``frontier`` and ``quick``.

A step's time includes the game, the search and the updates, on one thread. Each preset trains
twice with the same seed. The second run is timed: it plays the same turns, so its lists of commands
are cached.

    python benchmarks/speed/frontier_step.py [--env pz/Zork1-v0] [--turns 2000]
"""

from __future__ import annotations

import argparse
import tempfile
import time
from contextlib import closing
from pathlib import Path

import torch

from pz_agents.algorithms import load_trainer

TURNS_PER_STEP = 500


def milliseconds(preset: str, env: str, steps: int) -> tuple[float, float]:
    """Train, and return the CPU time per environment step of collecting and of learning."""
    trainer_class = load_trainer("unizero")
    settings = trainer_class.Settings(
        env=env,
        preset=preset,
        device="cpu",
        env_kwargs={"admissible_mode": "survey", "isolated": False},
        turns_per_step=TURNS_PER_STEP,
        max_turns=100,
        learner={"precision": "fp32"},
    )
    collecting = learning = 0.0
    with (
        tempfile.TemporaryDirectory() as folder,
        closing(trainer_class(settings, Path(folder), None)) as trainer,
    ):
        for step in range(1, steps + 1):
            began = time.process_time()
            trainer.collect(step)
            collected = time.process_time()
            turns = trainer.learn(step)["env_steps"]
            collecting += collected - began
            learning += time.process_time() - collected
    return 1000 * collecting / turns, 1000 * learning / turns


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--env", default="pz/Zork1-v0", help="a Jericho game")
    parser.add_argument("--turns", type=int, default=2000)
    options = parser.parse_args()
    torch.set_num_threads(1)
    steps = max(options.turns // TURNS_PER_STEP, 1)
    totals = {}
    print(f"{'preset':10} {'collect ms':>10} {'learn ms':>9} {'step ms':>8}")
    for preset in ("frontier", "quick"):
        milliseconds(preset, options.env, steps)
        collecting, learning = milliseconds(preset, options.env, steps)
        totals[preset] = collecting + learning
        print(f"{preset:10} {collecting:10.1f} {learning:9.1f} {totals[preset]:8.1f}")
    print(f"frontier / quick: {totals['frontier'] / totals['quick']:.2f}")


if __name__ == "__main__":
    main()
