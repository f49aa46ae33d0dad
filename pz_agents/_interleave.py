"""Threads that run one at a time and change over only while one waits for a model.

The episode loop calls an agent in one such thread for each turn, so that a slow reply delays only
its own episode. The agent's code never runs in two threads at once and needs no locks. A model
wraps its wait for an answer in ``let_others_run``, which does nothing in any other thread.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator

_THREAD_NAME = "pz-turn"

_current = threading.local()


class _Closed(BaseException):
    """Ends a thread whose result nobody wants any more. No ``except Exception`` catches it."""


class Interleaver:
    """A group of threads of which one runs at a time; at first that is the group's owner."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._owner_runs = self._lock.acquire()
        self._closed = False

    def start(self, function: Callable[[], None]) -> None:
        """Call ``function`` in a new thread of the group. It must catch its own errors."""
        threading.Thread(target=self._run, args=(function,), name=_THREAD_NAME, daemon=True).start()

    @contextlib.contextmanager
    def owner_waits(self) -> Iterator[None]:
        """Let the threads run while the owner is in this block."""
        self._release_owner()
        try:
            yield
        finally:
            self._owner_runs = self._lock.acquire()

    def close(self) -> None:
        """End each thread when its wait is over. This does not wait for them."""
        self._closed = True
        self._release_owner()

    def _release_owner(self) -> None:
        if self._owner_runs:
            self._owner_runs = False
            self._lock.release()

    def _run(self, function: Callable[[], None]) -> None:
        _current.group = self
        with self._lock, contextlib.suppress(_Closed):
            if not self._closed:
                function()

    @contextlib.contextmanager
    def _thread_waits(self) -> Iterator[None]:
        _current.group = None  # a model may wrap another model
        self._lock.release()
        try:
            yield
        finally:
            self._lock.acquire()
            _current.group = self
            if self._closed:
                raise _Closed


def let_others_run() -> contextlib.AbstractContextManager[None]:
    """Return a context in which the other threads of the caller's ``Interleaver`` may run."""
    group: Interleaver | None = getattr(_current, "group", None)
    return contextlib.nullcontext() if group is None else group._thread_waits()
