"""Shows in a terminal what a command is busy with. It imports nothing slow.

Users' files are imported meanwhile, and may inspect or replace the standard streams. Rich's
displays would hide the streams' attributes, and undo such a replacement.
"""

from __future__ import annotations

import contextlib
import itertools
import logging
import os
import shutil
import sys
import threading
import time
from collections.abc import Iterator
from typing import Any, TextIO

_ERASE = "\x1b[K"  # from the cursor to the end of its line
_FRAMES = "-\\|/"  # of one second


class _Spinner(threading.Thread):
    """Draws a text and a clock behind the cursor, while that is at the start of a line."""

    def __init__(self, text: str) -> None:
        super().__init__(daemon=True)
        self._text = text
        self.is_line_free = True
        self.lock = threading.RLock()
        self.done = threading.Event()

    def run(self) -> None:
        began = time.monotonic()
        for frame in itertools.cycle(_FRAMES):
            self.draw(f"{frame} {self._text} | {time.monotonic() - began:.0f} s")
            if self.done.wait(1 / len(_FRAMES)):
                break
        self.draw("")

    def draw(self, line: str) -> None:
        line = line[: shutil.get_terminal_size().columns - 1]
        with self.lock, contextlib.suppress(OSError):  # the terminal is gone
            if self.is_line_free:
                os.write(2, f"{line}{_ERASE}\r".encode())


class _Stream:
    """A terminal's stream that erases the spinner before it writes."""

    def __init__(self, stream: TextIO, spinner: _Spinner) -> None:
        self._stream, self._spinner = stream, spinner

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def write(self, text: str) -> int:
        if not text or not self._spinner.is_alive():  # also in a forked process
            return self._stream.write(text)
        with self._spinner.lock:
            self._stream.write(_ERASE + text)
            self._stream.flush()
            self._spinner.is_line_free = text.endswith("\n")
        return len(text)


@contextlib.contextmanager
def show_wait(text: str) -> Iterator[None]:
    """Show ``text`` and a clock on standard error during the block; plain lines go above them.

    A pipe gets nothing, and neither does a terminal that has such a display already.
    """
    if not os.isatty(2) or sys.stderr is not sys.__stderr__ or os.environ.get("TERM") == "dumb":
        yield
        return
    spinner = _Spinner(text)
    with _wrap_stream("stdout", spinner), _wrap_stream("stderr", spinner), log_above():
        spinner.start()
        try:
            yield
        finally:
            spinner.done.set()
            spinner.join()


@contextlib.contextmanager
def _wrap_stream(name: str, spinner: _Spinner) -> Iterator[None]:
    stream = getattr(sys, name)
    wrapped = _Stream(stream, spinner)
    if stream is getattr(sys, f"__{name}__") and stream and stream.isatty():
        setattr(sys, name, wrapped)
    try:
        yield
    finally:
        if getattr(sys, name) is wrapped:
            setattr(sys, name, stream)


@contextlib.contextmanager
def log_above() -> Iterator[None]:
    """Let the log write to what standard error is now: above a bar, not into it."""
    handlers = [
        handler
        for handler in logging.getLogger().handlers
        if isinstance(handler, logging.StreamHandler) and handler.stream is sys.__stderr__
    ]
    for handler in handlers:
        handler.setStream(sys.stderr)
    try:
        yield
    finally:
        for handler in handlers:
            handler.setStream(sys.__stderr__)
