"""Switches each of the planner's mechanisms off in turn, in a game that it is meant for.

    python benchmarks/studies/planner_ablation.py [--seeds 10 11 12] [GAME ...]

Run it from the repository's root. It prints each seed's percent won of 100 held-out episodes, with
all mechanisms and without each. Runs are short, so that a slower start shows too.
"""

from __future__ import annotations

import argparse
import tempfile
from pathlib import Path
from statistics import fmean
from typing import Any

from pz_agents.planner.trainer import PlannerTrainer
from pz_agents.training.run import settings_of

DEV = {"env_kwargs": {"use_dev": True}, "max_turns": 20}
FOUR = {"env_kwargs": {"settings": {"num_rows": 5, "num_cols": 6}}}
SOKOBAN = {"env_kwargs": {"size": 6, "boxes": 1}, "max_turns": 15}

GAMES: dict[str, tuple[dict[str, Any], list[str]]] = {
    "Hanoi": ({"env": "pz/Hanoi-v0", "steps": 6}, ["kept_graph"]),
    "ConnectFour": (
        {"env": "pz/ConnectFour-v0", **FOUR, "steps": 6},
        ["chance_weight", "board_features", "drop_messages", "trace"],
    ),
    "GuessTheNumber": ({"env": "pz/GuessTheNumber-v0", "steps": 3}, ["refusal_penalty"]),
    "TWC1": (
        {"env": "pz/TWX-TWC1-v0", **DEV, "steps": 5},
        ["policy_loss", "count_tries", "repeat_penalty", "least_gap", "trace"],
    ),
    "MapReader": (
        {"env": "pz/TWX-MapReader-v0", **DEV, "steps": 8},
        ["revealed_tokens", "least_gap", "trace"],
    ),
    "PeckingOrder": (
        {"env": "pz/TWX-PeckingOrder-v0", **DEV, "steps": 10},
        ["reward_loss", "trace"],
    ),
    "Sokoban": (
        {"env": "pz/Sokoban-v0", **SOKOBAN, "steps": 18},
        ["imagined_steps", "optimism"],
    ),
    "LateReward": (
        {"env": "./benchmarks/games/late_reward.py:LateReward", "steps": 12},
        ["balance_decisions", "trace"],
    ),
    "EZPoints": (
        {"env": "pz/EZPoints-v0", "max_turns": 6, "steps": 14},
        ["ignore_losses", "withhold_defeats", "equations"],
    ),
}
"""The settings of each game, and the keys of `tuning` that are set to 0 in it."""


def train_and_score(values: dict[str, Any]) -> float:
    """Return the held-out success of a planner with these settings."""
    settings = settings_of({"algorithm": "planner", **values})
    with tempfile.TemporaryDirectory() as folder:
        trainer = PlannerTrainer(settings, Path(folder), None)
        for step in range(1, settings.steps + 1):
            trainer.collect(step)
            trainer.learn(step)
        episodes = trainer.play_held_out(range(100))
        trainer.close()
    return fmean(episode.success for episode in episodes)


def main() -> None:
    """Print a line for each game and mechanism."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("games", nargs="*", default=list(GAMES))
    parser.add_argument("--seeds", nargs="+", type=int, default=[10, 11, 12])
    arguments = parser.parse_args()
    for game in arguments.games:
        values, mechanisms = GAMES[game]
        for name in ("", *mechanisms):
            tuning = {name: 0} if name else {}
            runs = [values | {"tuning": tuning, "seed": seed} for seed in arguments.seeds]
            scores = " ".join(f"{100 * train_and_score(run):.0f}" for run in runs)
            print(f"{game:12} {f'without {name}' if name else 'with all':28} {scores}", flush=True)


if __name__ == "__main__":
    main()
