"""``explore`` on games that it was not tuned for, beside games that it was tuned for.

    python benchmarks/studies/explore_untuned.py                  # the table of what is stored
    python benchmarks/studies/explore_untuned.py --games hhgg zork1 [--seeds 0 1 2]

A cell is the best score that any step reached, in percent of the maximum, as the mean over seeds.
Runs are added to ``--store``, and those that it has are not made again. ``pz-envs data get
jericho`` does not download the untuned games; put their story files below ``$PZ_DATA/jericho/``.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import statistics
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from pz_agents.baselines.explore import Explorer
from pz_envs.jericho.env import JerichoEnv
from pz_envs.jericho.games import find_game

UNTUNED = ("hhgg", "hollywood", "planetfall")
"""No rule of the search was fitted to these. Their lists of commands were checked against their
walkthroughs once, which led to the rules for dark rooms and keypads."""
BUDGETS = (2_000, 10_000)

Run = dict[str, Any]
"""Game, seed, steps, seconds, the best commands, and ``rises``: each best score with its step."""


class Spent(BaseException):
    """The budget is used up; the explorer must not catch this."""


class Counted(JerichoEnv):
    """A game that keeps the record of a run, and stops at its budget."""

    def __init__(self, run: Run, steps: int) -> None:
        self.run, self._most = run, steps
        super().__init__(run["game"], isolated=False)

    def _start(self, seed: int, options: Any) -> Any:
        if not self.run["steps"]:
            return super()._start(seed, options)
        memory = self.commands_memory()
        outcome = super()._start(seed, options)
        self.commands_memory(memory)  # a new episode need not search for commands anew
        return outcome

    def _advance(self, command: str) -> Any:
        if self.run["steps"] >= self._most:
            raise Spent
        self.run["steps"] += 1
        return super()._advance(command)

    def _outcome_of(self, report: Any, before: float) -> Any:
        rises = self.run["rises"]
        if not rises or report.score > rises[-1][1]:
            rises.append([self.run["steps"], report.score])
        return super()._outcome_of(report, before)


def play(game: str, seed: int, steps: int) -> Run:
    """Explore for so many environment steps, and return the record."""
    run: Run = {"game": game, "seed": seed, "steps": 0, "rises": []}
    began = time.process_time()
    with Counted(run, steps) as env:
        env.reset(seed=seed)
        explorer = Explorer(env, seed)
        with contextlib.suppress(Spent):
            explorer.run(2**62)
    seconds = round(time.process_time() - began, 1)
    return run | {"commands": explorer.best.script(), "seconds": seconds}


def read(store: Path) -> dict[tuple[str, int], Run]:
    """Return the stored runs by game and seed."""
    lines = store.read_text().splitlines() if store.exists() else []
    return {(run["game"], run["seed"]): run for run in map(json.loads, lines)}


def percent(runs: Sequence[Run], budget: int) -> float:
    """Return the mean over runs of the best score within a budget, in percent of the maximum."""
    best = [max(score for step, score in run["rises"] if step <= budget) for run in runs]
    return 100 * statistics.mean(best) / find_game(runs[0]["game"]).max_score


def table(runs: Sequence[Run]) -> str:
    """Return a row for each game, and the median of the untuned and of the tuned games."""
    budgets = " | ".join(f"{budget:,} steps" for budget in BUDGETS)
    lines = [f"| game | {budgets} | points by seed |", "|---|" + "---:|" * len(BUDGETS) + "---|"]
    for group, untuned in (("untuned", True), ("tuned", False)):
        rows = {}
        for game in sorted({run["game"] for run in runs if (run["game"] in UNTUNED) == untuned}):
            own = sorted((run for run in runs if run["game"] == game), key=lambda run: run["seed"])
            points = ", ".join(str(run["rises"][-1][1]) for run in own)
            rows[game] = ([percent(own, budget) for budget in BUDGETS], points)
        if rows:
            columns = zip(*(scores for scores, _ in rows.values()), strict=True)
            rows[f"**median, {group}**"] = ([statistics.median(each) for each in columns], "")
        for name, (scores, points) in rows.items():
            lines.append(f"| {name} | {' | '.join(f'{x:.1f}' for x in scores)} | {points} |")
    return "\n".join(lines)


def main() -> None:
    """Make the runs that are asked for and not stored, then print the table."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--games", nargs="+", default=[])
    parser.add_argument("--seeds", nargs="+", type=int, default=[0, 1, 2])
    parser.add_argument("--store", type=Path, default=Path(__file__).with_suffix(".jsonl"))
    arguments = parser.parse_args()
    for seed, game in itertools.product(arguments.seeds, arguments.games):
        if (game, seed) not in read(arguments.store):
            run = play(game, seed, max(BUDGETS))
            with arguments.store.open("a") as store:
                store.write(json.dumps(run) + "\n")
    print(table(list(read(arguments.store).values())))


if __name__ == "__main__":
    main()
