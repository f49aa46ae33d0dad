"""Time a new user's first commands with this checkout and with another, in CPU seconds.

A training is timed until its first step has ended, and `add` until it returns. `add-tests` ends
once the row's tests are printed. Each runs with an empty cache and store, and again with full ones.
The trainings need ALFWorld's data.

    git worktree add ../pz-0.8.0 4be7ee3
    python benchmarks/speed/first_answer.py ../pz-0.8.0 grpo priorzero add
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import numpy as np

TRAIN = "pz_agents.cli train --preset recommended --env pz/ALFWorld-v0 --resume never --algorithm"
ADD = "pz_bench.cli add ./mine.py -e Countdown --seeds 0"
COMMANDS = {
    "grpo": f"{TRAIN} grpo --model mini",
    "priorzero": f"{TRAIN} priorzero",
    "add": ADD,
    "add-tests": ADD,
}


def time_command(checkout: Path, folder: str, name: str) -> float:
    """Return a command's CPU seconds, and print the line at which it was stopped."""
    Path(folder, "mine.py").write_text("def mine(observation, info):\n    return '1'\n", "utf-8")
    caches = {"PZ_CACHE": f"{folder}/cache", "NUMBA_CACHE_DIR": f"{folder}/cache/kernels"}
    variables = os.environ | caches | {"PYTHONPATH": str(checkout.resolve())}
    command = [sys.executable, "-m", *COMMANDS[name].split()]
    streams = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    last_line = "Paired tests" if name == "add-tests" else r"step 1/.* reward -?\d"
    began, line = os.times(), ""
    with subprocess.Popen(command, cwd=folder, env=variables, **streams) as process:
        for line in process.stdout:
            if re.match(last_line, line):
                process.kill()
                print(line, end="")
                break
    if process.returncode > 0:
        raise SystemExit(f"{name} failed in {checkout}: {line}")
    ended = os.times()
    return ended.children_user + ended.children_system - began.children_user - began.children_system


def time_pair(other: Path, name: str, caches: list[str]) -> list[tuple[float, float]]:
    """Return a command's seconds in the other checkout and here, for each state of the cache."""
    with tempfile.TemporaryDirectory() as there, tempfile.TemporaryDirectory() as here:
        this = Path(__file__).parents[2]
        return [(time_command(other, there, name), time_command(this, here, name)) for _ in caches]


def main() -> None:
    """Print both checkouts' mean times, their ratio, and the ratio of each pair."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("other", type=Path, help="a checkout of another release")
    parser.add_argument("names", nargs="+", choices=COMMANDS)
    parser.add_argument("--empty", action="store_true", help="leave out the full cache")
    parser.add_argument("--pairs", type=int, default=3, help="a shared machine needs several")
    options = parser.parse_args()
    caches = ["empty"] if options.empty else ["empty", "full"]
    for name in options.names:
        seconds = np.array([time_pair(options.other, name, caches) for _ in range(options.pairs)])
        for cache, pairs in zip(caches, seconds.swapaxes(0, 1), strict=True):
            before, now = pairs.mean(axis=0)
            ratios = " ".join(f"{here / there:.2f}" for there, here in pairs)
            times = f"{before:.1f} s there, {now:.1f} s here"
            print(
                f"{name}, {cache} cache: {times}, ratio {now / before:.2f} ({ratios})", flush=True
            )


if __name__ == "__main__":
    main()
