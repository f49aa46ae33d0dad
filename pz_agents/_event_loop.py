"""Runs users' coroutines on one event loop that stays open between calls.

Semaphores, clients and connections belong to the loop that first used them. A user's module may
keep them from step to step and from run to run, so the loop lives as long as the process.
"""

import asyncio
import atexit
import functools
import os
import threading
from collections.abc import Awaitable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any


def open_loop() -> asyncio.AbstractEventLoop:
    """Return this thread's loop, which is made at its first use."""
    return _make_loop(os.getpid(), threading.get_ident())


def start_task(answer: Awaitable[Any]) -> asyncio.Future[Any]:
    """Put ``answer`` on this thread's loop. It runs while the thread is in ``wait_for``."""
    return asyncio.ensure_future(answer, loop=open_loop())


async def gather(answers: Iterable[Awaitable[Any]]) -> list[Any]:
    """Return the result or the error of each of ``answers``, which run side by side."""
    return await asyncio.gather(*answers, return_exceptions=True)


def wait_for(answer: Awaitable[Any]) -> Any:
    """Return the result of ``answer``. An interruption cancels it."""
    task = start_task(answer)
    loop = task.get_loop()
    if not _has_running_loop():
        try:
            return loop.run_until_complete(task)
        finally:
            task.cancel()
    # A notebook runs a loop of its own in this thread, which allows no second one.
    with ThreadPoolExecutor(1) as thread:
        try:
            return thread.submit(loop.run_until_complete, task).result()
        finally:
            loop.call_soon_threadsafe(task.cancel)


@functools.cache
def _make_loop(process: int, thread: int) -> asyncio.AbstractEventLoop:
    loop = asyncio.new_event_loop()
    atexit.register(loop.close)
    return loop


def _has_running_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
