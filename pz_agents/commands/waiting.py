"""Shows in a terminal what a command is busy with. It imports nothing slow."""

import contextlib
import logging
import os
import sys
from collections.abc import Iterator

import typer


def show_wait(text: str) -> None:
    """Print one line before a long wait, if standard error is a terminal."""
    if os.isatty(2):
        typer.secho(f"{text} ...", err=True, dim=True)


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
