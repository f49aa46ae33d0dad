"""Time the commands that write tables, here and in another checkout of pz.

    python benchmarks/speed/tables.py [PROBE ...] [--against CHECKOUT]

Each command runs in a new process and an empty folder. CPU seconds include the cells' processes,
and the memory is that of the largest process. It needs Linux.
"""

from __future__ import annotations

import argparse
import os
import shlex
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

AGENT = """
import re


class AddAll:
    def act(self, turns):
        return ["+".join(re.findall(r"\\d+", turn.observation)[:-1]) for turn in turns]
"""

GAME = """
from pz_envs.textenv import Outcome, TextEnv


class Graded(TextEnv):
    def _start(self, seed, options):
        self._task_id, self._max_score, self.secret = f"task/{seed}", 9.0, seed % 10
        return Outcome("Name a digit.", score=0.0, admissible_commands=tuple("0123456789"))

    def _advance(self, command):
        score = 9.0 - abs(int(command) - self.secret)
        return Outcome("Done.", score=score, reward=score, terminated=True, success=score == 9)
"""

SEEDS = ",".join(map(str, range(24)))
PROBES = {
    "add": "add ./my_agent.py -e Countdown",
    "cells": f"run -a ./my_agent.py -e pz/Countdown-v0 -n 5 --seeds {SEEDS}",
    "plan": "plan -a random -e pz/EZPoints-v0 -n 3",
    "5000": "run -a random -e ./graded.py:Graded -n 5000",
    "50000": "run -a random -e ./graded.py:Graded -n 50000",
}


class Cost(NamedTuple):
    """What one command took."""

    seconds: float
    cpu_seconds: float
    megabytes: float


def measure(checkout: Path, command: str) -> Cost:
    """Run a command of the pz-bench in ``checkout``."""
    with tempfile.TemporaryDirectory() as folder, tempfile.TemporaryFile("w+") as output:
        Path(folder, "my_agent.py").write_text(AGENT, "utf-8")
        Path(folder, "graded.py").write_text(GAME, "utf-8")
        began = time.monotonic()
        child = subprocess.Popen(
            [sys.executable, "-m", "pz_bench.cli", *shlex.split(command)],
            cwd=folder,
            env={**os.environ, "PYTHONPATH": str(checkout), "PZ_OFFLINE": "1"},
            stdout=output,
            stderr=output,
        )
        _, status, usage = os.wait4(child.pid, 0)
        seconds = time.monotonic() - began
        if status:
            output.seek(0)
            sys.exit(f"pz-bench {command} failed in {checkout}:\n{output.read()}")
    return Cost(seconds, usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024)


def main() -> None:
    """Print a line for each probe and checkout, and their ratios."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("probes", nargs="*", metavar="PROBE", help=", ".join(PROBES))
    parser.add_argument("--against", type=Path, metavar="CHECKOUT", help="another checkout of pz")
    arguments = parser.parse_args()
    if unknown := set(arguments.probes) - PROBES.keys():
        parser.error(f"no probe {min(unknown)}; there are: {', '.join(PROBES)}")
    print(f"{'':14}{'seconds':>10}{'CPU':>10}{'MB':>10}")
    for name in arguments.probes or PROBES:
        lines = {"here": measure(Path(__file__).resolve().parents[2], PROBES[name])}
        if arguments.against:
            lines["other"] = measure(arguments.against.resolve(), PROBES[name])
            lines["ratio"] = Cost(*(a / b for a, b in zip(*lines.values(), strict=True)))
        for side, cost in lines.items():
            print(f"{name:7}{side:7}" + "".join(f"{value:10.2f}" for value in cost), flush=True)


if __name__ == "__main__":
    main()
