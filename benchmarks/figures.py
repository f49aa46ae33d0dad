"""Writes the speeds in README.md: every figure there was printed by a script of this folder.

    python benchmarks/figures.py [--only NAME ...]

Runs the commands of ``figures.toml`` one after another, which takes some minutes, and
puts what each prints into the page, with the class of machine and its load. The page is written
after every command, so an interrupted run goes on with the same command line. A command that fails
keeps its old section, and the exit code is 1. ``--only`` takes the names of scripts; without a name
it measures nothing and writes the text around the figures anew.
"""

from __future__ import annotations

import argparse
import os
import platform
import re
import shutil
import signal
import subprocess
import sys
import tomllib
from collections.abc import Mapping, Sequence
from importlib.metadata import version
from pathlib import Path

from pz_envs.files import write_atomic

HERE = Path(__file__).resolve().parent
PAGE = HERE / "README.md"
TABLE = tomllib.loads((HERE / "figures.toml").read_text("utf-8"))
COMMANDS: dict[str, str] = {
    Path(section["run"].partition(".py")[0]).name: section["run"] for section in TABLE["section"]
}
"""What is run, by the script's name."""

MISSING = "Not measured yet."
_MEASURED = re.compile(
    r"^`python benchmarks/([^`\n]+)`\n\n(```text\n.*?^```\n\n[^\n]+)$", re.MULTILINE | re.DOTALL
)
_SPEEDS = re.compile(r"(?<=<!-- speeds: written by figures.py -->\n).*?(?=<!-- end -->)", re.DOTALL)
_LEFT = re.compile(r"^<!-- left to measure: (.+) -->$", re.MULTILINE)
_CPU_FLAGS = ("avx2", "avx512f", "avx512_bf16", "amx_bf16", "sve", "bf16")


def measured(page: str) -> dict[str, str]:
    """Return what the page shows of each command: its output and the machine."""
    return dict(_MEASURED.findall(page))


def render(results: Mapping[str, str], left: Sequence[str] = ()) -> str:
    """Return the page as it is on disk, with its marked part written anew.

    Args:
        results: as ``measured`` returns them; one of a command that is no longer run is left out.
        left: names of the scripts that an interrupted run still has to measure.
    """
    parts = []
    for section in TABLE["section"]:
        command = section["run"]
        parts += [f"### {section['title']}", section["text"].strip()]
        parts += [f"`python benchmarks/{command}`", results.get(command, MISSING)]
    if left:
        parts.append(f"<!-- left to measure: {' '.join(left)} -->")
    speeds = "\n" + "\n\n".join(parts) + "\n\n"
    return _SPEEDS.sub(lambda _: speeds, PAGE.read_text("utf-8"))


def machine() -> str:
    """Return the class of this machine and its load, without anything that names it."""
    cpu = Path("/proc/cpuinfo")
    words = set(cpu.read_text().split()) if cpu.exists() else set()
    features = [flag for flag in _CPU_FLAGS if flag in words]
    return ", ".join(
        [
            f"{os.cpu_count()} cores {' '.join([platform.machine(), *features])}",
            _gpu(),
            f"Python {platform.python_version()}",
            f"torch {version('torch')}",
            f"load {os.getloadavg()[0]:.1f}",
        ]
    )


def _gpu() -> str:
    """Return the first GPU's model; asked of its driver, since importing torch takes seconds."""
    if shutil.which("nvidia-smi") is None:
        return "no GPU"
    query = ["nvidia-smi", "--query-gpu=name", "--format=csv,noheader"]
    listed = subprocess.run(query, capture_output=True, text=True)
    return listed.stdout.partition("\n")[0] if listed.returncode == 0 else "no GPU"


def run(command: str) -> str | None:
    """Run a script with its arguments; returns its section's figures, None where it failed."""
    where = machine()
    script, *arguments = command.split()
    done = subprocess.run(
        [sys.executable, str(HERE / script), *arguments],
        stdout=subprocess.PIPE,
        text=True,
        env={"OMP_NUM_THREADS": "1", **os.environ},
    )
    print(done.stdout, flush=True)
    if done.returncode:
        return None
    output = "\n".join(line.rstrip() for line in done.stdout.strip("\n").split("\n"))
    return f"```text\n{output}\n```\n\nMeasured on: {where}."


def main() -> int:
    """Measure and write the page; returns the exit code."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--only", nargs="*", choices=COMMANDS, metavar="NAME")
    only = parser.parse_args().only
    page = PAGE.read_text("utf-8")
    results = measured(page)
    unfinished = _LEFT.search(page)
    left = [name for name in COMMANDS if unfinished and name in unfinished[1].split()]
    if only is None:
        left = left or list(COMMANDS)
    names = left if only is None else only
    failed = []
    for number, name in enumerate(names, 1):
        write_atomic(PAGE, render(results, left))
        print(f"[{number}/{len(names)}] {COMMANDS[name]}", flush=True)
        result = run(COMMANDS[name])
        if result is None:
            failed.append(name)
        else:
            results[COMMANDS[name]] = result
        left = [other for other in left if other != name]
    write_atomic(PAGE, render(results, left))
    if failed:
        print(f"failed, old figures kept: python benchmarks/figures.py --only {' '.join(failed)}")
    return 1 if failed else 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the script ends as well
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        print("interrupted; the same command goes on")
        sys.exit(130)
