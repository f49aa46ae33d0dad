"""``spending.json``: all that an API model has billed for a cell, for unfinished episodes too.

The file is a list of the counts of ``Spending``. Formats before 5 have only the first two, and
format 5 has five. A program's other models, such as a judge, have ``spending-HASH.json`` each.
"""

from __future__ import annotations

import hashlib
import json
from pathlib import Path

from pz_agents.models.metering import Spending

SPENDING = "spending.json"
SPENDING_FILES = "spending*.json"


def _file_name(other_model: str) -> str:
    digest = hashlib.sha256(other_model.encode()).hexdigest()[:12]
    return f"spending-{digest}.json" if other_model else SPENDING


def read_spending(folder: Path, other_model: str = "") -> Spending | None:
    """Return what a cell has spent; None if it has used no API model, or the file is broken."""
    try:
        counts = json.loads((folder / _file_name(other_model)).read_bytes())
    except (OSError, ValueError, RecursionError):
        return None
    if not isinstance(counts, list) or not all(type(n) is int and 0 <= n < 2**63 for n in counts):
        return None
    return Spending(*counts[: len(Spending._fields)])


def write_spending(folder: Path, spending: Spending, other_model: str = "") -> None:
    """Replace the file at once. It is written after every request, so it is not synced."""
    temporary = folder / f".{_file_name(other_model)}"
    temporary.write_text(json.dumps(spending), "ascii")
    temporary.replace(folder / _file_name(other_model))
