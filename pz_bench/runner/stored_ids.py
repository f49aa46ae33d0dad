"""Finds the cells that releases up to 0.5.0 stored under other ids, though their numbers hold.

The id of one of pz's own classes held a hash of its file, which every release changed. The id of
a command lacked the files that its scripts read.
"""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Any

from pz_bench import store
from pz_bench.cell import CellSpec, cell_id
from pz_bench.cell.contents import PZ_CODE, is_pz_code
from pz_bench.cell.programs import PROGRAM_FILES, list_inputs
from pz_envs.errors import DataError, PzError
from pz_envs.files import write_atomic

_ALIAS = "alias.txt"


def find_stored_identity(runs: Path, spec: CellSpec, parts: dict[str, Any]) -> dict[str, Any]:
    """Return the identity under which such a release stored the cell; else ``parts``."""
    if store.cell_folder(runs, cell_id(parts)).exists():
        return parts
    if PROGRAM_FILES in parts and not spec.is_trained:
        return _find_command(runs, spec, parts)
    return _find_class(runs, parts) if parts["agent"] == PZ_CODE else parts


def _find_command(runs: Path, spec: CellSpec, parts: dict[str, Any]) -> dict[str, Any]:
    """A command's old cell holds if none of its files has changed since the cell began.

    Times tell that once. From then on the files' contents decide, through today's id.
    """
    old = {name: part for name, part in parts.items() if name != PROGRAM_FILES}
    folder = store.cell_folder(runs, cell_id(old))
    with contextlib.suppress(OSError, DataError):
        if (alias := folder / _ALIAS).is_file():
            return old if alias.read_text("utf-8") == cell_id(parts) else parts
        ended, cell = (folder / store.CELL).stat().st_mtime, store.read_cell(folder)
        changed = max(file.stat().st_ctime for file in list_inputs(spec.algorithm))
        if cell.spec.algorithm == spec.algorithm and changed < ended - cell.seconds:
            with contextlib.suppress(OSError, PzError):  # the store may be read-only
                write_atomic(alias, cell_id(parts).encode())
            return old
    return parts


def _find_class(runs: Path, parts: dict[str, Any]) -> dict[str, Any]:
    wanted = cell_id(parts)
    alike = []
    for folder in store.cell_folders(runs):
        with contextlib.suppress(DataError):  # `store.verify` reports it
            cell = store.read_cell(folder)
            if (
                is_pz_code(cell.spec.algorithm)
                and cell_id({**cell.identity, "agent": PZ_CODE}) == wanted
            ):
                alike.append(cell)
    best = max(alike, key=lambda cell: (cell.status == "done", cell.release), default=None)
    return parts if best is None else dict(best.identity)
