"""Measures what each part of PriorZero's variant `improve` adds, where tasks are ever new.

    python benchmarks/studies/improvement.py priorzero,frozen countdown,math --seeds 11,12,13
    python benchmarks/studies/improvement.py          # the table of the stored results

A run trains one row in one game, and scores its players on the tasks of the matrix `grid` (BabyAI:
of `pretrained`). It adds a line to improvement.jsonl, and a run that is there is not repeated.
`--tune KEY=VALUE ...` scores on other tasks, and stores nothing.
"""

from __future__ import annotations

import argparse
import itertools
import json
import tempfile
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import yaml
from scipy import stats

import pz_agents
from pz_agents.algorithms import find_trainer
from pz_agents.config import merge_settings
from pz_agents.models import load_model
from pz_agents.prompting.agents import ZeroShot
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.sdk.loading import RandomAgent
from pz_agents.settings import resolve
from pz_agents.types import Trajectory
from pz_agents.worldmodel.replay import Segment

RESULTS = Path(__file__).with_suffix(".jsonl")
CHECKPOINTS = (2, 6)
"""The steps after which the row `priorzero` is scored too."""


class Game(NamedTuple):
    """A game's settings and scored episodes, and how `grid` decodes a single reply there."""

    settings: dict[str, Any]
    episodes: int
    decoding: dict[str, Any]


WHOLE = {"choose": "whole", "temperature": 0.0, "max_new_tokens": 16}
GAMES = {
    "alfworld": Game({"env": "pz/ALFWorld-v0"}, 140, WHOLE),
    "webshop": Game(
        {
            "env": "pz/WebShop-v0",
            "env_kwargs": {"source": "products_1000", "goals": "synthetic"},
            "steps": 38,
        },
        200,
        {"choose": True, "temperature": 0.4, "max_new_tokens": 32},
    ),
    "countdown": Game(
        {
            "env": "pz/Countdown-v0",
            "env_kwargs": {"numbers": 3, "max_number": 20, "operators": "+-*"},
        },
        300,
        {"choose": False, "temperature": 1.0, "max_new_tokens": 256},
    ),
    "math": Game(
        {"env": "pz/Math-v0", "env_kwargs": {"level": 1}},
        300,
        {"choose": False, "temperature": 0.0, "max_new_tokens": 20},
    ),
    "scienceworld": Game(
        {"env": "pz/ScienceWorld-FindNonLivingThing-v0", "steps": 12, "episodes_per_step": 16},
        40,
        WHOLE,
    ),
    "babyai": Game(
        {
            "env": "pz/BabyAI-v0",
            "env_kwargs": {
                "levels": ["GoToLocalS8N7", "GoToObjDoor", "PickupDistDebug", "ActionObjDoor"]
            },
            "max_turns": 3,
            "steps": 6,
            "language": {"model": "HuggingFaceTB/SmolLM2-135M-Instruct", "template": "brief"},
            "language_learner": {"trained_layers": 8, "learning_rate": 6e-5},
            "root": {"temperature": 2.0},
        },
        80,
        WHOLE,
    ),
}
ROWS: dict[str, dict[str, Any]] = {
    "priorzero": {},
    "frozen": {"wm_llm_ratio": 1.0},
    "mcts": {"wm_llm_ratio": 1.0, "improve": {"head": False}},
    "shuffled": {},
    "long": {"steps": 64},
    "priorzero-ppo": {"algorithm": "priorzero-ppo"},
    "unizero": {"algorithm": "unizero", "variant": "new-tasks"},
    "grpo": {},
}


def shuffle_rewards(segments: list[Segment], rng: np.random.Generator) -> list[Segment]:
    """Pay each episode the return of a drawn one, at its last turn.

    The mean is taken off, or the discount would favour the short episodes, mostly the won ones.
    """
    returns = rng.permutation([sum(segment.rewards) for segment in segments])
    returns = (returns - returns.mean()).tolist()
    return [
        replace(segment, rewards=(*[0.0] * (len(segment.rewards) - 1), total))
        for segment, total in zip(segments, returns, strict=True)
    ]


def play(agent: Any, settings: Any, tasks: Sequence[int]) -> list[Trajectory]:
    """Let an agent play a run's held-out tasks."""
    turns = settings.max_turns
    played = play_held_out(
        agent,
        settings.env,
        tasks,
        env_kwargs=settings.env_kwargs,
        limits=Limits(turns=turns, invalid_streak=turns, repeats=turns),
        seed=settings.seed,
        concurrency=20,
    )
    return sorted(played, key=lambda episode: int(episode.key))


def measure_grpo(game: Game, settings: Any, tasks: Sequence[int], folder: Path) -> dict[str, Any]:
    """Train GRPO on as many episodes as the run of ``settings`` has."""
    shared = settings.model_dump(include={"env", "env_kwargs", "steps", "seed"})
    if settings.env == GAMES["math"].settings["env"]:
        shared["learning_rate"] = 2e-4  # the default rate is for batches of 128 episodes
    policy = pz_agents.train(
        algorithm="grpo",
        groups_per_step=settings.episodes_per_step // 4,
        group_size=4,
        verdict_episodes=0,
        out=folder / "run",
        **shared,
    )
    agent = ZeroShot(load_model(str(policy)), **game.decoding)
    return {"players": {"one reply": play(agent, settings, tasks)}}


def measure_search(
    row: str, game: Game, settings: Any, tasks: Sequence[int], folder: Path, *, is_tuning: bool
) -> dict[str, Any]:
    """Train a row that searches; return its players' episodes, and figures of its training."""
    rng = np.random.default_rng(settings.seed)
    parts = {"alter": lambda segments: shuffle_rewards(segments, rng)} if row == "shuffled" else {}
    is_main = row == "priorzero" and not is_tuning
    is_cheap = game is not GAMES["babyai"]
    players, seconds = {}, []
    with closing(find_trainer(settings)(settings, folder, None, **parts)) as trainer:
        if is_tuning and game is GAMES["alfworld"]:  # the training games are made already
            settings = settings.model_copy(update={"env_kwargs": {"split": "valid_unseen"}})
            trainer.games[0]._settings = settings
        if row == "unizero":
            players["random"] = play(RandomAgent(), settings, tasks)
        if is_main:
            players["prior"] = trainer.play_model_alone(tasks)
        if is_main and settings.max_turns == 1:
            players["first reply"] = play(
                ZeroShot(trainer.prior.model, **game.decoding), settings, tasks
            )
        elif is_main:
            players["step 0"] = trainer.play_held_out(tasks)
        for step in range(1, settings.steps + 1):
            began = time.process_time()
            trainer.collect(step)
            metrics = trainer.learn(step)
            seconds.append(round(time.process_time() - began, 2))
            if is_main and is_cheap and step in CHECKPOINTS:
                players[f"step {step}"] = trainer.play_held_out(tasks)
        players["search"] = trainer.play_held_out(tasks)
        if row in ("priorzero", "long"):
            players["taught"] = trainer.play_model_alone(tasks)
            if settings.max_turns == 1:
                players["one reply"] = play(
                    ZeroShot(trainer.prior.model, **game.decoding), settings, tasks
                )
    kept = ("trust/", "episodes", "env_steps", "train/llm_tried_turns")
    figures = {name: round(value, 3) for name, value in metrics.items() if name.startswith(kept)}
    return {"players": players, "step_seconds": seconds, **figures}


def measure(row: str, name: str, seed: int, tuned: list[str] | None) -> dict[str, Any]:
    """Return the line of one run. Scores are in whole percent, by task."""
    game = GAMES[name]
    given = {"algorithm": "priorzero", "variant": "improve", "steps": 16, "seed": seed}
    given |= game.settings
    given = merge_settings(given, ROWS[row])
    tasks = range(game.episodes)
    if tuned is not None and name == "alfworld":
        tasks = range(134)
    elif tuned is not None:
        tasks = range(game.episodes, 2 * game.episodes)
    for change in tuned or ():
        path, _, text = change.partition("=")
        value = yaml.safe_load(text)
        for key in reversed(path.split(".")):
            value = {key: value}
        given = merge_settings(given, value)
    settings = resolve(given, "settings")
    with tempfile.TemporaryDirectory() as folder:
        if row == "grpo":
            result = measure_grpo(game, settings, tasks, Path(folder))
        else:
            result = measure_search(
                row, game, settings, tasks, Path(folder), is_tuning=tuned is not None
            )
    players = result.pop("players")
    assert all(episode.status == "ok" for episodes in players.values() for episode in episodes)
    scores = {
        player: [round(100 * one.score_norm) for one in episodes]
        for player, episodes in players.items()
    }
    return {"row": row, "game": name, "seed": seed, **result, "scores": scores}


def read_results() -> list[dict[str, Any]]:
    """Return the stored lines."""
    return list(map(json.loads, RESULTS.read_text().splitlines())) if RESULTS.exists() else []


def print_table() -> None:
    """Print each player's mean, its seeds, and its gain with a 95 % interval over tasks."""
    scores = defaultdict(list)
    for line in read_results():
        for player, by_task in line["scores"].items():
            scores[line["game"], line["row"], player].append(by_task)
    for (game, row, player), seeds in sorted(scores.items()):
        table = np.array(seeds)
        text = f"{game:13}{row:14}{player:12}{table.mean():5.1f}"
        text += f", full score {100 * (table == 100).mean():3.0f}  seeds {table.mean(1).round(1)}"
        controls = (
            [("unizero", "random")]
            if row == "unizero"
            else [("priorzero", "prior"), ("grpo", "one reply")]
        )
        for control in controls:
            if (game, *control) in scores and control != (row, player):
                gains = table.mean(0) - np.mean(scores[game, *control], axis=0)
                margin = stats.t.ppf(0.975, len(gains) - 1) * stats.sem(gains)
                text += f"  over {' '.join(control)} {gains.mean():+.1f} ± {margin:.1f}"
        print(text)


def main() -> None:
    """Measure the runs that are missing, or print the table."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("rows", nargs="?", help=",".join(ROWS))
    parser.add_argument("games", nargs="?", default="alfworld", help=",".join(GAMES))
    parser.add_argument("--seeds", default="11,12,13")
    parser.add_argument("--tune", nargs="*", metavar="KEY=VALUE")
    args = parser.parse_args()
    if not args.rows:
        print_table()
        return
    seeds = map(int, args.seeds.split(","))
    for run in itertools.product(args.rows.split(","), args.games.split(","), seeds):
        if args.tune is None and run in [(x["row"], x["game"], x["seed"]) for x in read_results()]:
            continue
        line = measure(*run, args.tune)
        if args.tune is None:
            with RESULTS.open("a") as file:
                file.write(json.dumps(line, separators=(",", ":")) + "\n")
        means = {
            player: round(float(np.mean(scores)), 1) for player, scores in line["scores"].items()
        }
        print(
            line | {"scores": means, "step_seconds": round(sum(line.get("step_seconds", ())))},
            flush=True,
        )


if __name__ == "__main__":
    main()
