"""``spending.json``: all that an API model has billed for a cell, for unfinished episodes too.

The file is a list of the counts of ``Spending``. Formats before 5 have only the first two, and
format 5 has five. A program's other models, such as a judge, have ``spending-HASH.json`` each. The
hash is of the spec without its transport options; before format 8 it was of the whole spec.
"""

import hashlib
import json
from pathlib import Path

from pz_agents.models.ledger import parse_counts, read_unsettled
from pz_agents.models.metering import sum_spending
from pz_agents.models.prices import Spending
from pz_agents.models.transport import drop_transport
from pz_bench.cell.contents import texts_in
from pz_bench.store.files import CELL

SPENDING = "spending.json"
SPENDING_FILES = "spending*.json"


def _file_name(other_model: str) -> str:
    digest = hashlib.sha256(other_model.encode()).hexdigest()[:12]
    return f"spending-{digest}.json" if other_model else SPENDING


def read_spending(folder: Path, other_model: str = "") -> Spending | None:
    """Return what a cell has spent; None if it has used no API model, or the file is broken."""
    settled = read_settled(folder, other_model)
    unsettled = read_unsettled(folder).get(drop_transport(other_model))
    return sum_spending((settled or Spending(), unsettled)) if unsettled else settled


def read_settled(folder: Path, other_model: str = "") -> Spending | None:
    """Return ``read_spending`` without the requests that a process has left unsettled."""
    model = drop_transport(other_model)
    spending = _read_counts(folder / _file_name(model))
    if spending or not model:
        return spending
    old_files = {folder / _file_name(spec) for spec in (other_model, *_list_specs(folder, model))}
    parts = list(filter(None, map(_read_counts, old_files)))
    return sum_spending(parts) if parts else None


def _list_specs(folder: Path, model: str) -> list[str]:
    """Return the specs with which a stored cell names ``model``."""
    try:
        texts = set(texts_in(json.loads((folder / CELL).read_bytes())))
    except OSError, ValueError, RecursionError:
        return []
    texts |= {text.rpartition(" ")[0] for text in texts}  # in the identity, a hash follows
    return [text for text in texts if drop_transport(text) == model]


def _read_counts(path: Path) -> Spending | None:
    try:
        return parse_counts(json.loads(path.read_bytes()))
    except OSError, ValueError, RecursionError:
        return None


def write_spending(folder: Path, spending: Spending, other_model: str = "") -> None:
    """Replace the file at once. It is written after every request, so it is not synced."""
    name = _file_name(drop_transport(other_model))
    temporary = folder / f".{name}"
    temporary.write_text(json.dumps(spending), "ascii")
    temporary.replace(folder / name)
