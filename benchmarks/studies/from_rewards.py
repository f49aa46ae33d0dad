"""Trains PriorZero from rewards alone, and scores it beside its warm start and the hand rule.

    python benchmarks/studies/from_rewards.py [GAME ...] [--seeds 21 22 23]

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
from typing import Any, NamedTuple

from pz_agents import play_held_out
from pz_agents.algorithms import find_trainer
from pz_agents.priorzero.agent import PriorZeroAgent
from pz_agents.rollout import Limits
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import draws_plots, settings_of, train
from pz_envs.imports import collect_rarely

RESULTS = Path(__file__).with_suffix(".jsonl")
PLAYERS = ("agent", "warm start", "untrained")


class Game(NamedTuple):
    """The settings that name a game, and the scored ``episodes`` of each of its ``splits``."""

    values: dict[str, Any]
    episodes: int = 100
    splits: tuple[str, ...] = ("",)


SHOP = {"source": "products_1000", "goals": "synthetic"}
ROOMS = {"size": 6, "boxes": 1, "split_by": "room"}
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
GAMES = {
    "ALFWorld": Game({"env": "pz/ALFWorld-v0"}, 134, ("valid_unseen",)),
    "WebShop": Game({"env": "pz/WebShop-v0", "env_kwargs": SHOP}, 500, ("test", "product_test")),
    "Sokoban": Game({"env": "pz/Sokoban-v0", "env_kwargs": ROOMS, "max_turns": 15}),
    "Garden": Game({"env": "{folder}/garden.py:Garden", "max_turns": 6}),
    **{
        name: Game({"env": f"./benchmarks/games/{file}.py:{name}"})
        for name, file in ABILITIES.items()
    },
}


def score(run: Path, settings: Any, split: str, episodes: int, mode: str) -> float:
    """Return the percent won of held-out episodes."""
    turns = settings.max_turns
    played = play_held_out(
        PriorZeroAgent(folder=str(run), mode=mode),
        settings.env,
        episodes,
        env_kwargs=settings.env_kwargs | ({"split": split} if split else {}),
        limits=Limits(turns=turns, invalid_streak=turns, repeats=turns),
        concurrency=32,
    )
    return round(100 * fmean(episode.success for episode in played), 1)


def measure(name: str, seed: int, folder: Path) -> dict[str, Any]:
    """Train in ``folder``, and return the run's line."""
    game, run, untrained = GAMES[name], folder / "run", folder / "untrained"
    tutorial = Path("docs/tutorial.md").read_text("utf-8")
    (folder / "garden.py").write_text(re.findall(r"# garden.py[^`]*", tutorial)[0], "utf-8")
    values = {"algorithm": "priorzero", "preset": "recommended", "language": "none", "seed": seed}
    values |= game.values | {"env": game.values["env"].format(folder=folder), "verdict_episodes": 0}
    began = time.process_time()
    train(settings := settings_of(values), run)
    seconds = round(time.process_time() - began)
    with closing(find_trainer(settings)(settings, untrained, None)) as trainer:
        trainer.save(untrained)

    last, won = read_metrics(run / "metrics.jsonl")[-1], {}
    searches = not last["warm_start/plays_alone"]
    for split in game.splits:
        tasks = settings, split, game.episodes
        whole = score(run, *tasks, "both")
        alone = score(run, *tasks, "prior") if searches else whole
        won[split] = dict(
            zip(PLAYERS, (whole, alone, score(untrained / "policy", *tasks, "prior")), strict=True)
        )
    costs = {"episodes": last["episodes"], "cpu_seconds": seconds}
    return {"game": name, "seed": seed, **costs, "searches": searches, "won": won}


def read_runs(name: str) -> list[dict[str, Any]]:
    """Return a game's stored lines, by seed."""
    runs = map(json.loads, RESULTS.read_text().splitlines() if RESULTS.exists() else ())
    return sorted((run for run in runs if run["game"] == name), key=lambda run: run["seed"])


def print_table() -> None:
    """Print a row for each game and split."""
    print("| Game | PriorZero | By seed | Warm start alone | Untrained | Episodes | CPU-seconds |")
    print("|---|---:|---|---:|---:|---:|---:|")
    for name, game in GAMES.items():
        runs = read_runs(name)
        for split in game.splits if runs else ():
            won = [[run["won"][split][player] for run in runs] for player in PLAYERS]
            cells = [f"{name}, `{split}`" if split else name, *(f"{fmean(one):.1f}" for one in won)]
            cells.insert(2, ", ".join(f"{value:.0f}" for value in won[0]))
            cells += [
                f"{fmean(run[key] for run in runs):,.0f}" for key in ("episodes", "cpu_seconds")
            ]
            print(f"| {' | '.join(cells)} |")


def main() -> None:
    """Measure the runs that are missing."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("games", nargs="*", default=list(GAMES))
    parser.add_argument("--seeds", nargs="*", type=int, default=[21, 22, 23])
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
