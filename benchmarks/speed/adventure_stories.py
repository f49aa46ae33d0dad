"""What a step of the preset `adventure` costs in each Jericho story here, from an empty cache.

Each story is trained for its first 200 environment steps. Nearly every state then has new things,
so a step of a long run costs less. Playing includes the lists, the search and the prior; learning
is the updates after it. All is CPU time of this one process, which also runs the games. It prints
no scores, and its exit status is 1 if an episode failed or a list ran out of time.

    python benchmarks/speed/adventure_stories.py [--algorithm go-explore] [--games zork1 murdac]
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import time
from contextlib import closing
from pathlib import Path
from unittest import mock

from pz_agents.algorithms import load_trainer
from pz_agents.training.configure.loading import build_settings
from pz_envs import catalog, datasets
from pz_envs.jericho.games import GAMES

STEPS, SEED = 200, 100
WARM_UP = "pz/NumberLine-v0"
"""A few steps of it load the kernels."""


def measure(algorithm: str, env: str, steps: int) -> tuple[float, float, int]:
    """Return the CPU-ms a step of playing and of learning, and the number of faults."""
    given = {"algorithm": algorithm, "preset": "adventure", "env": env}
    sizes = {"seed": SEED, "turns_per_step": steps}
    in_process = {} if env == WARM_UP else {"env_kwargs": {"isolated": False}}
    settings = build_settings({**given, **sizes, **in_process}, "the benchmark")
    with tempfile.TemporaryDirectory() as folder:
        # Only the trials begin empty: compiling the kernels is no part of a step.
        empty = mock.patch("pz_envs.jericho.cache.cache_dir", return_value=Path(folder))
        with empty, closing(load_trainer(settings.algorithm)(settings, Path(folder), None)) as run:
            began = time.process_time()
            run.collect(1)
            played = time.process_time()
            metrics = run.learn(1)
            learned = time.process_time()
    faults = metrics["failed_episodes"] + metrics.get("partial_lists", 0)
    return 1000 * (played - began) / steps, 1000 * (learned - played) / steps, int(faults)


def main() -> int:
    """Print a row a story, the medians and the worst figures."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--algorithm", default="priorzero")
    parser.add_argument("--games", nargs="+", default=[game.name for game in GAMES])
    options = parser.parse_args()
    games = [x.name for x in GAMES if x.name in options.games and datasets.find_story(x.md5)]
    ids = {row.kwargs.get("game"): row.id for row in catalog.rows() if row.family == "jericho"}
    measure(options.algorithm, WARM_UP, 10)
    print("| Story | Playing, ms a step | Learning | Faults |\n|---|---:|---:|---:|")
    rows = []
    for game in games:
        rows.append(measure(options.algorithm, ids[game], STEPS))
        print(f"| {game} |", *(f"{x:.0f} |" for x in rows[-1]), flush=True)
    for name, summary in (("Median", statistics.median), ("Worst", max)):
        print(f"| {name} |", *(f"{summary(column):.0f} |" for column in zip(*rows, strict=True)))
    return int(any(faults for *_, faults in rows))


if __name__ == "__main__":
    raise SystemExit(main())
