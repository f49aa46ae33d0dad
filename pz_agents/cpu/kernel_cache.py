"""Compiles kernels with numba, and keeps them in the user's cache where that works.

A kernel is compiled at its first call. Its files are named by a hash of its sources, so all
installations share them, and none gets another's outdated code.

The cache only saves time. If its folder is read-only or full, or a file in it is damaged, the
kernel is compiled anew, with one warning. Of processes that need a kernel at once, one compiles
it and the others wait.
"""

from collections.abc import Callable
from typing import Any, cast

from pz_envs._records.splits import warn_once
from pz_envs.errors import require

numba = require("numba", "pz-agents[search]")


class _Kernel(numba.core.registry.CPUDispatcher):  # type: ignore[misc, name-defined]
    """A compiled function that lets the exception of a signal's handler through.

    numba runs Python code for each array that it returns, so a signal that came during the kernel
    is handled there. If the arrays form a tuple, numba goes on, and ends in a ``SystemError``.
    """

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        try:
            return super().__call__(*args, **kwargs)
        except SystemError as error:
            cause: BaseException = error
            while isinstance(cause, SystemError) and cause.__cause__ is not None:
                cause = cause.__cause__
        raise cause from None


def compile_kernel[Function: Callable[..., object]](
    *fastmath: str, nogil: bool = True, is_helper: bool = False
) -> Callable[[Function], Function]:
    """Return numba's decorator, with a cache on disk and these fast-math flags.

    Only other kernels may call one that ``is_helper``. It gets no entry for Python, and no further
    version for each constant argument, so it compiles sooner.

    Numba also compiles each NumPy function that a kernel calls. An array's ``max`` or ``min`` takes
    longer than most kernels, and ``np.zeros`` three times as long as ``np.empty``.
    """

    def decorate(function: Function) -> Function:
        kernel = numba.njit(
            nogil=nogil,
            error_model="numpy",
            fastmath=set(fastmath),
            no_cfunc_wrapper=True,
            no_cpython_wrapper=is_helper,
        )(function)
        if numba.extending.is_jitted(kernel):  # with NUMBA_DISABLE_JIT it is the function
            kernel.__class__ = _Kernel
        try:
            from pz_agents.cpu._numba_cache import attach_cache

            attach_cache(kernel, function, is_helper)
        except RuntimeError, OSError:  # no folder for the cache can be written
            pass
        except (ImportError, AttributeError, TypeError) as error:  # numba's internals have changed
            warn_once(
                f"pz's cache of kernels does not work with numba {numba.__version__} ({error}), so "
                "every process compiles them. `pip check` says whether pz supports this version"
            )
        return cast(Function, kernel)

    return decorate
