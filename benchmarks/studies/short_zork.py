"""The score and the CPU time of a short run of PriorZero in Zork I.

The command and the seeds were fixed before any of them ran. The first run has an empty cache, so it
also compiles the kernels. The script writes short_zork.jsonl, and prints its mean and range. It
needs a story of Zork I in ``PZ_DATA``; the stored figures are of release 119.

    python benchmarks/studies/short_zork.py
"""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from pz_agents.training.verdict import read_verdict

RESULTS = Path(__file__).with_suffix(".jsonl")
COMMAND = "pz-agents train --algorithm priorzero --preset adventure --env pz/Zork1-v0 --steps 4"
SEEDS = range(1001, 1006)


def measure(seed: int, folder: Path) -> dict[str, float]:
    """Run the command with the cache in ``folder``; return the verdict's points and the time."""
    out, before = folder / str(seed), os.times()
    program = [sys.executable, "-c", "from pz_agents.cli import main; main()"]
    words = [*program, *COMMAND.split()[1:], "--seed", str(seed), "--out", str(out)]
    subprocess.run(words, env=os.environ | {"PZ_CACHE": str(folder / "cache")}, check=True)
    seconds = sum(os.times()[2:4]) - sum(before[2:4])
    verdict = read_verdict(out)
    assert verdict is not None
    [game] = verdict.comparisons
    points = {name: round(getattr(game, name)["reward"].mean, 1) for name in ("after", "random")}
    return {"seed": seed, **points, "cpu_seconds": round(seconds)}


def main() -> None:
    """Make all runs, and report them."""
    with tempfile.TemporaryDirectory() as folder:
        rows = [measure(seed, Path(folder)) for seed in SEEDS]
    RESULTS.write_text("".join(f"{json.dumps(row)}\n" for row in rows))
    for name in ("after", "random", "cpu_seconds"):
        values = [row[name] for row in rows]
        print(f"{name}: mean {statistics.fmean(values):.1f}, {min(values):g} to {max(values):g}")


if __name__ == "__main__":
    main()
