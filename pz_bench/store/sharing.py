"""``RUNS/suites/.shared/``: the locks and the ledger by which several commands use one store.

A command claims a cell before it changes the cell's folder, and keeps the claim until the cell's
process has ended. That process has a lock of its own, ``hold_cell``: it may be on another node.

The ledger gets a cell's id whenever the cell starts or is billed. The amounts are in the cell's own
files. So nothing is counted twice, and each command counts its own matrix at its own prices.

The folder holds no result. It can be deleted while no command runs.
"""

import contextlib
import json
import os
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from pz_bench.cell import CellSpec, cell_id
from pz_bench.cell.ids import Identity
from pz_bench.store.cells import hold_cell, is_held
from pz_bench.store.suites import suite_path
from pz_envs.files import NoLocksError, is_taken, locked, take_lock, write_atomic

SHARED = "suites/.shared"

_LATEST_BYTES = 2**16
_ORPHAN_SECONDS = 3.0
"""How long a cell's process may outlive a command that was killed."""


@contextlib.contextmanager
def claim_cell(folder: Path) -> Iterator[None]:
    """Keep other commands from the cell in ``folder``, which need not exist.

    Raises:
        Locked: another command has claimed it, or a process still measures it.
    """
    path = _claim_path(folder)
    path.parent.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(NoLocksError):  # then nothing can be measured there either
            stack.callback(os.close, take_lock(path, folder, "that has claimed it"))
        if is_held(folder):
            with hold_cell(folder, wait_seconds=_ORPHAN_SECONDS):
                pass
        yield


def read_claim_seconds(folder: Path) -> float | None:
    """Return how long a command has claimed a cell; None if none has it now."""
    path = _claim_path(folder)
    return max(time.time() - path.stat().st_mtime, 0.0) if is_taken(path) else None


def _claim_path(folder: Path) -> Path:
    return folder.parent / SHARED / f"{folder.name}.lock"


def hold_starts(runs: Path) -> contextlib.AbstractContextManager[int]:
    """Return a context in which no other command starts a cell.

    Raises:
        NoLocksError: the store's file system has no locks.
    """
    (runs / SHARED).mkdir(parents=True, exist_ok=True)
    return locked(runs / SHARED / "starts.lock")


@contextlib.contextmanager
def hold_suite(runs: Path, name: str, *, read_only: bool = False) -> Iterator[None]:
    """Keep other commands from writing a suite or its tables.

    With ``read_only``, nothing is added to a store in which no command has written the suite.
    """
    path = runs / SHARED / f"{suite_path(runs, name).name}.lock"
    with contextlib.ExitStack() as stack:
        # Where no lock can be made, nothing is measured. Tables and merges still work there.
        with contextlib.suppress(OSError):
            if not read_only or path.exists():
                path.parent.mkdir(parents=True, exist_ok=True)
                stack.enter_context(locked(path))
        yield


@contextlib.contextmanager
def reserve_ids(runs: Path, cells: Iterable[tuple[CellSpec, Identity, Identity]]) -> Iterator[None]:
    """Tell other commands the ids of new cells; each comes with its outline and its identity.

    An id has the hash of an agent's log until a cell is seen writing it. So a command that plans
    later would give the same cell another id, measure it again, and miss its bills.
    """
    with contextlib.ExitStack() as stack:
        for spec, outline, parts in cells:
            if not (runs / cell_id(parts)).exists():
                path = _reservation_path(runs, spec, outline)
                write_atomic(path, json.dumps(parts))
                stack.callback(path.unlink, missing_ok=True)
        yield


def read_reserved(runs: Path, spec: CellSpec, outline: Identity) -> Identity | None:
    """Return the identity that another command has given to a new cell, if one has."""
    with contextlib.suppress(OSError, ValueError, TypeError):
        return dict(json.loads(_reservation_path(runs, spec, outline).read_bytes()))
    return None


def _reservation_path(runs: Path, spec: CellSpec, outline: Identity) -> Path:
    return runs / SHARED / f"{cell_id({**outline, 'given': spec.model_dump(mode='json')})}.id"


class Ledger:
    """The ledger of the store ``runs``, read from byte ``offset``; None: from its present end."""

    def __init__(self, runs: Path, offset: int | None = None) -> None:
        self._path = runs / SHARED / "ledger"
        if offset is None:
            offset = self._path.stat().st_size if self._path.exists() else 0
        self.offset = offset

    def add(self, cell_id: str) -> None:
        """Tell all readers that a cell's cost has changed. Its files must be written first."""
        with contextlib.suppress(FileNotFoundError), open(self._path, "ab", buffering=0) as file:
            file.write(f"\n{cell_id}\n".encode())  # it must not join a line that a crash tore

    def read_latest(self) -> set[str]:
        """Return the ids of the last few thousand entries."""
        self.offset = max(self.offset - _LATEST_BYTES, 0)
        return self.read_changed()

    def read_changed(self) -> set[str]:
        """Return the ids that were added since the last call."""
        try:
            with open(self._path, "rb") as file:
                file.seek(self.offset)
                lines, newline, _ = file.read().rpartition(b"\n")
        except FileNotFoundError:
            return set()
        self.offset += len(lines) + len(newline)
        return {line.decode() for line in lines.split() if line.isalnum()}
