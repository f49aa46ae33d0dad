"""Spells the commands of ``pz-bench`` that messages advise. It imports nothing slow."""

import os
import shlex
import shutil
import sys
from pathlib import Path

RUNS = Path("runs")
"""The store of a command that names none."""


def spell_command(runs: Path, *words: str) -> str:
    """Return a command on the store ``runs`` that works as typed, also off the PATH."""
    program = "pz-bench"
    if shutil.which(program) is None and Path(sys.argv[0]).name == program:
        program = os.path.join(os.curdir, os.path.relpath(sys.argv[0]))
    return shlex.join([program, *words, *(("--runs", str(runs)) if runs != RUNS else ())])
