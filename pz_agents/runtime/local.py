"""The runtime of one machine: a child process an object, reached through a unix socket.

The parent listens before it starts a child, which inherits the socket: whoever connects waits for a
child that is still starting, and is told at once of one that died. Each handle has as many threads
here as its object serves calls at a time, and they make its calls in order. What runs in a child is
``serve_object``.
"""

import contextlib
import errno
import itertools
import logging
import os
import shutil
import socket
import tempfile
import threading
import time
import weakref
from collections.abc import Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pz_agents.runtime._interface import CALL_SECONDS, Event, Handle, Resources, Runtime, Served
from pz_agents.runtime._logs import STACKS_SIGNAL, log_path, name_log
from pz_envs.errors import InfraError, LostError
from pz_envs.platforms import SHARED_MEMORY, count_cores
from pz_envs.process import Child, result_of
from pz_envs.process_child import answer, encode, receive

_WAITING = 1024
_STACKS_SECONDS = 0.2
_BUSY = "$busy"
"""The method that asks for ``Served.busy``."""


class _Shared:
    """Bytes in a file that goes with this object."""

    def __init__(self, path: str) -> None:
        self.path = path
        weakref.finalize(self, Path(path).unlink, missing_ok=True)


@dataclass(slots=True, eq=False)
class _Process:
    """A child and what it was started with; ``device`` is the GPU that it sees, empty: all."""

    handle: Handle
    arguments: Mapping[str, Any]
    device: str
    child: Child
    lane: ThreadPoolExecutor
    side: ThreadPoolExecutor
    wanted: bool = True
    reported: bool = False


class LocalRuntime(Runtime):
    """Child processes of this one. Of resources, only ``devices`` are dealt out.

    Args:
        cpus: how many to offer; None: those that this process may use.
        logs: the folder of the children's logs; None: their standard output is dropped.
    """

    def __init__(self, cpus: int | None = None, logs: Path | None = None) -> None:
        self._logs = logs and logs.absolute()
        self._cpus = cpus or count_cores()
        # In memory where that is possible, for sockets and shared bytes. A unix socket's path holds
        # about a hundred characters, so not below a test's own folder.
        memory = SHARED_MEMORY if os.access(SHARED_MEMORY, os.W_OK) else None
        self._folder = Path(tempfile.mkdtemp(prefix="pz-run-", dir=memory))
        self._processes: dict[Handle, _Process] = {}
        self._numbers = itertools.count()
        self._end = weakref.finalize(self, _end, os.getpid(), self._processes, self._folder)

    def _launch(
        self, name: str, served: dict[str, Any], resources: Resources, concurrency: int
    ) -> Handle:
        handle = Handle(name, f"local:{self._folder / name.rpartition('-')[2]}")
        arguments = {
            **served,
            "concurrency": concurrency,
            "log": str(log_path(self._logs, name) or ""),
        }
        number = served["kwargs"]["number"]
        device = resources.devices[number] if resources.devices else ""
        # Threads begin with the first call that needs them.
        lane = ThreadPoolExecutor(concurrency, thread_name_prefix=f"pz-{name}")
        side = ThreadPoolExecutor(1, thread_name_prefix=f"pz-{name}-busy")
        child = _start(handle, arguments, device)
        self._processes[handle] = _Process(handle, arguments, device, child, lane, side)
        return handle

    def call(
        self, handle: Handle, method: str, *args: Any, timeout: float = CALL_SECONDS
    ) -> Future[Any]:
        """Begin a call, which a thread makes."""
        return self._call(self._processes[handle].lane, handle, method, args, timeout)

    def busy(self, handle: Handle, timeout: float = CALL_SECONDS) -> Future[Any]:
        """Ask for the age of the oldest call."""
        return self._call(self._processes[handle].side, handle, _BUSY, (), timeout)

    def _call(
        self, lane: ThreadPoolExecutor, handle: Handle, method: str, args: Any, timeout: float
    ) -> Future[Any]:
        child, until = self._processes[handle].child, time.monotonic() + timeout
        log = self._processes[handle].arguments["log"]

        def make() -> Any:
            try:
                return _exchange(handle, method, args, until)
            except TimeoutError:
                if log and child.poll() is None:
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(child.pid, STACKS_SIGNAL)  # the log shows where it hangs
                    child.wait(_STACKS_SECONDS)
                child.kill()
                raise LostError(
                    f"{handle.name} did not answer `{method}` within {timeout:g} s and was killed"
                    + name_log(log)
                ) from None
            except OSError:
                ending = child.ending(f"`{method}`")
                raise LostError(f"{handle.name} {ending}{name_log(log)}") from None

        return lane.submit(make)

    def share(self, data: bytes) -> _Shared:
        """Store ``data`` in a file.

        Raises:
            InfraError: there is no room for it.
        """
        descriptor, path = tempfile.mkstemp(prefix="shared-", dir=self._folder)
        try:
            with os.fdopen(descriptor, "wb") as file:
                file.write(data)
        except OSError as error:
            os.unlink(path)
            if error.errno != errno.ENOSPC:
                raise
            room = shutil.disk_usage(self._folder)
            # Old weights stay until the new ones are there.
            gigabytes = (2 * len(data) >> 30) + 1
            raise InfraError(
                f"{self._folder.parent} is too small: {len(data) / 2**20:.0f} MB of weights go "
                f"through it to other processes, and {room.free / 2**20:.0f} of its "
                f"{room.total / 2**20:.0f} MB are free. Make it larger (docker run "
                f"--shm-size={gigabytes}g, or --ipc=host); the same command then goes on"
            ) from error
        return _Shared(path)

    def kill(self, handle: Handle) -> None:
        """End a child at once."""
        process = self._processes[handle]
        process.wanted = False
        process.child.kill()

    def restart(self, handle: Handle) -> None:
        """Start a child anew."""
        process = self._processes[handle]
        self.kill(handle)
        process.child = _start(handle, process.arguments, process.device)
        process.wanted, process.reported = True, False

    def watch(self) -> list[Event]:
        """Return whose children have ended."""
        events = []
        for process in self._processes.values():
            if process.wanted and not process.reported and process.child.poll() is not None:
                process.reported = True
                reason = process.child.ending() + name_log(process.arguments["log"])
                events.append(Event(process.handle, reason))
        return events

    def pid(self, handle: Handle) -> int:
        """Return the child's process id."""
        return self._processes[handle].child.pid

    def reserve(self, count: int, resources: Resources, own_gpus: float) -> None:
        """Hold nothing: all processes share this machine."""

    def host(self) -> str:
        """Return the loopback's address."""
        return "127.0.0.1"

    def total(self) -> Resources:
        """Return the cores that may be used; GPUs are not counted here."""
        return Resources(cpus=self._cpus)

    def close(self) -> None:
        """End every child."""
        self._end()


class LocalRemote:
    """An object at a ``local:`` address."""

    def __init__(self, address: str) -> None:
        self._handle = Handle("the process", address)

    def call(self, method: str, *args: Any, timeout: float = CALL_SECONDS) -> Any:
        """Call a method and wait."""
        where = self._handle.address
        try:
            return _exchange(self._handle, method, args, time.monotonic() + timeout)
        except TimeoutError:
            message = f"{where} did not answer `{method}` within {timeout:g} s"
            raise LostError(message) from None
        except OSError as error:
            raise LostError(f"nobody answers at {where}: {error}") from None


def _exchange(handle: Handle, method: str, args: Any, until: float) -> Any:
    """Send one call and return its answer, which must come until a moment of the monotonic clock.

    Raises:
        OSError: nobody is there, or not in time (TimeoutError).
    """
    sent = [{"$shared": a.path} if isinstance(a, _Shared) else a for a in args]
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(max(until - time.monotonic(), 0.001))
        connection.connect(handle.address.removeprefix("local:"))
        connection.sendall(encode([method, sent]))
        reply = receive(connection, until)
    return result_of(reply, f"`{method}` of {handle.name} failed")


def _start(handle: Handle, arguments: Mapping[str, Any], device: str) -> Child:
    """Start the child of a handle; ``arguments`` are those of ``serve_object`` without sockets."""
    path = handle.address.removeprefix("local:")
    # The child alone keeps the listener open, so that whoever waits is told of its death.
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"{path}.new")
        listener.listen(_WAITING)
        os.rename(f"{path}.new", path)
        return Child(
            "pz_agents.runtime.local:serve_object",
            {**arguments, "listening": listener.fileno()},
            pass_fds=[listener.fileno()],
            scratch=os.path.dirname(path),
            environment={"CUDA_VISIBLE_DEVICES": device} if device else None,
            log=Path(arguments["log"]) if arguments["log"] else None,
            echo=True,
        )


def _end(owner: int, processes: dict[Handle, _Process], folder: Path) -> None:
    """Kill and reap every child; a forked copy of the owner must leave them alone."""
    if os.getpid() != owner:
        return
    for process in processes.values():
        process.wanted = False
        process.child.connection.close()  # ends them side by side
    for process in processes.values():
        process.child.kill()
        for lane in (process.lane, process.side):
            lane.shutdown(wait=False)  # calls that wait fail at once
    shutil.rmtree(folder, ignore_errors=True)


def serve_object(
    connection: socket.socket,
    listening: int,
    factory: str,
    kwargs: Mapping[str, Any],
    concurrency: int,
    log: str = "",
) -> None:
    """Build an object in a child and serve it to whoever connects, each in a thread of its own.

    ``listening`` is the descriptor of the socket that callers connect to, and have perhaps already.
    The parent says nothing over ``connection``. Up to ``concurrency`` calls are served at a time.
    """
    logging.basicConfig(level=logging.WARNING, format="%(asctime)s %(levelname)s %(message)s")
    listener = socket.socket(fileno=listening)
    listener.set_inheritable(False)  # or a child of this process would seem to be listening
    target, turns = Served(factory, kwargs, log), threading.Semaphore(concurrency)
    while True:
        caller, _ = listener.accept()
        threading.Thread(target=_answer, args=(caller, target, turns), daemon=True).start()


def _answer(caller: socket.socket, target: Served, turns: threading.Semaphore) -> None:
    with caller, contextlib.suppress(OSError):  # whoever asked may have gone
        method, args = receive(caller)
        if method == _BUSY:
            caller.sendall(answer(target.busy))
            return
        with turns:
            frame = answer(target.call, method, _read_shared(args))
        caller.sendall(frame)


def _read_shared(args: list[Any]) -> list[Any]:
    """Put the bytes in the place of those arguments that name a shared file."""
    return [
        Path(a["$shared"]).read_bytes() if isinstance(a, dict) and a.keys() == {"$shared"} else a
        for a in args
    ]
