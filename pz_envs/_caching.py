"""Caches whose values are costly: each is made once, however many threads or processes ask.

``functools.lru_cache`` lets every thread that misses compute the value. Episodes start in a hundred
threads at once, so each of them would read the same archive.
"""

import functools
import os
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any, cast

from pz_envs.errors import InfraError
from pz_envs.files import locked


def locked_cache[Function: Callable[..., Any]](maxsize: int) -> Callable[[Function], Function]:
    """Return ``lru_cache(maxsize)`` with a lock: one thread computes, and the others wait."""

    def decorate(function: Function) -> Function:
        cached = functools.lru_cache(maxsize)(function)
        # By process, since a forked child may inherit a lock that another thread held.
        locks: dict[int, threading.RLock] = {}

        @functools.wraps(function)
        def call(*args: Any, **kwargs: Any) -> Any:
            with locks.setdefault(os.getpid(), threading.RLock()):
                return cached(*args, **kwargs)

        vars(call).update(cache_clear=cached.cache_clear, cache_info=cached.cache_info)
        return cast(Function, call)

    return decorate


def build_once(path: Path, is_built: Callable[[Path], bool], build: Callable[[Path], None]) -> None:
    """Make ``path`` with ``build`` unless it ``is_built``; other threads and processes wait.

    Raises:
        InfraError: the folder of ``path`` cannot be written.
    """
    if is_built(path):
        return
    lock = path.with_name(f".{path.name}.lock")
    try:
        lock.parent.mkdir(parents=True, exist_ok=True)
        lock.touch()
    except OSError as error:
        raise InfraError(
            f"cannot write {path} ({error.strerror}). Name a cache folder that can be written: "
            "export PZ_CACHE=/some/folder"
        ) from error
    with locked(lock):
        try:
            if not is_built(path):
                build(path)
        finally:
            lock.unlink(missing_ok=True)
