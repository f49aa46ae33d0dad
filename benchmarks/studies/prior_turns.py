"""Turns and flawless wins in TWC, of the table ``priors``, and what pretraining adds to them.

A win is flawless if the score never fell. Intervals are 95 % t intervals over training seeds, so
they hold for these 100 games. Differences are paired by seed. It reads the committed store.

    python benchmarks/studies/prior_turns.py
"""

from __future__ import annotations

import tempfile
from pathlib import Path

import pandas
from scipy import stats

import pz_bench
from pz_bench.store import pack

STORE = Path(__file__).resolve().parents[2] / "leaderboards" / "priors.tar.xz"
COLUMN, PRETRAINED, CONTROL = "TWC, one object", "pretrained prior", "random weights"


def measure_seeds() -> pandas.DataFrame:
    """Return the means of each row and seed; shares are in percent."""
    with tempfile.TemporaryDirectory() as runs:
        pack.unpack(STORE, Path(runs))
        results = pz_bench.load("priors", runs)
        episodes, turns = results.episodes(), results.turns()
    keys = ["cell", "episode"]
    never_fell = turns.groupby(keys)["score"].is_monotonic_increasing.rename("never_fell")
    episodes = episodes[episodes["column"] == COLUMN].join(never_fell, on=keys)
    episodes = episodes.assign(
        score=100 * episodes["score_norm"],
        won=100.0 * episodes["success"],
        flawless=100.0 * (episodes["success"] & episodes["never_fell"]),
    )
    return episodes.groupby(["row", "seed"])[["score", "won", "turns", "flawless"]].mean()


def describe(name: str, seeds: pandas.DataFrame) -> str:
    """Return a table's line with the mean and the half-width of each measure."""
    widths = stats.t.ppf(0.975, len(seeds) - 1) * seeds.sem()
    cells = (f"{seeds[key].mean():.1f} ± {widths[key]:.1f}" for key in seeds)
    return f"| {name} | {len(seeds)} | {' | '.join(cells)} |"


if __name__ == "__main__":
    means = measure_seeds()
    print("| Player | Seeds | Score, % | Won, % | Turns | Flawless, % |")
    for row in means.index.unique("row").drop("random"):
        print(describe(row, means.loc[row]))
    print(describe(f"{PRETRAINED} - {CONTROL}", means.loc[PRETRAINED] - means.loc[CONTROL]))
