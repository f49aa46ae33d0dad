"""Lists of commands that isolated engines have found, by their state's key.

A run's players pass the same states again and again, each in an engine of its own. So do other
seeds, the verdict's random play and a later evaluation. Where a list depends on the state alone,
one search serves them all.
"""

import contextlib
import functools
import os
import threading
from collections.abc import Callable
from pathlib import Path

from pz_envs.datasets import _cache_path
from pz_envs.jericho.cache import CommandCache
from pz_envs.jericho.engine import Listing

_MOST_BYTES = 2**28
"""A larger file is begun anew: most states are met in one run only."""

# By process too: a forked copy must not wait for a thread that only its parent has.
_searching: dict[tuple[int, bytes], threading.Lock] = {}


def find_or_search(key: bytes, search: Callable[[], Listing]) -> Listing:
    """Return a state's list. Where another thread is searching for it, wait for that one."""
    lists, lock = _open_lists(_cache_path() / "jericho/lists.sqlite", os.getpid())
    try:
        with _searching.setdefault((os.getpid(), key), threading.Lock()):
            with lock:
                commands = lists.get(key)
            if commands is not None:
                return Listing(commands)
            listing = search()
            if listing.commands is not None:
                with lock:
                    lists.put(key, tuple(listing.commands))
            return listing
    finally:
        _searching.pop((os.getpid(), key), None)


@functools.lru_cache(maxsize=1)
def _open_lists(path: Path, process: int) -> tuple[CommandCache, threading.Lock]:
    """Return one process's cache of the lists, and the lock that its threads share."""
    with contextlib.suppress(OSError):
        if path.stat().st_size > _MOST_BYTES:
            for file in path.parent.glob(f"{path.name}*"):
                file.unlink()
    return CommandCache(path, in_memory=50_000), threading.Lock()
