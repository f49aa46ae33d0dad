"""Trains the six methods in small games of a user's own, with their defaults.

    python benchmarks/studies/own_games.py [GAME ...] [--methods grpo raft] [--seeds 61] [--long]

Run it from the repository's root. Each run adds a line to ``own_games.jsonl`` as it ends, and is
not repeated while that is there. It then prints all stored runs; `--seeds` without a number only
prints. `--long` trains four times the usual steps, without an early stop.
"""

from __future__ import annotations

import argparse
import itertools
import json
import re
import tempfile
import time
from pathlib import Path
from statistics import fmean
from typing import Any

from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import draws_plots, settings_of, train
from pz_envs.imports import collect_rarely

RESULTS = Path(__file__).with_suffix(".jsonl")
LONG_FACTOR = 4
WINDOW = 20
"""Steps over which the wins of training are averaged."""

METHODS = {
    "grpo": "GRPO",
    "opmd": "OPMD",
    "raft": "RAFT",
    "r3l": "R3L",
    "unizero": "UniZero",
    "planner": "Planner",
}
GAMES = {
    "Boxes": "./benchmarks/games/boxes.py:Boxes",
    "Garden": "{folder}/garden.py:Garden",
    "Sandwich": "./benchmarks/games/first_win/sandwich.py:SandwichEnv",
    "Courier": "./benchmarks/games/first_win/courier.py:CourierEnv",
    **{
        name: f"./benchmarks/games/look_up.py:{name}"
        for name in ("Pharmacy", "Library", "Wires", "PostOffice")
    },
}
BEST = 100
"""The percent won by the best play: every task of these games can be won within its turn limit."""


def measure(game: str, method: str, seed: int, is_long: bool, folder: Path) -> dict[str, Any]:
    """Train in ``folder``, and return the figures of the run's verdict."""
    tutorial = Path("docs/tutorial.md").read_text("utf-8")
    (folder / "garden.py").write_text(re.findall(r"# garden.py[^`]*", tutorial)[0], "utf-8")
    env = GAMES[game].format(folder=folder)
    values = {"algorithm": method, "env": env, "seed": seed}
    began = time.process_time()
    settings = settings_of(values)
    if is_long:
        settings = settings_of(values | {"steps": LONG_FACTOR * settings.steps})
    verdict = train(settings, folder / "run").verdict
    seconds = round(time.process_time() - began)
    assert verdict is not None
    (comparison,) = verdict.comparisons
    wins = [line.get("success") or 0.0 for line in read_metrics(folder / "run" / "metrics.jsonl")]
    return {
        "won": round(100 * comparison.shares["after_success"], 1),
        "random": round(100 * comparison.shares["random_success"], 1),
        "beats_random": comparison.over_random > 0,
        "steps": verdict.step,
        "cpu_seconds": seconds,
        "training": [round(100 * fmean(wins[n : n + WINDOW])) for n in range(0, len(wins), WINDOW)],
    }


def read_runs(**wanted: Any) -> list[dict[str, Any]]:
    """Return the stored lines that have the ``wanted`` values, by seed."""
    runs = map(json.loads, RESULTS.read_text().splitlines() if RESULTS.exists() else ())
    chosen = (run for run in runs if wanted.items() <= run.items())
    return sorted(chosen, key=lambda run: run["seed"])


def print_table() -> None:
    """Print a row for each game, with the percent won of each seed."""
    columns = [(method, False) for method in METHODS]
    columns.insert(1, ("grpo", True))
    names = [METHODS[method] + f", {LONG_FACTOR} times as long" * long for method, long in columns]
    print(f"| Game | Random | {' | '.join(names)} | Best | GRPO's CPU-s |")
    print("|---|" + "---:|" * (len(columns) + 3))
    for game in GAMES:
        cells = [game, *(f"{run['random']:.0f}" for run in read_runs(game=game)[:1])]
        cells += [""] * (2 - len(cells))
        for method, is_long in columns:
            runs = read_runs(game=game, method=method, long=is_long)
            cells.append(", ".join(f"{run['won']:.0f}" for run in runs))
        seconds = [run["cpu_seconds"] for run in read_runs(game=game, method="grpo", long=False)]
        print(f"| {' | '.join(cells)} | {BEST} | {max(seconds, default='')} |")


def main() -> None:
    """Measure the runs that are missing."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("games", nargs="*", default=list(GAMES))
    parser.add_argument("--methods", nargs="+", choices=METHODS, default=list(METHODS))
    parser.add_argument("--seeds", nargs="*", type=int, default=[61])
    parser.add_argument("--long", action="store_true")
    arguments = parser.parse_args()
    draws_plots.set(False)
    collect_rarely()  # as the command line does
    for game, method, seed in itertools.product(
        arguments.games, arguments.methods, arguments.seeds
    ):
        run = {"game": game, "method": method, "seed": seed, "long": arguments.long}
        if not read_runs(**run):
            with tempfile.TemporaryDirectory() as folder:
                run |= measure(game, method, seed, arguments.long, Path(folder))
            with RESULTS.open("a") as results:
                print(json.dumps(run), file=results)
    print_table()


if __name__ == "__main__":
    main()
