"""PriorZero against UniZero on real games: environment steps to the same score.

Three players have UniZero's preset ``quick`` and differ in the prior at the search's root: none; a
toy language model taught on the walkthroughs of other games; the same model after it has also
imitated what ``explore`` found in this game, whose steps count as turns. No prior learns on.
Prints, a game, the mean gain in score of the collected episodes, and the turns after which a
step's mean first reaches UniZero's best of the same seed. Games need their story files.

    python benchmarks/studies/priorzero_learning.py [--games NAME...] [--seeds N] [--steps N]
        [--out FOLDER]

The same command goes on from what ``--out`` holds.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import torch
from planners import Counted, prior_for

from pz_agents.explore import Explorer
from pz_agents.models.transformers import TransformersModel
from pz_agents.priorzero.settings import PriorZeroSettings
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import train
from pz_agents.unizero.root_prior import PriorInput
from pz_agents.unizero.settings import UniZeroSettings

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests" / "support"))
from walkthrough_prior import Lesson, WarmupRecipe, teach

GAMES = ("detective", "pentari", "zork1")

EXPLORED = 300
"""Steps of ``explore`` before its best script is taught."""

Curve = Sequence[Mapping[str, Any]]


def curve(env: str, seed: int, steps: int, model: Path | None, folder: Path) -> Curve:
    """Train, and return the metrics of each step."""
    common = {"preset": "quick", "env": env, "seed": seed, "steps": steps, "eval_episodes": 0}
    settings = UniZeroSettings.model_validate(common)
    if model is not None:
        # A prior and nothing else: the world model, search and amount of play are UniZero's.
        same = settings.model_dump(
            include={"episodes_per_step", "slots", "replay_ratio", "replay", "network", "learner"}
        )
        settings = PriorZeroSettings.model_validate(
            common
            | same
            | {
                "search": settings.search.model_dump(),
                "language": {"model": str(model), "history": 0},
                "language_learner": None,
                "phase": "parallel",
                "wm_llm_ratio": 1.0,
            }
        )
    train(settings, folder)
    return [each for each in read_metrics(folder / "metrics.jsonl") if each["step"] <= steps]


def teach_finds(game: str, seed: int, folder: Path) -> int:
    """Write a prior that has imitated the best script of ``explore``; return the steps taken."""
    Counted.run = {"game": game, "steps": 0, "rises": []}
    with Counted(admissible_commands=False) as env:
        env.reset(seed=seed)
        script = Explorer(env, seed).run(EXPLORED).script()
        (text, info), lessons = env.reset(seed=seed), []
        for command in script:
            if command in (commands := env.list_commands() or ()):
                moment = PriorInput(text, info["instruction"], commands)
                lessons.append(Lesson(moment, commands.index(command)))
            text, *_ = env.step(command)
    model = TransformersModel(prior_for(game), device="cpu")
    teach(model, lessons, WarmupRecipe(epochs=20, seed=seed))
    model.save(folder)
    return int(Counted.run["steps"])


def report(game: str, curves: Mapping[str, Sequence[Curve]]) -> None:
    """Print one game's rows, with a figure for each seed."""
    marks = [max(line["reward"] for line in each) for each in curves["none"]]
    for name, found in curves.items():
        gains = [f"{np.mean([line['reward'] for line in each]):.1f}" for each in found]
        turns = [
            next((f"{line['env_steps']:.0f}" for line in each if line["reward"] >= mark), "never")
            for each, mark in zip(found, marks, strict=True)
        ]
        print(f"| {game} | {name} | {' / '.join(gains)} | {' / '.join(turns)} |", flush=True)


def main() -> None:
    """Train all runs and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--games", nargs="+", default=GAMES)
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--steps", type=int, default=5)
    parser.add_argument("--out", type=Path)
    options = parser.parse_args()
    torch.set_num_threads(1)
    out = options.out or Path(tempfile.mkdtemp(prefix="priorzero_"))
    print("| game | prior | gain an episode | turns to UniZero's best |\n|---|---|---|---|")
    for game in options.games:
        curves: dict[str, list[Curve]] = {}
        for seed in range(options.seeds):
            folder = out / f"{game}-{seed}"
            explored = teach_finds(game, seed, folder / "model")
            for name, prior, before in (
                ("none", None, 0),
                ("other games", Path(prior_for(game)), 0),
                ("own finds", folder / "model", explored),
            ):
                found = curve("planners:Counted", seed, options.steps, prior, folder / name)
                counted = [{**line, "env_steps": line["env_steps"] + before} for line in found]
                curves.setdefault(name, []).append(counted)
        report(game, curves)


if __name__ == "__main__":
    main()
