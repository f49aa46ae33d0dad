"""Trains the planner from rewards alone in small games, and scores it beside its parts.

    python benchmarks/studies/from_rewards.py [GAME ...] [--seeds 41 42 43]

Run it from the repository's root. Each run adds a line to ``from_rewards.jsonl``, and is not
repeated while that is there. It then prints the percent won of all stored runs.
"""

from __future__ import annotations

import argparse
import json
import re
import tempfile
import time
from contextlib import closing
from pathlib import Path
from statistics import fmean
from typing import Any

from pz_agents import play_held_out
from pz_agents.algorithms import find_trainer
from pz_agents.priorzero.agent import PriorZeroAgent
from pz_agents.rollout import Limits
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import draws_plots, settings_of, train
from pz_envs.imports import collect_rarely

RESULTS = Path(__file__).with_suffix(".jsonl")
EPISODES = 100
PLAYERS = ("agent", "no search", "warm start", "untrained")
ABILITIES = {
    "Numbers": "amounts",
    "Chain": "chain",
    "Chance": "chance",
    "LateReward": "late_reward",
    "Memory": "memory",
    "Planning": "planning",
    "Prose": "prose",
    "Rule": "rule",
}
GAMES: dict[str, dict[str, Any]] = {
    "Garden": {"env": "{folder}/garden.py:Garden", "max_turns": 6},
    **{name: {"env": f"./benchmarks/games/{file}.py:{name}"} for name, file in ABILITIES.items()},
    "FrozenLake": {"env": "pz/FrozenLake-v0", "simulations": 16},
}
GAMES["FrozenLake-6"] = GAMES["FrozenLake"] | {"env_kwargs": {"size": 6}}
GAMES["Garden-MCTS"] = GAMES["Garden"] | {"simulations": 16}
GAMES["Taxi"] = {"env": "./benchmarks/games/first_win/taxi.py:Taxi", "max_turns": 50}
for name in "Courier", "Mechanic", "Sandwich":
    GAMES[name] = {"env": f"./benchmarks/games/first_win/{name.lower()}.py:{name}Env"}


def score(run: Path, settings: Any, **arguments: Any) -> float:
    """Return the percent won of held-out episodes, by an agent with these ``arguments``."""
    turns = settings.max_turns
    played = play_held_out(
        PriorZeroAgent(folder=str(run), **arguments),
        settings.env,
        EPISODES,
        env_kwargs=settings.env_kwargs,
        limits=Limits(turns=turns, invalid_streak=turns, repeats=turns),
        concurrency=32,
    )
    return round(100 * fmean(episode.success for episode in played), 1)


def measure(name: str, seed: int, folder: Path) -> dict[str, Any]:
    """Train in ``folder``, and return the run's line."""
    game, run, untrained = GAMES[name], folder / "run", folder / "untrained"
    tutorial = Path("docs/tutorial.md").read_text("utf-8")
    (folder / "garden.py").write_text(re.findall(r"# garden.py[^`]*", tutorial)[0], "utf-8")
    values = {"algorithm": "planner", "seed": seed}
    values |= game | {"env": game["env"].format(folder=folder), "verdict_episodes": 0}
    began = time.process_time()
    train(settings := settings_of(values), run)
    seconds = round(time.process_time() - began)
    with closing(find_trainer(settings)(settings, untrained, None)) as trainer:
        trainer.save(untrained)

    won = {
        "agent": score(run, settings),
        "no search": score(run, settings, simulations=1),
        "warm start": score(run, settings, mode="prior"),
        "untrained": score(untrained / "policy", settings, mode="prior"),
    }
    last = read_metrics(run / "metrics.jsonl")[-1]
    costs = {"episodes": last["episodes"], "turns": last["env_steps"], "cpu_seconds": seconds}
    return {"game": name, "seed": seed, **costs, "won": won}


def read_runs(name: str) -> list[dict[str, Any]]:
    """Return a game's stored lines, by seed."""
    runs = map(json.loads, RESULTS.read_text().splitlines() if RESULTS.exists() else ())
    return sorted((run for run in runs if run["game"] == name), key=lambda run: run["seed"])


def print_table() -> None:
    """Print a row for each game."""
    players = "PriorZero | By seed | No search | Warm start | Untrained"
    print(f"| Game | {players} | Episodes | Turns | CPU-s |")
    print("|---|---:|---|---:|---:|---:|---:|---:|---:|")
    for name in GAMES:
        if runs := read_runs(name):
            won = [[run["won"][player] for run in runs] for player in PLAYERS]
            cells = [name, *(f"{fmean(by_seed):.1f}" for by_seed in won)]
            cells.insert(2, ", ".join(f"{value:.0f}" for value in won[0]))
            for cost in "episodes", "turns", "cpu_seconds":
                cells.append(f"{fmean(run[cost] for run in runs):,.0f}")
            print(f"| {' | '.join(cells)} |")


def main() -> None:
    """Measure the runs that are missing."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("games", nargs="*", default=list(GAMES))
    parser.add_argument("--seeds", nargs="*", type=int, default=[41, 42, 43])
    arguments = parser.parse_args()
    draws_plots.set(False)
    collect_rarely()  # as the command line does
    for seed in arguments.seeds:
        for name in arguments.games:
            if seed not in (run["seed"] for run in read_runs(name)):
                with tempfile.TemporaryDirectory() as folder, RESULTS.open("a") as results:
                    print(json.dumps(measure(name, seed, Path(folder))), file=results)
    print_table()


if __name__ == "__main__":
    main()
