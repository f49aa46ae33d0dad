"""Reads a running cell's report of its progress."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def phase_seconds_left(progress: Mapping[str, Any]) -> float | None:
    """Return what is left of a cell's phase at the speed so far; None before it has a speed."""
    done, total, since = (int(progress.get(key, 0)) for key in ("done", "total", "from"))
    seconds = float(progress.get("seconds", 0.0))
    return seconds * (total - done) / (done - since) if done > since and seconds > 0 else None
