"""The cache of compiled kernels, built on numba's private classes.

Numba's own ``cache=True`` keeps the old code of an edited helper, and raises at a damaged index.
Only ``kernel_cache.py`` imports this module, and does without it if numba has changed.
"""

import contextlib
import hashlib
import importlib
import logging
import sys
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any

from pz_agents.cpu.compiling import note_compilation
from pz_envs.datasets import download_root
from pz_envs.files import locked

numba = importlib.import_module("numba")
caching = importlib.import_module("numba.core.caching")
_COMPILER_LOCK = importlib.import_module("numba.core.compiler_lock").global_compiler_lock

_COMPILER_OPTIONS = Path(__file__).with_name("kernel_cache.py")

_logger = logging.getLogger(__name__)


def attach_cache(kernel: Any, function: Callable[..., object], is_helper: bool) -> None:
    """Let the kernel of ``function`` use the cache. After an error the kernel is unchanged."""
    cache = _OptionalCache(function)
    lock = Path(cache.cache_path, f"{function.__module__}.{function.__name__}.lock")
    kernel._cache = cache
    kernel.compile = partial(_compile_alone, kernel, lock, is_helper)


def _compile_alone(kernel: Any, lock: Path, is_helper: bool, signature: Any) -> Any:
    """Compile or load a kernel while no other process does."""
    if is_helper:
        signature = tuple(map(numba.types.unliteral, signature))
    # Locks are taken from caller to callee, and numba's own first, so nobody waits in a circle.
    with _COMPILER_LOCK, note_compilation(), contextlib.ExitStack() as stack:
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
        sources = _hash_sources(function.__globals__).encode() + _COMPILER_OPTIONS.read_bytes()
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
