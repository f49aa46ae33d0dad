"""The log file of a runtime's process: its output, and the tracebacks of its errors.

Standard output of such a process is its log, because vLLM and NCCL write there. An error that
leaves the process gets a last line that names the file.
"""

import contextlib
import faulthandler
import io
import os
import signal
import socket
import sys
import time
import traceback
from pathlib import Path

from pz_envs.errors import ConfigError, DataError, LostError, PzError

STACKS_SIGNAL = signal.SIGUSR1
"""Makes a process with a log write the stack of each of its threads there."""

_POINTER = "Output and tracebacks: "


def log_path(folder: Path | None, name: str) -> Path | None:
    """Return the log of the process ``name``, and make its folder; None without a folder."""
    if folder is None:
        return None
    folder.mkdir(parents=True, exist_ok=True)
    return folder / f"{name}.log"


def name_log(log: Path | str | None) -> str:
    """Return the last line of a message about a process with this log; empty without a log."""
    return f"\n{_POINTER}{log}" if log else ""


def redirect_output(log: str) -> bool:
    """Send this process's standard output and error to ``log``; returns whether that worked."""
    try:
        os.makedirs(os.path.dirname(log), exist_ok=True)  # this may be another machine
        with open(log, "ab") as file:
            os.dup2(file.fileno(), 1)
            os.dup2(file.fileno(), 2)
    except OSError:
        return False
    return True


def begin_log(factory: str) -> None:
    """Write the first line of the log, and let crashes and ``STACKS_SIGNAL`` write stacks."""
    if isinstance(sys.__stdout__, io.TextIOWrapper):
        sys.__stdout__.reconfigure(line_buffering=True)  # a killed process flushes nothing
    # At this level vLLM says how large its cache is, and which weights it did not load.
    os.environ.setdefault("VLLM_LOGGING_LEVEL", "INFO")
    faulthandler.enable(1)
    faulthandler.register(STACKS_SIGNAL, 1)
    devices = os.environ.get("CUDA_VISIBLE_DEVICES", "not set")
    where = f"process {os.getpid()} on {socket.gethostname()}"
    _write(f"{factory} starts as {where}; CUDA_VISIBLE_DEVICES: {devices}\n")


def record_error(error: Exception, action: str, log: str) -> None:
    """Write the traceback of ``error`` to the log, and add a note that names the log.

    An error about the user's settings or data says all by itself and gets no note. Neither does one
    that names the log of the process where it began. Without a log, the note of an unexpected
    error names the file and line that raised it.
    """
    if not log and not isinstance(error, PzError):
        frame = traceback.extract_tb(error.__traceback__)[-1]
        error.add_note(f"Raised in {frame.filename}, line {frame.lineno}, in {frame.name}")
    if not log or isinstance(error, LostError):  # callers repeat a lost call many times
        return
    _write(f"{action} failed\n{''.join(traceback.format_exception(error))}")
    if not isinstance(error, ConfigError | DataError) and _POINTER not in str(error):
        error.add_note(f"{_POINTER}{log}")


def _write(text: str) -> None:
    with contextlib.suppress(OSError):
        os.write(1, f"{time.strftime('%Y-%m-%d %H:%M:%S')} {text}".encode(errors="replace"))
