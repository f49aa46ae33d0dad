"""Time `eval` and a matrix on a file of multiple-choice rows, here and in another checkout of pz.

    python benchmarks/speed/questions.py [--against CHECKOUT] [--rows 10000] [--repeats 3]

The file is a CSV file as MMLU publishes it. A user's function answers, so no model is loaded. Each
command runs in a new process and an empty folder; the figure is its least CPU time, with its cells.
"""

import argparse
import csv
import os
import random
import resource
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

AGENT = 'def answer(observation, info):\n    return "<answer>A</answer>"\n'
PLAYER = "./first.py:answer --data {file} -n 10"
COMMANDS = {
    "eval": f"pz_agents.cli eval --agent {PLAYER}",
    "4 cells": f"pz_bench.cli run -a {PLAYER} --seeds 0,1,2,3 -j 1",
}


def write_questions(file: Path, count: int) -> None:
    """Write rows with a question of 40 words, four options of 4 words, and the right letter."""
    rng, words = random.Random(0), [f"w{number}" for number in range(3000)]

    def say(length: int) -> str:
        return " ".join(rng.choices(words, k=length))

    with file.open("w", newline="") as text:
        rows = ([f"{say(40)}?", *(say(4) for _ in "ABCD"), "ABCD"[n % 4]] for n in range(count))
        csv.writer(text).writerows(rows)


def read_cpu_seconds() -> float:
    """Return the CPU time of all child processes that have ended."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def measure(checkout: Path, command: str) -> float:
    """Return the CPU seconds of a command of the pz in ``checkout``."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "first.py").write_text(AGENT, "utf-8")
        before = read_cpu_seconds()
        ended = subprocess.run(
            [sys.executable, "-m", *shlex.split(command)],
            cwd=folder,
            env={**os.environ, "PYTHONPATH": str(checkout), "PZ_OFFLINE": "1"},
            capture_output=True,
            text=True,
        )
    if ended.returncode:
        sys.exit(f"{command} failed in {checkout}:\n{ended.stdout}{ended.stderr}")
    return read_cpu_seconds() - before


def main() -> None:
    """Print the CPU seconds of each command in each checkout, and their ratio."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--against", type=Path, metavar="CHECKOUT", help="another checkout of pz")
    parser.add_argument("--rows", type=int, default=10_000)
    parser.add_argument("--repeats", type=int, default=3)
    arguments = parser.parse_args()
    checkouts = [Path(__file__).parents[2], *filter(None, [arguments.against])]
    print(f"{'':10}{'here':>8}" + (f"{'other':>8}{'ratio':>8}" if arguments.against else ""))
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "questions.csv")
        write_questions(file, arguments.rows)
        for name, template in COMMANDS.items():
            command = template.format(file=shlex.quote(str(file)))
            rounds = [
                [measure(checkout.resolve(), command) for checkout in checkouts]
                for _ in range(arguments.repeats)
            ]
            figures = list(map(min, zip(*rounds, strict=True)))
            figures += [figures[0] / other for other in figures[1:]]
            print(f"{name:10}" + "".join(f"{figure:8.2f}" for figure in figures), flush=True)


if __name__ == "__main__":
    main()
