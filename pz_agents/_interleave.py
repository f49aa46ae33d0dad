"""Threads that run one at a time and change over only while one waits for a model.

The episode loop calls an agent in one such thread for each turn, so that a slow reply delays only
its own episode. The agent's code never runs in two threads at once and needs no locks. A model
wraps its wait for an answer in ``let_others_run``, which does nothing in any other thread.

Some code is bound to the thread that plays the episodes, the group's owner: a user's tool with an
SQLite connection, or a coroutine with its event loop. ``call_in_owner`` and ``await_in_owner`` run
it there.
"""

import asyncio
import contextlib
import contextvars
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future
from functools import partial
from typing import Any

from pz_agents._event_loop import start_task, wait_for

_THREAD_NAME = "pz-turn"
_POLL_SECONDS = 0.005
_CANCEL_SECONDS = 1.0

_current = threading.local()


class _Closed(BaseException):
    """Ends a thread whose result nobody wants any more. No ``except Exception`` catches it."""


class Interleaver:
    """A group of threads of which one runs at a time; at first that is the group's owner.

    Args:
        wake_owner: ends the owner's wait, so that it calls ``run_jobs``.
    """

    def __init__(self, wake_owner: Callable[[], None] = lambda: None) -> None:
        self._wake_owner = wake_owner
        self._jobs: deque[tuple[Callable[[], Any], Future[Any]]] = deque()
        self._tasks: set[asyncio.Future[Any]] = set()
        self._lock = threading.Lock()
        self._owner_runs = self._lock.acquire()
        self._closed = False

    def start(self, function: Callable[[], None]) -> None:
        """Call ``function`` in a new thread of the group. It must catch its own errors."""
        run = partial(contextvars.copy_context().run, self._run, function)
        threading.Thread(target=run, name=_THREAD_NAME, daemon=True).start()

    def run_jobs(self) -> None:
        """Make the calls that the threads have handed to the owner."""
        while self._jobs:
            function, future = self._jobs[0]
            try:
                future.set_result(function())
            except Exception as error:  # the waiting thread raises it
                future.set_exception(error)
            self._jobs.popleft()  # only now, so that `close` finds a job that was interrupted

    def run_tasks(self, is_needed: Callable[[], bool], seconds: float) -> None:
        """Run the threads' coroutines in the owner until it ``is_needed``, or for ``seconds``."""

        async def poll(until: float) -> None:
            await asyncio.sleep(0)
            while self._tasks and not is_needed() and time.monotonic() < until:
                await asyncio.sleep(_POLL_SECONDS)

        if self._tasks:
            wait_for(poll(time.monotonic() + seconds))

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
        while self._jobs:
            self._jobs.popleft()[1].cancel()
        for task in self._tasks:
            task.cancel()
        self.run_tasks(lambda: False, _CANCEL_SECONDS)

    def _release_owner(self) -> None:
        if self._owner_runs:
            self._owner_runs = False
            self._lock.release()

    def _run(self, function: Callable[[], None]) -> None:
        _current.group = _current.home = self
        with self._lock, contextlib.suppress(_Closed):
            if not self._closed:
                function()

    def _call[Result](self, function: Callable[[], Result]) -> Result:
        future: Future[Result] = Future()
        self._jobs.append((partial(contextvars.copy_context().run, function), future))
        if self._closed:
            raise _Closed
        self._wake_owner()
        with let_others_run():
            return future.result()

    def _await[Result](self, answer: Awaitable[Result]) -> Result:
        done = threading.Event()

        def start() -> asyncio.Future[Result]:
            self._tasks.add(task := start_task(answer))
            task.add_done_callback(self._tasks.discard)
            task.add_done_callback(lambda _: done.set())
            return task

        task = self._call(start)
        with let_others_run():
            done.wait()
        return task.result()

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


@contextlib.contextmanager
def keep_others_waiting() -> Iterator[None]:
    """Let ``let_others_run`` do nothing in this block."""
    group, _current.group = getattr(_current, "group", None), None
    try:
        yield
    finally:
        _current.group = group


def call_in_owner[Result](function: Callable[[], Result]) -> Result:
    """Return the result of ``function``, called by the owner of this thread's group, if any."""
    group: Interleaver | None = getattr(_current, "home", None)
    return function() if group is None else group._call(function)


def await_in_owner(answer: Awaitable[Any]) -> Any:
    """Return the result of ``answer``, awaited by the owner of this thread's group, if any."""
    group: Interleaver | None = getattr(_current, "home", None)
    return wait_for(answer) if group is None else group._await(answer)
