"""Makes memory cheap for loops that make and drop many tensors and small objects."""

from __future__ import annotations

import ctypes
import gc
import platform
import resource
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from typing import TypeVar

_Function = TypeVar("_Function", bound=Callable[..., object])

_KEPT_BYTES = 2**30
"""Freed memory that the process keeps for its next tensors."""

_HEAP_BYTES = 2**25
"""Tensors up to this size come from that memory; glibc allows no more."""

_YOUNG_OBJECTS = 100_000
"""New objects between two garbage collections; Python's default is 700 or 2000."""

_FRAME_SLOTS = 2**15
"""Just over 256 kB. A block's size is a power of two, so as much again stays free."""

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3  # of glibc's malloc.h


@cache
def keep_freed_memory() -> None:
    """Ask glibc to keep freed memory: fresh memory costs a page fault every 4 kB."""
    if platform.libc_ver()[0] == "glibc":
        library = ctypes.CDLL(None)
        library.mallopt(_M_MMAP_THRESHOLD, _HEAP_BYTES)
        library.mallopt(_M_TRIM_THRESHOLD, _KEPT_BYTES)
        if resource.getrlimit(resource.RLIMIT_AS)[0] == resource.RLIM_INFINITY:
            _reserve_huge_pages()


def _reserve_huge_pages() -> None:
    """Make and drop untouched arrays, for which NumPy asks for huge pages. Tensors reuse them."""
    import numpy as np

    with suppress(MemoryError):
        [np.empty(_HEAP_BYTES // 2, np.uint8) for _ in range(_KEPT_BYTES // _HEAP_BYTES)]


@contextmanager
def collect_garbage_rarely() -> Iterator[None]:
    """Put off garbage collections: every hundredth walks all of torch and of a replay."""
    thresholds = gc.get_threshold()
    gc.set_threshold(thresholds[0] and max(thresholds[0], _YOUNG_OBJECTS))
    try:
        yield
    finally:
        gc.set_threshold(*thresholds)


def reserve_frames(function: _Function) -> _Function:
    """Give a function so large a frame that the calls below it fit into the same block of memory.

    CPython maps frames in blocks of 16 kB, and unmaps a block when its first frame returns. A loop
    at such a border pays two system calls and a page fault for each call that it makes.
    """
    function.__code__ = function.__code__.replace(co_stacksize=_FRAME_SLOTS)
    return function
