"""Do its own wins, shown as examples, help a frozen model? `own-examples` against its own start.

The tasks are those of the preset `smollm2-babyai`: one command for a BabyAI mission. Each seed is
a whole run of learning, and is scored greedily on the same test tasks. Prints a line for each seed;
``own_examples.jsonl`` has those of this command:

    python benchmarks/studies/own_examples.py --out runs/own-examples
"""

from __future__ import annotations

import argparse
import json
from pathlib import Path

from pz_agents import train
from pz_agents.training.metrics import read_metrics

LEVELS = ["GoToLocalS8N7", "GoToObjDoor", "PickupDistDebug", "ActionObjDoor"]


def main() -> None:
    """Train and judge each seed; the same command resumes."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--out", type=Path, required=True)
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-135M-Instruct")
    parser.add_argument("--seeds", type=int, nargs="+", default=[0, 1, 2])
    parser.add_argument("--steps", type=int, default=3)
    parser.add_argument("--tests", type=int, default=100)
    arguments = parser.parse_args()
    for seed in arguments.seeds:
        run = arguments.out / f"seed-{seed}"
        verdict = train(
            algorithm="learn",
            model=arguments.model,
            env="pz/BabyAI-v0",
            env_kwargs={"levels": LEVELS},
            agent_kwargs={"template": "brief", "choose": "whole", "examples": 4},
            max_turns=1,
            steps=arguments.steps,
            episodes_per_step=24,
            verdict_episodes=arguments.tests,
            seed=seed,
            out=run,
        ).verdict
        assert verdict is not None
        stored = json.loads((run / "verdict.json").read_bytes())
        before, after = (stored[key]["pz/BabyAI-v0"]["success"] for key in ("before", "after"))
        changes = [new - old for old, new in zip(before, after, strict=True)]
        row = {
            "seed": seed,
            "wins": read_metrics(run / "metrics.jsonl")[-1]["agent/wins"],
            **{name: value for name, value in verdict.metrics().items() if "success" in name},
            "gained": changes.count(1),
            "lost": changes.count(-1),
            "verdict": verdict.comparisons[0].headline(),
        }
        print(json.dumps(row), flush=True)


if __name__ == "__main__":
    main()
