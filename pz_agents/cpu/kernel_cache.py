"""Compiles kernels with numba, and keeps them on disk where that works.

The cache only saves time. If its folder is read-only or full, or a file in it is damaged, the
kernel is compiled anew, with one warning. Of processes that need a kernel at once, one compiles
it and the others wait.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, TypeVar, cast

from pz_agents.cpu.compiling import note_compilation
from pz_envs.errors import require
from pz_envs.files import locked

numba = require("numba", "pz-agents[search]")
caching = require("numba.core.caching", "pz-agents[search]")
compiler_lock = require("numba.core.compiler_lock", "pz-agents[search]")

_Function = TypeVar("_Function", bound=Callable[..., object])

_logger = logging.getLogger(__name__)


def compile_kernel(*fastmath: str, nogil: bool = True) -> Callable[[_Function], _Function]:
    """Return numba's decorator, with a cache on disk and these fast-math flags."""

    def decorate(function: _Function) -> _Function:
        kernel = numba.njit(nogil=nogil, error_model="numpy", fastmath=set(fastmath))(function)
        with contextlib.suppress(RuntimeError, OSError):  # no folder for the cache can be written
            kernel._cache = _OptionalCache(function)
            lock = Path(kernel._cache.cache_path, f"{function.__module__}.{function.__name__}.lock")
            kernel.compile = partial(_compile_alone, kernel, lock)
        return cast(_Function, kernel)

    return decorate


def _compile_alone(kernel: Any, lock: Path, signature: Any) -> Any:
    """Compile or load a kernel while no other process does."""
    # Locks are taken from caller to callee, and numba's own first, so nobody waits in a circle.
    with compiler_lock.global_compiler_lock, note_compilation(), contextlib.ExitStack() as stack:
        if not kernel.is_compiling:  # else it calls itself, and has the lock
            with contextlib.suppress(OSError):
                stack.enter_context(locked(lock))
        return type(kernel).compile(kernel, signature)


class _OptionalCache(caching.FunctionCache):  # type: ignore[misc, name-defined]
    """Numba's cache of one function, whose failures are not the caller's."""

    _warned = False

    def load_overload(self, signature: Any, context: Any) -> Any:
        try:
            return super().load_overload(signature, context)
        except Exception as error:  # a damaged pickle can raise anything
            self._discard(error)
            return None

    def save_overload(self, signature: Any, compiled: Any) -> None:
        try:
            super().save_overload(signature, compiled)
        except Exception as error:  # saving reads the index first
            self._discard(error)

    def _discard(self, error: Exception) -> None:
        """Empty the index: it is damaged, or names a file that still holds older code."""
        with contextlib.suppress(OSError):
            self.flush()
        if not _OptionalCache._warned:
            _OptionalCache._warned = True
            _logger.warning(
                "the cache of compiled kernels in %s failed (%s: %s), so they are compiled anew. "
                "NUMBA_CACHE_DIR chooses another folder",
                self.cache_path,
                type(error).__name__,
                error,
            )
