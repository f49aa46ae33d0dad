"""Ends long work at a given time.

Work is left only where it calls ``check_deadline``, such as between two turns. So the models and
games that it used can be used again. A deadline holds for the thread that set it.
"""

import contextlib
import contextvars
import time
from collections.abc import Callable, Iterator

_is_late: contextvars.ContextVar[Callable[[], bool]] = contextvars.ContextVar(
    "is_late", default=lambda: False
)


class OutOfTime(BaseException):
    """The deadline has passed. It is no ``Exception``, which would count as an agent's failure."""


@contextlib.contextmanager
def deadline(moment: float, when: Callable[[], bool] = lambda: True) -> Iterator[None]:
    """Let this block raise ``OutOfTime`` after ``moment`` of ``time.monotonic``, if ``when()``."""
    token = _is_late.set(lambda: time.monotonic() >= moment and when())
    try:
        yield
    finally:
        _is_late.reset(token)


def check_deadline() -> None:
    """Raise ``OutOfTime`` if the deadline of the current block has passed."""
    if _is_late.get()():
        raise OutOfTime


_began: contextvars.ContextVar[float | None] = contextvars.ContextVar("began", default=None)


@contextlib.contextmanager
def start_clock() -> Iterator[float]:
    """Yield when the outermost of these blocks began, so that a budget includes the start-up."""
    began = _began.get() or time.monotonic()
    token = _began.set(began)
    try:
        yield began
    finally:
        _began.reset(token)
