"""From a clean clone to the first table: ``make bench`` in two revisions, one after the other.

    python benchmarks/speed/first_table.py BEFORE [AFTER]

Each revision is cloned into a temporary folder and begins with empty caches of pz, pip and uv.
CPU time is that of all processes. A revision that fails ends the run with the last of its output.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import resource
import subprocess
import tempfile
import time
from pathlib import Path

import psutil

REPOSITORY = Path(__file__).parents[2]


def children_seconds() -> float:
    """Return the CPU time of all processes that this one has started, living or not."""
    seconds = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    for child in psutil.Process().children(recursive=True):
        with contextlib.suppress(OSError):
            seconds += time.clock_gettime(~child.pid << 3 | 2)  # as clock_getcpuclockid(3)
    return seconds


def measure(revision: str) -> tuple[float, float]:
    """Return the CPU seconds and the seconds on the clock that ``make bench`` takes."""
    with tempfile.TemporaryDirectory() as place:
        clone = Path(place, "pz")
        subprocess.run(["git", "clone", "-q", REPOSITORY, clone], check=True)
        subprocess.run(["git", "-C", clone, "checkout", "-q", revision], check=True)
        caches = {name: f"{place}/{name}" for name in ("PZ_CACHE", "PIP_CACHE_DIR", "UV_CACHE_DIR")}
        used, began = children_seconds(), time.monotonic()
        made = subprocess.run(
            ["make", "-C", clone, "bench"], env=os.environ | caches, capture_output=True, text=True
        )
        if made.returncode:
            raise SystemExit(f"`make bench` failed in {revision}:\n{made.stderr[-2000:]}")
        return children_seconds() - used, time.monotonic() - began


def main() -> None:
    """Print a row for each revision, and their ratio."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("before")
    parser.add_argument("after", nargs="?", default="HEAD")
    arguments = parser.parse_args()
    print(f"{'revision':<16}{'CPU s':>8}{'clock s':>9}", flush=True)
    rows = []
    for revision in (arguments.before, arguments.after):
        cpu, clock = measure(revision)
        rows.append((cpu, clock))
        print(f"{revision:<16}{cpu:>8.0f}{clock:>9.0f}", flush=True)
    cpu, clock = (after / before for before, after in zip(*rows, strict=True))
    print(f"{'after / before':<16}{cpu:>8.2f}{clock:>9.2f}")


if __name__ == "__main__":
    main()
