"""What the search for missing commands adds to Go-Explore: `recommended` against `adventure`.

The search was developed on Deephome, with the training seeds 100 and 101. Five other stories and
the seeds were fixed before any of them ran. The script writes stalled_adventures.jsonl, and prints
the best scores of training. It needs the stories in ``PZ_DATA``.

    python benchmarks/studies/stalled_adventures.py
"""

from __future__ import annotations

import itertools
import json
import tempfile
from pathlib import Path

from pz_agents import train
from pz_agents.training.metrics import read_metrics

RESULTS = Path(__file__).with_suffix(".jsonl")
STEPS = {"Deephome": 5, "Detective": 3, "Pentari": 3, "Library": 3, "Omniquest": 3, "Inhumane": 3}
STEPS["Zork1"] = 3  # added afterwards, since the search found nothing in those five
PRESETS = ("recommended", "adventure")
SEEDS = (0, 1, 2)


def measure(story: str, preset: str, seed: int) -> dict[str, object]:
    """Train with the game's fixed seed; return the scores, and the counts of searches and finds."""
    with tempfile.TemporaryDirectory() as folder:
        train(
            algorithm="go-explore",
            preset=preset,
            env=f"pz/{story}-v0",
            env_kwargs={"fixed_seed": True, "isolated": False},
            steps=STEPS[story],
            seed=seed,
            verdict_episodes=0,
            out=folder,
        )
        last = read_metrics(Path(folder, "metrics.jsonl"))[-1]
    return {
        "story": story,
        "preset": preset,
        "seed": seed,
        "turns": last["env_steps"],
        "best": last["frontier/best_score"],
        "evaluation": last["evaluator_step/reward_mean"],
        "searches": last.get("frontier/full_searches", 0),
        "found": last.get("frontier/missing_commands", 0),
    }


def main() -> None:
    """Make all runs, and report them."""
    with RESULTS.open("w", encoding="utf-8", buffering=1) as results:
        for story, preset in itertools.product(STEPS, PRESETS):
            rows = [measure(story, preset, seed) for seed in SEEDS]
            results.writelines(f"{json.dumps(row)}\n" for row in rows)
            print(story, preset, *(row["best"] for row in rows), flush=True)


if __name__ == "__main__":
    main()
