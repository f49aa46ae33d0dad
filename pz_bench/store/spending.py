"""``spending.json``: all that an API model has billed for a cell, for unfinished episodes too.

The file is a list of the counts of ``Spending``. Formats before 5 have only the first two.
"""

from __future__ import annotations

import json
from pathlib import Path

from pz_agents.models.metering import Spending

SPENDING = "spending.json"


def read_spending(folder: Path) -> Spending | None:
    """Return what a cell has spent; None if it has used no API model, or the file is broken."""
    try:
        counts = json.loads((folder / SPENDING).read_bytes())
    except (OSError, ValueError, RecursionError):
        return None
    if not isinstance(counts, list) or not all(type(n) is int and 0 <= n < 2**63 for n in counts):
        return None
    return Spending(*counts[: len(Spending._fields)])


def write_spending(folder: Path, spending: Spending) -> None:
    """Replace the file at once. It is written after every request, so it is not synced."""
    temporary = folder / f".{SPENDING}"
    temporary.write_text(json.dumps(spending), "ascii")
    temporary.replace(folder / SPENDING)
