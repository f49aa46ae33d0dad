"""Time 50 cells of `random` with this checkout and with another, and compare their episodes.

It times the whole command `pz-bench run` with one process at a time, and the cells alone: that is
the same less the time of `pz-bench report`, which writes the tables. With `--own`, an agent in
a file plays: each cell then has a process of its own, and records the files that it reads.

    git worktree add ../pz-0.7.0 a0b887b
    python benchmarks/speed/small_cells.py ../pz-0.7.0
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
PROJECT = {
    "mine.py": "from words import WORD\n\ndef mine(observation, info):\n    return WORD\n",
    "words.py": "WORD = open('word.txt').read()\n",
    "word.txt": "up",
}


def time_command(checkout: Path, folder: str, words: str) -> tuple[float, float]:
    """Return the seconds of a command of pz-bench, on the clock and on the CPU."""
    command = [sys.executable, "-m", "pz_bench.cli", *words.split()]
    variables = os.environ | {"PYTHONPATH": str(checkout.resolve())}
    began = os.times()
    subprocess.run(command, cwd=folder, env=variables, check=True, capture_output=True)
    _, _, user, system, clock = (b - a for a, b in zip(began, os.times(), strict=True))
    return clock, user + system


def measure(checkout: Path, agent: str) -> tuple[dict[str, float], dict[str, list[object]]]:
    """Return a checkout's seconds by name, and each cell's turns."""
    games = ",".join(f"pz/{game}-v0" for game in GAMES)
    words = f"run -a {agent} -e {games} -n 5 -j 1 --seeds {','.join(map(str, range(SEEDS)))}"
    with tempfile.TemporaryDirectory() as folder:
        for name, text in PROJECT.items():
            Path(folder, name).write_text(text, "utf-8")
        whole, tables = (time_command(checkout, folder, text) for text in (words, "report"))
        cells = store.load(Path(folder, "runs"))
    seconds = {}
    for name, total, part in zip(("clock", "CPU"), whole, tables, strict=True):
        seconds |= {f"whole command, {name}": total, f"cells alone, {name}": total - part}
    return seconds, {cell.id: [episode.steps for episode in cell.episodes] for cell in cells}


def main() -> None:
    """Print both checkouts' times and their ratios."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("other", type=Path, help="a checkout of another release")
    parser.add_argument("--own", action="store_true", help="play with an agent in a file")
    options = parser.parse_args()
    agent = "./mine.py" if options.own else "random"
    before, old = measure(options.other, agent)
    now, new = measure(Path(__file__).parents[2], agent)
    for name, seconds in now.items():
        ratio = seconds / before[name]
        print(f"{name}: {before[name]:.1f} s there, {seconds:.1f} s here, ratio {ratio:.2f}")
    print(f"the episodes of {len(new)} cells are {'the same' if old == new else 'DIFFERENT'}")


if __name__ == "__main__":
    main()
