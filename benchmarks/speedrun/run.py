"""Times how long entry.py trains `mini` until it wins 85 % of ALFWorld's unseen games.

    python benchmarks/speedrun/run.py [--entry FILE] [--seeds N]

The clock counts the CPU time of this process and of its finished children. It stands still during
imports and tests. It needs ALFWorld's games: pz-envs data get alfworld

Edit only entry.py. Start from `mini`, learn from the training games' rewards, and never read the
unseen games. Tests are at least 5 seconds apart. A seed that never passes counts 300.
"""

from __future__ import annotations

import argparse
import gc
import importlib
import math
import os
import runpy
import statistics
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from pz_agents.models import load_model
from pz_agents.prompting import ZeroShot
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.training.run import draws_plots
from pz_agents.training.verdict.judge import gives_verdict
from pz_envs.alfworld.games import published

SEEDS = 10
GAMES = 134
MOST_LOSSES = GAMES - math.ceil(0.85 * GAMES)
LEAST_INTERVAL = 5.0
"""CPU seconds of training between two tests, so that nobody wins by testing after every step."""
MOST_SECONDS = 300.0
"""What a seed counts as if it has not passed by then."""


class Result(NamedTuple):
    """One seed's CPU seconds, and how many tests it took."""

    seconds: float
    tests: int


def cpu_seconds() -> float:
    """Return the CPU time of this process and its finished children."""
    return sum(os.times()[:4])


def passes(policy: Path) -> bool:
    """Return whether a model wins enough unseen games; it stops playing once it cannot."""
    model = load_model(str(policy), device="cpu")
    episodes = play_held_out(
        ZeroShot(model, temperature=0.0, choose="whole"),
        "pz/ALFWorld-v0",
        GAMES,
        env_kwargs={"split": "valid_unseen"},
        limits=Limits(turns=30, repeats=30),
        seed=0,
        concurrency=16,
    )
    losses = 0
    with closing(episodes):
        for episode in episodes:
            losses += not episode.success
            if losses > MOST_LOSSES:
                return False
    return True


def race(
    policies: Iterator[Path],
    test: Callable[[Path], bool] = passes,
    clock: Callable[[], float] = cpu_seconds,
) -> Result:
    """Return the time that ``policies`` takes to yield one that passes the test."""
    seconds, tested_at, tests = 0.0, 0.0, 0
    while True:
        began = clock()
        policy = next(policies, None)
        seconds += clock() - began
        if policy is None or seconds >= MOST_SECONDS:
            return Result(MOST_SECONDS, tests)
        if seconds - tested_at >= LEAST_INTERVAL:
            tested_at, tests = seconds, tests + 1
            if test(policy):
                return Result(seconds, tests)


def main() -> None:
    """Print each seed's time, and their mean."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--entry", type=Path, default=Path(__file__).with_name("entry.py"))
    parser.add_argument("--seeds", type=int, default=SEEDS, help=f"a record takes {SEEDS}")
    given = parser.parse_args()
    if given.seeds < 1:
        parser.error("--seeds takes 1 or more")
    if published("train") is None or published("valid_unseen") is None:
        parser.error("ALFWorld's games are not here. Get them: pz-envs data get alfworld")
    policies = runpy.run_path(str(given.entry)).get("policies") if given.entry.is_file() else None
    if policies is None:
        parser.error(f"{given.entry} is no file with a function `policies(seed, folder)`")
    importlib.import_module("pz_agents.llm_rl.episode_trainer")  # torch, transformers and TRL
    gc.freeze()
    draws_plots.set(False)
    gives_verdict.set(False)
    times = []
    for seed in range(given.seeds):
        with tempfile.TemporaryDirectory() as folder:
            seconds, tests = race(iter(policies(seed, Path(folder))))
        outcome = "passed" if seconds < MOST_SECONDS else "never passed"
        print(f"seed {seed}: {seconds:.0f} CPU-s, {outcome}; tests: {tests}", flush=True)
        times.append(seconds)
    span = f"{min(times):.0f} to {max(times):.0f}"
    print(f"score: {statistics.mean(times):.0f} CPU-s, the mean of {len(times)} seeds ({span})")


if __name__ == "__main__":
    main()
