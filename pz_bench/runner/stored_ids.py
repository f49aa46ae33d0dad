"""Finds the cells of pz's own classes that releases up to 0.5.0 stored under other ids.

Those ids held a hash of the file that defines the class, which every release changed.
"""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Any

from pz_bench import store
from pz_bench.cell import cell_id
from pz_bench.cell.contents import PZ_CODE, is_pz_code
from pz_envs.errors import DataError


def find_stored_identity(runs: Path, parts: dict[str, Any]) -> dict[str, Any]:
    """Return the identity of a stored cell that differs only in that hash; else ``parts``."""
    wanted = cell_id(parts)
    if parts["agent"] != PZ_CODE or store.cell_folder(runs, wanted).exists():
        return parts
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
