"""Signals that ask a process to stop: SIGINT, SIGTERM, SIGHUP and SIGUSR1.

``KeyboardInterrupt`` stands for Ctrl-C and its subclass ``Terminated`` for the others, so code that
saves at one saves at all. Handlers are put back where a block ends, and only the main thread has
any. SIGHUP and SIGUSR1 are left alone where they are ignored (``nohup``) or have another handler.
"""

import contextlib
import signal
import threading
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any

_ALWAYS = (signal.SIGINT, signal.SIGTERM)
_IF_FREE = tuple(getattr(signal, name) for name in ("SIGHUP", "SIGUSR1") if hasattr(signal, name))


class Terminated(KeyboardInterrupt):
    """SIGTERM came, or the signal ``number``."""

    def __init__(self, number: int = signal.SIGTERM) -> None:
        super().__init__(int(number))
        self.number = number


def exit_status(stopped: KeyboardInterrupt) -> int:
    """Return what a process that was stopped exits with: 128 and the signal's number."""
    return 128 + (stopped.number if isinstance(stopped, Terminated) else signal.SIGINT)


class Interrupt:
    """Holds a signal back until the code reaches a place where it may raise.

    Args:
        signals: how many signals are handled so. The next one does what it did before.

    Attributes:
        requested: the exception of the first signal; None before one came.
    """

    def __init__(self, signals: int = 1) -> None:
        self.requested: KeyboardInterrupt | None = None
        self._left = signals
        self._may_raise: Callable[[], bool] | None = None
        self._previous: dict[int, Any] = {}

    def __enter__(self) -> Interrupt:
        if threading.current_thread() is threading.main_thread():
            for number in (*_ALWAYS, *filter(_is_free, _IF_FREE)):
                self._previous[number] = signal.signal(number, self._handle)
        return self

    def __exit__(self, *_: object) -> None:
        self._restore()

    @contextlib.contextmanager
    def allowed(self, when: Callable[[], bool] = lambda: True) -> Iterator[None]:
        """Let a signal raise inside this block, at any moment at which ``when`` returns True."""
        self._may_raise = when
        try:
            self._raise_if_allowed()
            yield
        finally:
            self._may_raise = None

    def _handle(self, number: int, frame: FrameType | None) -> None:
        if self.requested is None:
            self.requested = KeyboardInterrupt() if number == signal.SIGINT else Terminated(number)
        self._left -= 1
        if self._left <= 0:
            self._restore()
        self._raise_if_allowed()

    def _raise_if_allowed(self) -> None:
        if self.requested is not None and self._may_raise is not None and self._may_raise():
            raise self.requested

    def _restore(self) -> None:
        while self._previous:
            signal.signal(*self._previous.popitem())


def _is_free(number: int) -> bool:
    handler = signal.getsignal(number)
    return handler == signal.SIG_DFL or isinstance(getattr(handler, "__self__", None), Interrupt)
