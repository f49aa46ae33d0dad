"""Shows in a terminal what a command is busy with. It imports nothing slow."""

from __future__ import annotations

import contextlib
import logging
import sys
from collections.abc import Iterator


@contextlib.contextmanager
def show_wait(text: str) -> Iterator[None]:
    """Show ``text`` and a clock on standard error during the block; plain lines go above them.

    A pipe gets nothing, and neither does a terminal that has such a display already.
    """
    is_terminal = sys.__stderr__ is not None and sys.__stderr__.isatty()
    if not is_terminal or sys.stderr is not sys.__stderr__:
        yield
        return
    from rich.console import Console
    from rich.progress import Progress, SpinnerColumn, TimeElapsedColumn

    display = Progress(
        SpinnerColumn("line"),
        text,
        TimeElapsedColumn(),
        console=Console(stderr=True, soft_wrap=True, markup=False, highlight=False),
        transient=True,
        refresh_per_second=4,
        redirect_stdout=sys.stdout.isatty(),
    )
    display.add_task(text)
    with display, log_above():
        yield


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
