"""Teaches SmolLM2-135M in ALFWorld without hindsight labels: the warm start itself is the tutor.

    python benchmarks/studies/without_hindsight.py [--seed 32] [--out runs/without-hindsight]

All else is as in the row "SmolLM2 taught" of the table `from-rewards`. It takes 50 CPU-minutes.
"""

from __future__ import annotations

import argparse
from pathlib import Path
from unittest.mock import patch

import pz_agents
from pz_agents.priorzero.text import phases
from pz_agents.priorzero.text.with_model import TaughtPlannerTrainer
from pz_agents.rollout import Limits

ENV = "pz/ALFWorld-v0"
GAMES = 67
LIMITS = Limits(turns=50, invalid_streak=5, repeats=5)


def teach(seed: int, run: Path) -> None:
    """Train in ``run``, without the trials and the guided search, which leave the model alone."""
    with patch.object(phases, "fit_tutor", lambda play, teacher, policy, settings: policy):
        pz_agents.train(
            algorithm="priorzero",
            preset="recommended",
            env=ENV,
            model="HuggingFaceTB/SmolLM2-135M-Instruct",
            seed=seed,
            max_turns=LIMITS.turns,
            verdict_episodes=0,
            teaching={"trial": False, "fair_trial": False, "guided_steps": 0},
            out=run,
        )


def main() -> None:
    """Teach the model, and print how it plays the first half of the unseen games alone."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--seed", type=int, default=32)
    parser.add_argument("--out", type=Path, default=Path("runs/without-hindsight"))
    given = parser.parse_args()
    teach(given.seed, given.out)
    agent = TaughtPlannerTrainer.player(given.out, mode="zeroshot")
    wins = []
    for episode in pz_agents.play_held_out(
        agent, ENV, GAMES, env_kwargs={"split": "valid_unseen"}, limits=LIMITS, concurrency=14
    ):
        wins.append(episode.success)
        outcome = "won" if episode.success else "lost"
        print(f"{episode.task_id}: {outcome} in {len(episode.steps)} turns", flush=True)
    print(f"won {sum(wins)} of {len(wins)}")


if __name__ == "__main__":
    main()
