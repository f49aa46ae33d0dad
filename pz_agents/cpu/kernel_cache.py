"""Compiles kernels with numba, and keeps them in the user's cache where that works.

A kernel is compiled at its first call. Its files are named by a hash of its sources, so all
installations share them, and none gets another's outdated code.

The cache only saves time. If its folder is read-only or full, or a file in it is damaged, the
kernel is compiled anew, with one warning. Of processes that need a kernel at once, one compiles
it and the others wait.
"""

from __future__ import annotations

import contextlib
import hashlib
import logging
import sys
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any, TypeVar, cast

from pz_agents.cpu.compiling import note_compilation
from pz_envs.datasets import download_root
from pz_envs.errors import require
from pz_envs.files import locked

numba = require("numba", "pz-agents[search]")
caching = require("numba.core.caching", "pz-agents[search]")
compiler_lock = require("numba.core.compiler_lock", "pz-agents[search]")

_Function = TypeVar("_Function", bound=Callable[..., object])

_logger = logging.getLogger(__name__)


def compile_kernel(
    *fastmath: str, nogil: bool = True, is_helper: bool = False
) -> Callable[[_Function], _Function]:
    """Return numba's decorator, with a cache on disk and these fast-math flags.

    Only other kernels may call one that ``is_helper``. It gets no entry for Python, and no further
    version for each constant argument, so it compiles sooner.

    Numba also compiles each NumPy function that a kernel calls. An array's ``max`` or ``min`` takes
    longer than most kernels, and ``np.zeros`` three times as long as ``np.empty``.
    """

    def decorate(function: _Function) -> _Function:
        kernel = numba.njit(
            nogil=nogil,
            error_model="numpy",
            fastmath=set(fastmath),
            no_cfunc_wrapper=True,
            no_cpython_wrapper=is_helper,
        )(function)
        with contextlib.suppress(RuntimeError, OSError):  # no folder for the cache can be written
            kernel._cache = _OptionalCache(function)
            lock = Path(kernel._cache.cache_path, f"{function.__module__}.{function.__name__}.lock")
            kernel.compile = partial(_compile_alone, kernel, lock, is_helper)
        return cast(_Function, kernel)

    return decorate


def _compile_alone(kernel: Any, lock: Path, is_helper: bool, signature: Any) -> Any:
    """Compile or load a kernel while no other process does."""
    if is_helper:
        signature = tuple(map(numba.types.unliteral, signature))
    # Locks are taken from caller to callee, and numba's own first, so nobody waits in a circle.
    with compiler_lock.global_compiler_lock, note_compilation(), contextlib.ExitStack() as stack:
        if not kernel.is_compiling:  # else it calls itself, and has the lock
            with contextlib.suppress(OSError):
                stack.enter_context(locked(lock))
        return type(kernel).compile(kernel, signature)


def _hash_sources(namespace: Mapping[str, Any]) -> str:
    """Return a hash of a module's source and constants, and of the kernels that it imports."""
    name = namespace["__name__"]
    digest = hashlib.sha256(Path(namespace["__file__"]).read_bytes())
    imported = set()
    for key, value in namespace.items():
        if key.isupper() and isinstance(value, int | float):
            digest.update(f"{key}={value}".encode())
        elif numba.extending.is_jitted(value):
            imported.add(value.py_func.__module__)
        elif isinstance(value, ModuleType) and value.__name__.startswith("pz_agents."):
            imported.add(value.__name__)
    for other in sorted(imported - {name}):
        digest.update(_hash_sources(vars(sys.modules[other])).encode())
    return digest.hexdigest()


class _Locator(caching._CacheLocator):  # type: ignore[misc, name-defined]
    """Tells numba where a kernel's files are, whichever installation it comes from."""

    def __init__(self, function: Any, file: str) -> None:
        self._py_file = file  # numba's warnings name it
        root = numba.config.CACHE_DIR or download_root().with_name("kernels")
        self._folder = Path(root, f"numba-{numba.__version__}", function.__module__).absolute()
        sources = _hash_sources(function.__globals__).encode() + Path(__file__).read_bytes()
        self._digest = hashlib.sha256(sources).hexdigest()[:16]

    @classmethod
    def from_function(cls, function: Any, file: str) -> _Locator | None:
        try:
            locator = cls(function, file)
            locator.ensure_cache_path()
        except OSError:
            return None
        return locator

    def get_cache_path(self) -> str:
        return str(self._folder)

    def get_source_stamp(self) -> str:
        return self._digest

    def get_disambiguator(self) -> str:
        return self._digest


class _Storage(caching.CompileResultCacheImpl):  # type: ignore[misc, name-defined]
    """Tries numba's own folders only if the user's cache cannot be written."""

    _locator_classes = (_Locator, *caching.CompileResultCacheImpl._locator_classes)


class _OptionalCache(caching.FunctionCache):  # type: ignore[misc, name-defined]
    """Numba's cache of one function, whose failures are not the caller's."""

    _impl_class = _Storage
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
