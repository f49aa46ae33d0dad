"""Compares PriorZero from rewards with and without `warm_start.clear_lead`.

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
SOLVED = 90
"""The percent of held-out episodes that solves a small game."""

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


def measure(name: str, seed: int, clear_lead: bool, folder: Path) -> dict[str, Any]:
    """Train in ``folder``, and return the run's line."""
    values = {"algorithm": "priorzero", "preset": "recommended", "language": "none", "seed": seed}
    values |= (SMALL | LARGE)[name] | {"warm_start": {"clear_lead": clear_lead}}
    settings = settings_of(values | {"verdict_episodes": 0})
    began = time.process_time()
    train(settings, folder)
    seconds = round(time.process_time() - began)
    env_kwargs = {**settings.env_kwargs, **SCORED_SPLITS.get(name, {})}
    won = score(folder, settings.model_copy(update={"env_kwargs": env_kwargs}))
    return {
        "game": name,
        "seed": seed,
        "clear_lead": clear_lead,
        "won": won,
        "cpu_seconds": seconds,
    }


def read_scores(name: str, clear_lead: bool) -> dict[int, float]:
    """Return the percent won of a game's stored runs, by seed."""
    runs = map(json.loads, RESULTS.read_text().splitlines() if RESULTS.exists() else ())
    chosen = (run for run in runs if (run["game"], run["clear_lead"]) == (name, clear_lead))
    return dict(sorted((run["seed"], run["won"]) for run in chosen))


def print_table() -> None:
    """Print a row for each game, with the seeds that both rules have."""
    print("| Game | Seeds | Any lead | Solved | Clear lead | Solved |")
    print("|---|---|---|---:|---|---:|")
    for name in SMALL | LARGE:
        arms = [read_scores(name, clear_lead) for clear_lead in (False, True)]
        if seeds := [seed for seed in arms[0] if seed in arms[1]]:
            cells = [name, ", ".join(map(str, seeds))]
            for arm in arms:
                solved = sum(arm[seed] >= SOLVED for seed in seeds)
                cells.append(", ".join(f"{arm[seed]:.0f}" for seed in seeds))
                cells.append(f"{solved} of {len(seeds)}" if name in SMALL else "")
            print(f"| {' | '.join(cells)} |")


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
        for seed, clear_lead in itertools.product(seeds, (True, False)):
            if seed not in read_scores(name, clear_lead):
                with tempfile.TemporaryDirectory() as folder, RESULTS.open("a") as results:
                    print(json.dumps(measure(name, seed, clear_lead, Path(folder))), file=results)
    print_table()


if __name__ == "__main__":
    main()
