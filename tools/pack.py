"""Packs a suite into OUT/SUITE.tar.xz with all transcripts. It is kept for release 0.3.0's users.

    python tools/pack.py SUITE [RUNS] [OUT]

``pz-bench pack`` does the same, and by default keeps only a few transcripts.
"""

from __future__ import annotations

import argparse
from pathlib import Path

from pz_bench.store.pack import pack
from pz_envs.files import write_atomic

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("suite")
    parser.add_argument("runs", type=Path, nargs="?", default=Path("runs"))
    parser.add_argument("out", type=Path, nargs="?", default=Path("leaderboards"))
    given = parser.parse_args()
    target = given.out / f"{given.suite}.tar.xz"
    write_atomic(target, pack(given.runs, [given.suite], transcripts=None))
    print(f"{target}: {target.stat().st_size / 1024:.0f} KiB")
