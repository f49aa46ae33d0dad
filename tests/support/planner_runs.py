"""Reads, replays and tabulates the stored runs of ``benchmarks/studies/planners.py``."""

from __future__ import annotations

import json
import statistics
from collections.abc import Sequence
from importlib import resources
from pathlib import Path
from typing import Any

from pz_envs.jericho.env import JerichoEnv
from pz_envs.jericho.games import find_game

PLAYERS = (
    "random", "mcts-exact", "mcts-fast", "mcts", "explore", "explore+prior", "unizero", "priorzero"
)  # fmt: skip

BUDGETS = (1_000, 10_000, 100_000)

STORE = Path(__file__).resolve().parents[2] / "benchmarks" / "studies" / "planners.jsonl"


Run = dict[str, Any]
"""Player, game, seed, steps, seconds, and ``rises``: each new best score with its step."""


def env_id(game: str) -> str:
    """Return the id of a game's environment."""
    return f"pz/{game.capitalize()}-v0"


def replay(run: Run) -> float:
    """Return the score that a run's script leads to in a new engine."""
    with JerichoEnv(run["game"]) as env:
        _, info = env.reset(seed=run["seed"])
        for command in run["commands"]:
            *_, info = env.step(command)
    return float(info["score"])


def read(store: Path) -> dict[tuple[str, str, int], Run]:
    """Return the longest run of each player, game and seed."""
    lines = store.read_text().splitlines() if store.exists() else []
    runs = sorted(map(json.loads, lines), key=lambda run: run["steps"])
    return {(run["player"], run["game"], run["seed"]): run for run in runs}


def published(game: str) -> tuple[float, str]:
    """Return the best figure that pz knows of a game, in percent, and whose it is."""
    name, figures = env_id(game), []
    for table in json.loads(resources.files("pz_bench").joinpath("anchors.json").read_text()):
        scale = 100 / find_game(game).max_score if table["unit"] == "points" else 1
        rows = table["rows"].items()
        figures += [(row[name] * scale, who) for who, row in rows if row.get(name) is not None]
    # More than all points is a misread score counter.
    return max((figure for figure in figures if round(figure[0], 6) <= 100), default=(0.0, ""))


def percent(runs: Sequence[Run], budget: int) -> float:
    """Return the mean over runs of the best score within a budget, in percent of the greatest."""
    best = [max(score for step, score in run["rises"] if step <= budget) for run in runs]
    return 100 * statistics.mean(best) / find_game(runs[0]["game"]).max_score


def table(runs: Sequence[Run], budget: int) -> str:
    """Return a row a game, and bounds of the median for players that have played most."""
    runs = [run for run in runs if run["budget"] >= budget]
    games = sorted({run["game"] for run in runs})
    columns = [["game", *games, "median", "above published"]]
    for player in PLAYERS:
        cells, lows, highs, above = [], [], [], 0
        for game in games:
            own = [run for run in runs if (run["player"], run["game"]) == (player, game)]
            if not own:
                cells.append("")
                continue
            score, cut = percent(own, budget), any(run["steps"] < budget for run in own)
            cells.append(f"{'≥ ' * cut}{score:.1f}" + f" ({len(own)})" * (len(own) > 1))
            lows.append(score)
            highs.append(100.0 if cut else score)
            above += round(score, 1) > round(published(game)[0], 1)
        if lows:
            absent = len(games) - len(lows)
            ends = (lows + [0.0] * absent, highs + [100.0] * absent)
            bounds = dict.fromkeys(f"{statistics.median(each):.1f}" for each in ends)
            median = " to ".join(bounds) if absent < len(lows) else ""
            columns.append([player, *cells, median, f"{above} of {len(lows)}"])
    known = [published(game) for game in games]
    middle = f"{statistics.median(score for score, _ in known):.1f}"
    columns.append(
        ["published", *(f"{score:.1f} {who}" if score else "0" for score, who in known), middle, ""]
    )
    head, *rows = (f"| {' | '.join(row)} |" for row in zip(*columns, strict=True))
    return "\n".join([head, "|---|" + "---:|" * (len(columns) - 2) + "---|", *rows])


def tables(runs: Sequence[Run]) -> str:
    """Return a table for each budget that was run."""
    most = max((run["budget"] for run in runs), default=0)
    budgets = sorted({*(each for each in BUDGETS if each < most), most} - {0})
    return "\n\n".join(f"### {each:,} steps\n\n{table(runs, each)}" for each in budgets)
