"""Notes on the files that agents write, which are no inputs of their cells.

A note lies in pz's cache, under the file's full path. The cell that saw the writing keeps a copy
with a relative path, so the note is made again after the project has moved.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
from pathlib import Path

from pz_envs.datasets import cache_dir
from pz_envs.errors import PzError
from pz_envs.files import write_atomic

COMMAND = "command "
"""Before a script's full path or a program's name, it names the writer that a command is."""

OUTPUT = "output"
"""The text of a note that holds whatever becomes of the file."""

_COPIES = "outputs.jsonl"


def note_path(agent: str, path: str) -> Path:
    """Return the file in pz's cache that says that ``agent`` writes ``path``."""
    return cache_dir() / "written" / hashlib.sha256(f"{agent}\n{path}".encode()).hexdigest()


def note_output(agent: str, path: str, cell: Path | None = None) -> None:
    """Note that ``agent`` writes the file with this full path, as the ``cell`` has seen."""
    write_atomic(note_path(agent, path), OUTPUT)
    if cell is None:
        return
    home, script = cell.resolve(), agent.removeprefix(COMMAND)
    copy = {"agent": agent, "path": os.path.relpath(path, home)}
    if agent.startswith(COMMAND) and os.path.isabs(script):
        copy |= {"agent": COMMAND, "script": os.path.relpath(script, home)}
    with open(home / _COPIES, "a", encoding="ascii") as file:
        file.write(json.dumps(copy) + "\n")


def restore_notes(runs: Path) -> None:
    """Make the notes of a store's cells again where they are missing; skip damaged copies."""
    for file in runs.glob(f"*/{_COPIES}"):
        with contextlib.suppress(OSError, ValueError, TypeError, KeyError, PzError):
            for copy in map(json.loads, file.read_bytes().splitlines()):
                script = os.path.realpath(file.parent / copy["script"]) if "script" in copy else ""
                agent, path = copy["agent"] + script, os.path.realpath(file.parent / copy["path"])
                if not note_path(agent, path).exists():
                    note_output(agent, path)
