"""A process that has imported pz, and forks a copy of itself for each cell of a user's code.

The server never runs that code. So a cell reads the user's files as they are when it starts,
inherits nothing from the cell before it, and keeps its own journal. A copy has a process group of
its own, and ends as any Python program does, which flushes the user's files.
"""

import contextlib
import importlib
import os
import select
import signal
import socket
import time
from collections.abc import Callable, Mapping
from pathlib import Path

import numpy as np

from pz_bench import store
from pz_bench.cell import code_version
from pz_bench.runner import cell_process
from pz_envs.errors import LostError
from pz_envs.process import Child
from pz_envs.process_child import encode, receive, watch_parent

_MESSAGE_SECONDS = 30.0
_PRELOADED = (
    "pz_agents.evaluation.plan",
    "pz_agents.evaluation.trained",
    "pz_agents.rollout.evaluate",
)
"""What every cell imports while it runs."""


def serve(connection: socket.socket) -> int:
    """Fork for each ``[folder, variables]``; send the copy's process id, and then its exit code.

    It returns only in a copy, with the cell's exit code.
    """
    for module in _PRELOADED:
        importlib.import_module(module)
    code_version()  # cached
    server = os.getpid()
    while True:
        folder, variables = receive(connection)
        if not (pid := os.fork()):
            break
        with contextlib.suppress(OSError):  # the copy does the same, and either may be first
            os.setpgid(pid, pid)
        connection.sendall(encode(pid))
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)  # its id stays taken until it is reaped
        _kill_group(pid)
        connection.sendall(encode(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])))
    os.setpgid(0, 0)
    watch_parent(connection, server)
    os.environ.update(variables)
    np.random.seed()  # noqa: NPY002  (a new process has fresh entropy; `random` sees to that itself)
    importlib.invalidate_caches()
    cell_process.redirect_output(folder)
    return cell_process.run(connection, folder)


def _kill_group(pid: int) -> None:
    """Kill a copy and all that it has started."""
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(pid, signal.SIGKILL)


def start_server(folder: Path) -> Child:
    """Start a server; if it cannot import pz, the log of the cell in ``folder`` says why."""
    return Child(f"{__name__}:serve", {}, log=folder / store.LOG)


class ForkedProcess:
    """The copy of a ``server`` that measures one cell; afterwards ``release`` gets the server."""

    def __init__(
        self,
        server: Child,
        folder: Path,
        variables: Mapping[str, str],
        release: Callable[[Child], None],
    ) -> None:
        self._server, self._release = server, release
        self._pid: int | None = None
        self._code: int | None = None
        self._is_over = False
        with contextlib.suppress(LostError):  # `poll` tells
            server.send([str(folder.absolute()), dict(variables)], _MESSAGE_SECONDS)

    def poll(self) -> int | None:
        """Return the exit code of the cell, None while it is measured."""
        return self.wait(0.0)

    def wait(self, seconds: float) -> int | None:
        """Wait for the end, at most so long; returns what ``poll`` does."""
        until = time.monotonic() + seconds
        while self._code is None and self._server.poll() is None:
            poll = select.poll()
            poll.register(self._server.connection, select.POLLIN)
            if not poll.poll(1000 * min(max(until - time.monotonic(), 0.0), 1.0)):
                if time.monotonic() >= until:
                    break
                continue
            try:
                number = self._server.receive(_MESSAGE_SECONDS)
            except LostError:
                break
            if self._pid is None:
                self._pid = number
            else:
                self._code = number
        return self._server.poll() if self._code is None else self._code

    def terminate(self) -> None:
        """Ask it to save its state and end."""
        if self.poll() is not None:
            return
        if self._pid is None:
            self._server.kill()
            return
        with contextlib.suppress(ProcessLookupError):
            os.kill(self._pid, signal.SIGTERM)

    def kill(self) -> None:
        """End it with whatever it started; twice is fine."""
        if self._is_over:
            return
        self._is_over = True
        self.poll()
        if self._code is None and self._pid is not None:
            _kill_group(self._pid)
            self.wait(_MESSAGE_SECONDS)
        if self._code is None:
            self._server.kill()
        else:
            self._release(self._server)
