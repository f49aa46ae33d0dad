"""Notes on the files that agents write, which are left out of new cells' ids.

A note lies in pz's cache, under the file's full path. The cell that saw the writing keeps a copy
with a relative path, so the note is made again after the project has moved. A file that is read
as well has a history there, which tells the agent's writes from the user's edits.
"""

import contextlib
import hashlib
import json
import os
import time
from collections.abc import Iterator
from pathlib import Path

import pydantic

from pz_envs._file_journal import hash_if_present, list_accesses, record_files
from pz_envs.datasets import cache_dir
from pz_envs.errors import PzError
from pz_envs.files import write_atomic

COMMAND = "command "
"""Before a file's hash, it names the writer of a file that a command has left so."""

CELLS, PLANNING = "any cell", "planning"
"""The writers that have a history: the cells of all stores, and modules that planning imports."""

_COPIES = "outputs.jsonl"


class Span(pydantic.BaseModel, frozen=True):
    """The time during which one process had a file. The hash of a missing file is empty."""

    before: str
    """The hash at the first access."""
    after: str
    """The hash that the process left if it wrote the file; else ``before``."""
    began: float
    ended: float


def note_path(agent: str, path: str) -> Path:
    """Return the file in pz's cache that says that ``agent`` writes ``path``."""
    return cache_dir() / "written" / hashlib.sha256(f"{agent}\n{path}".encode()).hexdigest()


def note_output(agent: str, path: str, cell: Path | None = None) -> None:
    """Note that ``agent`` writes the file with this full path, as the ``cell`` has seen."""
    write_atomic(note_path(agent, path), "")
    if cell is None:
        return
    home = cell.resolve()
    copy = {"agent": agent, "path": os.path.relpath(path, home)}
    with open(home / _COPIES, "a", encoding="ascii") as file:
        file.write(json.dumps(copy) + "\n")


def _history_path(writer: str, path: str) -> Path:
    return note_path(writer, path).with_suffix(".jsonl")


def note_write(writer: str, path: str, write: Span) -> None:
    """Add a write to the history of the file with this full path."""
    with contextlib.suppress(OSError, PzError):  # the cache may be read-only
        _history_path(writer, path).parent.mkdir(exist_ok=True)
        with _history_path(writer, path).open("a", encoding="ascii") as file:
            file.write(write.model_dump_json(include=set(Span.model_fields)) + "\n")


def read_history(writer: str, path: str) -> list[Span]:
    """Return the noted writes to the file with this full path; damaged lines are skipped."""
    writes = []
    with contextlib.suppress(OSError, PzError):
        for line in _history_path(writer, path).read_bytes().splitlines():
            with contextlib.suppress(ValueError):
                writes.append(Span.model_validate_json(line))
    return writes


@contextlib.contextmanager
def note_import_writes() -> Iterator[None]:
    """Note the writes of a user's module that planning imports."""
    began = time.time()
    with record_files():
        known = len(list_accesses())
        yield
        accesses = list_accesses()[known:]
    for kind, path, before in accesses:
        if kind == "write" and (after := hash_if_present(path)) != before:
            write = Span(before=before, after=after, began=began, ended=time.time())
            note_write(PLANNING, path, write)


def restore_notes(runs: Path) -> None:
    """Make the notes of a store's cells again where they are missing; skip damaged copies."""
    for file in runs.glob(f"*/{_COPIES}"):
        with contextlib.suppress(OSError, ValueError, TypeError, KeyError, PzError):
            for copy in map(json.loads, file.read_bytes().splitlines()):
                agent, path = copy["agent"], os.path.realpath(file.parent / copy["path"])
                if not note_path(agent, path).exists():
                    note_output(agent, path)
