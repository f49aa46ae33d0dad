"""Ends a process quickly. It needs the standard library alone, so `--help` stays quick."""

import atexit
import gc
import os
import sys


def skip_collection_at_exit() -> None:
    """Let this process end without taking its modules apart, which takes seconds with torch."""
    atexit.register(_leave_objects)


def _leave_objects() -> None:
    gc.freeze()
    if "triton" in sys.modules:  # it would list its frozen objects as leaks, on 25 lines
        sys.stderr.flush()
        os.dup2(os.open(os.devnull, os.O_WRONLY), 2)
