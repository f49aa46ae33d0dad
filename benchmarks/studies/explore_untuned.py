"""``explore`` on games that it was not tuned for, beside games that it was tuned for.

    python benchmarks/studies/explore_untuned.py                  # the table of what is stored
    python benchmarks/studies/explore_untuned.py --games hhgg zork1 [--seeds 0 1 2]

A cell is the best score that any step reached, in percent of the maximum, as the mean over seeds.
Runs are added to ``--store``, and those that it has are not made again. ``pz-envs data get
jericho`` does not download the untuned games; put their story files below ``$PZ_DATA/jericho/``.
"""

from __future__ import annotations

import argparse
import itertools
import json
import math
import statistics
import sys
from collections.abc import Sequence
from pathlib import Path

from planners import play

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests" / "support"))
from planner_runs import Run, percent, read

UNTUNED = ("hhgg", "hollywood", "planetfall")
"""No rule of the search was fitted to these. Their lists of commands were checked against their
walkthroughs once, which led to the rules for dark rooms and keypads."""
BUDGETS = (2_000, 10_000)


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
        if ("explore", game, seed) not in read(arguments.store):
            run = play("explore", game, seed, max(BUDGETS), math.inf)
            with arguments.store.open("a") as store:
                store.write(json.dumps(run) + "\n")
    print(table(list(read(arguments.store).values())))


if __name__ == "__main__":
    main()
