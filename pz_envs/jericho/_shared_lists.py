"""Lists of commands that the isolated engines of one process have found, by their state's key.

A run's players pass the same states again and again, each in an engine of its own. Where a list
depends on the state alone, one search serves them all.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable

from pz_envs.jericho.engine import Listing

_KEPT = 50_000

_lists: dict[bytes, tuple[str, ...]] = {}
# By process too: a forked copy must not wait for a thread that only its parent has.
_searching: dict[tuple[int, bytes], threading.Lock] = {}


def find_or_search(key: bytes, search: Callable[[], Listing]) -> Listing:
    """Return a state's list. Where another thread is searching for it, wait for that one."""
    try:
        with _searching.setdefault((os.getpid(), key), threading.Lock()):
            if (commands := _lists.get(key)) is not None:
                return Listing(commands)
            listing = search()
            if listing.commands is not None:
                if len(_lists) >= _KEPT:
                    _lists.clear()
                _lists[key] = tuple(listing.commands)
            return listing
    finally:
        _searching.pop((os.getpid(), key), None)
