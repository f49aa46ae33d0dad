"""A running cell's report of its progress: the time left, and whether a rate limit holds it."""

import os
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pz_bench.store.files import PROGRESS

RATE_LIMITED = "rate_limited"
"""A key of a report; also a file in the cell's folder, whose time is the end of the wait."""

_RETRY_SECONDS = 2.0


def mark_rate_limit(folder: Path, seconds: float) -> None:
    """Note that a request of the cell in ``folder`` waits so long for a rate limit."""
    until = time.time() + seconds + _RETRY_SECONDS
    with open(folder / RATE_LIMITED, "ab") as file:
        os.utime(file.fileno(), (until, until))


def is_rate_limited(folder: Path) -> bool:
    """Return whether the wait that ``mark_rate_limit`` has noted still lasts."""
    try:
        return (folder / RATE_LIMITED).stat().st_mtime > time.time()
    except FileNotFoundError:
        return False


def clear_progress(folder: Path) -> None:
    """Delete the report of a cell that has ended."""
    for name in (PROGRESS, RATE_LIMITED):
        (folder / name).unlink(missing_ok=True)


def phase_seconds_left(progress: Mapping[str, Any]) -> float | None:
    """Return the remaining time of a cell's phase at the speed so far; None if unknown."""
    if progress.get(RATE_LIMITED):
        return None
    done, total, since = (int(progress.get(key, 0)) for key in ("done", "total", "from"))
    seconds = float(progress.get("seconds", 0.0))
    return seconds * (total - done) / (done - since) if done > since and seconds > 0 else None
