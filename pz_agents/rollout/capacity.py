"""How many environments can be open at once, in the host's memory and in an engine they share."""

import contextlib
from collections.abc import Mapping
from typing import Any

from pz_envs.families import EnvRow
from pz_envs.scienceworld.heap import DEFAULT_HEAP_MB, HOUSE_MB, heap_for


def has_spare_memory() -> bool:
    """Return whether a fifth of the host's memory is available; True without ``psutil``."""
    with contextlib.suppress(ImportError):
        import psutil

        memory = psutil.virtual_memory()
        return bool(5 * memory.available > memory.total)
    return True


def capacity_kwargs(row: EnvRow, count: int) -> dict[str, Any]:
    """Return the arguments with which ``count`` environments can be open in one process."""
    needs_more = row.family == "scienceworld" and heap_for(count) > DEFAULT_HEAP_MB
    return {"heap_mb": heap_for(count)} if needs_more else {}


def count_roomy(row: EnvRow, env_kwargs: Mapping[str, Any]) -> int | None:
    """Return how many environments fit well into an engine that may already run; None: any."""
    capacity = find_capacity(row, {"heap_mb": DEFAULT_HEAP_MB, **env_kwargs})
    return capacity and max(capacity * 3 // 4, 1)  # the rest is for the garbage collector


def find_capacity(row: EnvRow, env_kwargs: Mapping[str, Any]) -> int | None:
    """Return how many environments the user's own arguments leave room for; None: any number."""
    is_limited = row.family == "scienceworld" and "heap_mb" in env_kwargs
    return int(env_kwargs["heap_mb"]) // HOUSE_MB if is_limited else None
