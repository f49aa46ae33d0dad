"""Time 50 cells of `random` with this checkout and with another, and compare their episodes.

The time is that of the whole command `pz-bench run` with one process at a time, tables included.

    git worktree add ../pz-0.6.0 94474ac
    python benchmarks/speed/small_cells.py ../pz-0.6.0
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from pz_bench import store

GAMES = ("NumberLine", "Countdown", "Sokoban", "FrozenLake", "Vault")
SEEDS = 10


def measure(checkout: Path) -> tuple[dict[str, float], dict[str, list[object]]]:
    """Return a checkout's seconds on the clock and on the CPU, and each cell's turns."""
    games = ",".join(f"pz/{game}-v0" for game in GAMES)
    words = f"run -a random -e {games} -n 5 -j 1 --seeds {','.join(map(str, range(SEEDS)))}"
    variables = os.environ | {"PYTHONPATH": str(checkout.resolve())}
    with tempfile.TemporaryDirectory() as folder:
        command = [sys.executable, "-m", "pz_bench.cli", *words.split()]
        began = os.times()
        subprocess.run(command, cwd=folder, env=variables, check=True, capture_output=True)
        _, _, user, system, clock = (b - a for a, b in zip(began, os.times(), strict=True))
        cells = store.load(Path(folder, "runs"))
    seconds = {"clock": clock, "CPU": user + system}
    return seconds, {cell.id: [episode.steps for episode in cell.episodes] for cell in cells}


def main() -> None:
    """Print both times and their ratio."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("other", type=Path, help="a checkout of another release")
    before, old = measure(parser.parse_args().other)
    now, new = measure(Path(__file__).parents[2])
    for name, seconds in now.items():
        ratio = seconds / before[name]
        print(f"{name}: {before[name]:.1f} s there, {seconds:.1f} s here, ratio {ratio:.2f}")
    print(f"the episodes of {len(new)} cells are {'the same' if old == new else 'DIFFERENT'}")


if __name__ == "__main__":
    main()
