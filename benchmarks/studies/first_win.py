"""Adds `warm_start.clear_lead`, then `tuning.imitate_above_mean`, to PriorZero from rewards.

    python benchmarks/studies/first_win.py [GAME ...] [--seeds 44 45]

Run it from the repository's root. The large games need `pz-envs data get alfworld webshop`. Each
run adds a line to ``first_win.jsonl``, and is not repeated while that is there. It then prints all
stored runs; `--seeds` without a number only prints.
"""

from __future__ import annotations

import argparse
import itertools
import json
import tempfile
import time
from pathlib import Path
from typing import Any

from from_rewards import GAMES, score

from pz_agents.training.run import draws_plots, settings_of, train
from pz_envs.imports import collect_rarely

RESULTS = Path(__file__).with_suffix(".jsonl")
ARMS = {"Neither": (False, False), "Clear lead": (True, False), "Both": (True, True)}
"""The values of the two settings. `recommended` has both."""

SMALL_SEEDS, LARGE_SEEDS = (44, 45, 46, 47, 48), (44, 45, 46)
SMALL = {name: GAMES[name] for name in ("Sandwich", "Mechanic", "Courier", "Taxi")}
PRODUCTS = {"source": "products_1000", "goals": "synthetic"}
ROOMS = {"size": 6, "boxes": 1, "split_by": "room"}
LARGE: dict[str, dict[str, Any]] = {
    "ALFWorld": {"env": "pz/ALFWorld-v0", "max_turns": 50},
    "WebShop": {"env": "pz/WebShop-v0", "max_turns": 15, "env_kwargs": PRODUCTS},
    "Sokoban": {"env": "pz/Sokoban-v0", "max_turns": 15, "env_kwargs": ROOMS},
}
SCORED_SPLITS = {"ALFWorld": {"split": "valid_unseen"}}


def measure(name: str, seed: int, arm: str, folder: Path) -> dict[str, Any]:
    """Train in ``folder``, and return the run's line."""
    clear_lead, above_mean = ARMS[arm]
    values = {"algorithm": "priorzero", "preset": "recommended", "language": "none", "seed": seed}
    values |= (SMALL | LARGE)[name] | {"warm_start": {"clear_lead": clear_lead}}
    values |= {"tuning": {"imitate_above_mean": above_mean}}
    settings = settings_of(values | {"verdict_episodes": 0})
    began = time.process_time()
    train(settings, folder)
    seconds = round(time.process_time() - began)
    env_kwargs = {**settings.env_kwargs, **SCORED_SPLITS.get(name, {})}
    won = score(folder, settings.model_copy(update={"env_kwargs": env_kwargs}))
    return {"game": name, "seed": seed, "arm": arm, "won": won, "cpu_seconds": seconds}


def read_scores(name: str, arm: str) -> dict[int, float]:
    """Return the percent won of a game's stored runs, by seed."""
    runs = map(json.loads, RESULTS.read_text().splitlines() if RESULTS.exists() else ())
    chosen = (run for run in runs if (run["game"], run["arm"]) == (name, arm))
    return dict(sorted((run["seed"], run["won"]) for run in chosen))


def print_table() -> None:
    """Print a row for each game, with the scores in the order of their seeds."""
    print(f"| Game | {' | '.join(ARMS)} |")
    print("|---" * (len(ARMS) + 1) + "|")
    for name in SMALL | LARGE:
        cells = [", ".join(f"{won:.0f}" for won in read_scores(name, arm).values()) for arm in ARMS]
        print(f"| {name} | {' | '.join(cells)} |")


def main() -> None:
    """Measure the runs that are missing."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("games", nargs="*", default=list(SMALL | LARGE))
    parser.add_argument("--seeds", nargs="*", type=int)
    arguments = parser.parse_args()
    draws_plots.set(False)
    collect_rarely()  # as the command line does
    for name in arguments.games:
        seeds = arguments.seeds
        if seeds is None:
            seeds = SMALL_SEEDS if name in SMALL else LARGE_SEEDS
        for seed, arm in itertools.product(seeds, ARMS):
            if seed not in read_scores(name, arm):
                with tempfile.TemporaryDirectory() as folder, RESULTS.open("a") as results:
                    print(json.dumps(measure(name, seed, arm, Path(folder))), file=results)
    print_table()


if __name__ == "__main__":
    main()
