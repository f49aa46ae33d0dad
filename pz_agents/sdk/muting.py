"""Keeps calls that an agent repeats from writing its logs a second time."""

from __future__ import annotations

import builtins
import contextlib
import functools
import io
import logging
import os
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import IO, Any, NoReturn
from unittest.mock import patch

_LASTING = (
    *("os.remove", "os.rename", "os.rmdir", "os.truncate", "os.link", "os.symlink", "shutil."),
    *("os.system", "os.fork", "os.exec", "os.spawn", "os.posix_spawn", "os.kill"),
    *("sqlite3.connect", "socket.sendto", "socket.sendmsg"),
)
"""The beginnings of the audit events whose effect cannot be dropped."""


@contextlib.contextmanager
def mute(files: Sequence[IO[Any]], stop: Callable[[], NoReturn]) -> Iterator[None]:
    """Drop what is printed and logged, and written to ``files`` or to those this thread opens.

    ``stop`` is called where that would mislead the agent: it asks a person, or reads what it wrote.
    It is also called before any other lasting effect, such as deleting or replacing a file.
    """
    real_open, thread, written = io.open, threading.current_thread(), set()

    def open_muted(file: Any, mode: str = "r", *arguments: Any, **options: Any) -> Any:
        if threading.current_thread() is thread and not isinstance(file, int):
            path, reads = os.path.abspath(file), "r" in mode
            if "+" in mode or (reads and path in written):
                stop()
            if not reads:
                written.add(path)
                file, mode = os.devnull, "wb" if "b" in mode else "w"
        return real_open(file, mode, *arguments, **options)

    with contextlib.ExitStack() as stack:
        nowhere = stack.enter_context(open(os.devnull, "w", encoding="utf-8"))
        for file in files:
            with contextlib.suppress(OSError, ValueError):  # closed, or no file of the system
                if not file.readable():
                    stack.enter_context(_divert(file, nowhere))
        stack.enter_context(contextlib.redirect_stdout(nowhere))
        stack.enter_context(contextlib.redirect_stderr(nowhere))
        stack.callback(logging.disable, logging.root.manager.disable)
        logging.disable()
        stack.enter_context(patch.object(builtins, "input", lambda *_: stop()))
        for module in (builtins, io):
            stack.enter_context(patch.object(module, "open", open_muted))
        others = {other.ident for other in threading.enumerate() if other is not thread}
        stops = _watch_lasting_effects()
        stops.append(lambda: threading.get_ident() in others or stop())
        stack.callback(stops.pop)
        yield


@functools.cache
def _watch_lasting_effects() -> list[Callable[[], object]]:
    """Return the list of what is called before such an effect; an audit hook stays for good."""
    stops: list[Callable[[], object]] = []

    def audit(event: str, arguments: tuple[Any, ...]) -> None:
        for stop in stops:
            if _is_lasting(event, arguments):
                stop()

    sys.addaudithook(audit)
    return stops


def _is_lasting(event: str, arguments: tuple[Any, ...]) -> bool:
    if event == "open":
        path, _, flags = arguments
        return bool(flags & (os.O_WRONLY | os.O_RDWR)) and path != os.devnull
    return not os.path.isdir(arguments[0]) if event == "os.mkdir" else event.startswith(_LASTING)


@contextlib.contextmanager
def _divert(file: IO[Any], nowhere: IO[Any]) -> Iterator[None]:
    file.flush()
    kept = os.dup(number := file.fileno())
    os.dup2(nowhere.fileno(), number)
    try:
        yield
    finally:
        if not file.closed:
            file.flush()
            os.dup2(kept, number)
        os.close(kept)
