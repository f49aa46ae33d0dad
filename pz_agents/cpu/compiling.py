"""Says whether this process is compiling a kernel, to those that do not import numba."""

import contextlib
import time
from collections.abc import Iterator

_LOAD_SECONDS = 0.5
"""Loading a kernel from its cache takes less."""

_began: list[float] = []  # one for each kernel; numba's lock lets one thread compile at a time
_past_seconds = 0.0


@contextlib.contextmanager
def note_compilation() -> Iterator[None]:
    """Note that this block compiles or loads a kernel, or waits for another process to do so."""
    global _past_seconds
    _began.append(time.monotonic())
    try:
        yield
    finally:
        began = _began.pop()
        if not _began:  # a kernel's time includes that of the kernels which it calls
            _past_seconds += time.monotonic() - began


def working_time() -> float:
    """Return the seconds of a clock that stands still while kernels are compiled."""
    return min([time.monotonic(), *_began]) - _past_seconds


def is_compiling() -> bool:
    """Return whether a kernel keeps this process waiting. Any thread may ask."""
    return any(time.monotonic() - began > _LOAD_SECONDS for began in tuple(_began))
