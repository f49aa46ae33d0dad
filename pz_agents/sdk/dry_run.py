"""Calls a user's code in a forked process that has a time limit and leaves no trace.

The fork has its own memory. Its inherited files and sockets lead to the null device, and the
system lets it open no others, which also holds for compiled code such as ``torch.save``. Python's
``open`` still reads, and drops what is written. Any other lasting effect ends the fork at once, so
no retry loop sees an error. This guards against accidents; it is no sandbox for hostile code.
"""

import builtins
import gc
import io
import logging
import os
import resource
import signal
import socket
import stat
import sys
import threading
import warnings
from collections.abc import Callable
from multiprocessing import Pipe
from pathlib import Path
from typing import Any, NoReturn

from pz_agents._event_loop import open_loop
from pz_envs._file_journal import stop_journal
from pz_envs.datasets import _cache_path

_LASTING = (
    *("os.remove", "os.rename", "os.rmdir", "os.truncate", "os.link", "os.symlink", "os.chmod"),
    *("os.utime", "os.system", "os.fork", "os.exec", "os.spawn", "os.posix_spawn", "os.kill"),
    *("shutil.", "socket.", "sqlite3.connect", "subprocess."),
)
"""The beginnings of the audit events whose effect cannot be dropped."""

Finish = Callable[[object], NoReturn]
"""Ends a dry run with a result, from any thread. No ``except`` catches it."""


def dry_run(work: Callable[[Finish], object], seconds: float) -> object:
    """Return the result of ``work``; None if it fails, takes too long, or needs an effect."""
    if seconds <= 0 or _list_mapped_files():
        return None
    reader, writer = Pipe(duplex=False)

    def finish(result: object) -> NoReturn:
        writer.send(result)
        os._exit(0)

    with warnings.catch_warnings(action="ignore"):  # of threads: the time limit ends a deadlock
        pid = os.fork()
    if not pid:
        try:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.setitimer(signal.ITIMER_REAL, seconds)  # in case the parent is killed
            _isolate(writer.fileno())
            finish(work(finish))
        finally:
            give_up()
    try:
        writer.close()
        return reader.recv() if reader.poll(seconds) else None
    except EOFError:
        return None
    finally:
        reader.close()
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


def give_up(*_: object) -> NoReturn:
    """End a dry run without a result. Only its fork may call this."""
    os._exit(1)


def is_event_loops(item: object) -> bool:
    """Return whether ``item`` is a socket of the dry run's event loop; it has no other live one."""
    number = item.fileno() if isinstance(item, socket.socket) else -1
    return number >= 0 and stat.S_ISSOCK(os.fstat(number).st_mode)


def _list_mapped_files() -> set[str]:
    """Return the files that a fork could change through memory; only Linux tells.

    Jericho's cached lists are left out. A fork connects to their databases anew, which ends it.
    """
    try:
        lines = Path("/proc/self/maps").read_bytes().splitlines()
    except OSError:
        return set()
    mappings = (line.split(maxsplit=5) for line in lines)
    paths = {os.fsdecode(path) for _, permissions, *_, path in mappings if permissions == b"rw-s"}
    harmless = ("/dev/", os.path.realpath(_cache_path() / "jericho") + "/")
    return {path for path in paths if not path.startswith(harmless) and os.path.isfile(path)}


def _isolate(result_descriptor: int) -> None:
    stop_journal()
    gc.freeze()  # the parent's garbage has finalizers that delete files
    if torch := sys.modules.get("torch"):
        torch.set_num_threads(1)  # OpenMP would wait for the parent's threads
    logging.disable()
    sys.stdout = sys.stderr = open(os.devnull, "w", encoding="utf-8")  # noqa: SIM115
    for descriptor in set(map(int, os.listdir("/dev/fd"))) - {result_descriptor}:
        os.dup2(sys.stdout.fileno(), descriptor)
    open_loop()  # for coroutines; it needs descriptors, which are refused from here on
    files = _FileGuard()
    vars(builtins).update(input=give_up, open=files.open)
    vars(io).update(open=files.open)
    sys.addaudithook(files.audit)


class _FileGuard:
    """Keeps the limit of open files at 0, except within its own ``open``."""

    def __init__(self) -> None:
        self._open, self._lock = io.open, threading.Lock()
        self._written: set[str] = set()
        self._limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        self._forbid_files()

    def open(self, file: Any, mode: str = "r", *arguments: Any, **options: Any) -> Any:
        path, reads = os.path.abspath(file), "r" in mode
        if "+" in mode or options.get("opener") or (reads and path in self._written):
            give_up()
        if not reads:
            self._written.add(path)
            file, mode = os.devnull, "wb" if "b" in mode else "w"
        with self._lock:
            if threading.active_count() > 1:  # another thread could use the lifted limit
                give_up()
            resource.setrlimit(resource.RLIMIT_NOFILE, self._limits)
            try:
                return self._open(file, mode, *arguments, **options)
            finally:
                self._forbid_files()

    def audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        is_refused = event in ("open", "os.listdir", "os.scandir") and not self._lock.locked()
        makes_folder = event == "os.mkdir" and not os.path.isdir(arguments[0])
        if is_refused or makes_folder or event.startswith(_LASTING):
            give_up()

    def _forbid_files(self) -> None:
        resource.setrlimit(resource.RLIMIT_NOFILE, (0, self._limits[1]))
