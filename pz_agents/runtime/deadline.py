"""Ends long work at a given time.

Work is left only where it calls ``check_deadline``, such as between two turns. So the models and
games that it used can be used again. A deadline holds for the thread that set it.
"""

import contextvars
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager

_is_late: contextvars.ContextVar[Callable[[], bool]] = contextvars.ContextVar(
    "is_late", default=lambda: False
)


class OutOfTime(BaseException):
    """The deadline has passed. It is no ``Exception``, which would count as an agent's failure."""


def deadline(
    moment: float, when: Callable[[], bool] = lambda: True
) -> AbstractContextManager[object]:
    """Let this block raise ``OutOfTime`` after ``moment`` of ``time.monotonic``, if ``when()``."""
    return _is_late.set(lambda: time.monotonic() >= moment and when())


def check_deadline() -> None:
    """Raise ``OutOfTime`` if the deadline of the current block has passed."""
    if _is_late.get()():
        raise OutOfTime


_began: contextvars.ContextVar[float | None] = contextvars.ContextVar("began", default=None)


@contextmanager
def start_clock() -> Iterator[float]:
    """Yield when the outermost of these blocks began, so that a budget includes the start-up."""
    began = _began.get() or time.monotonic()
    with _began.set(began):
        yield began
