"""Processes that this one starts: each ends with this one, however this one ends.

``Process`` is any program. ``Child`` is a function in a fresh Python, with a connection to it that
carries messages within time limits; errors of pz arrive as what they are. Neither decides what
follows a failure: that is for their users (``pool``, the runtimes, the runner). ``Worker`` is one
of them: an engine in a child process, so that one that hangs or crashes costs an episode only.
"""

import collections
import contextlib
import os
import shutil
import signal
import socket
import subprocess
import sys
import sysconfig
import tempfile
import threading
import time
import weakref
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO, Any

from pz_envs.errors import EnvError, InfraError, LostError, PzError
from pz_envs.platforms import raise_open_file_limit
from pz_envs.process_child import encode, receive

_PROGRAM = Path(__file__).with_name("process_child.py")
# Python would compile a script anew in every child; the loader takes its cached bytecode.
_RUN_PROGRAM = (
    "import sys; from importlib.machinery import SourceFileLoader; __file__ = sys.argv.pop(1); "
    "exec(SourceFileLoader(__name__, __file__).get_code(__name__))"
)
_THREADS = ("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS")
_LINES = 12
_END_SECONDS = 5.0
_ENGINE_START_SECONDS = 60.0


class Process:
    """A program in a session of its own.

    It is killed, with all that it started, by ``kill``, when this object is collected and when
    this process exits; a forked copy of this process leaves it alone.

    Args:
        command: the program and its arguments.
        environment: variables beside those of this process.
        log: a file that takes what the program writes. Without it, what it writes to standard error
            is passed on.
        echo: pass standard error on although there is a log.
        **options: of ``subprocess.Popen``. By default there is nothing on standard input, and
            without a log standard output is dropped.

    Raises:
        InfraError: it cannot be started.
    """

    def __init__(
        self,
        command: Sequence[str],
        *,
        environment: Mapping[str, str] | None = None,
        log: Path | None = None,
        echo: bool = False,
        **options: Any,
    ) -> None:
        raise_open_file_limit()
        self._log = log
        self._lines: collections.deque[bytes] = collections.deque(maxlen=_LINES)
        self._reader: threading.Thread | None = None
        with open(log or os.devnull, "ab") as output:
            options = {
                "stdin": subprocess.DEVNULL,
                "stdout": output,
                "stderr": output if log and not echo else subprocess.PIPE,
                "env": {**os.environ, **(environment or {})},
                "start_new_session": True,
                **options,
            }
            try:
                self._popen: subprocess.Popen[bytes] = subprocess.Popen(command, **options)
            except OSError as error:
                raise InfraError(f"could not start {command[0]}: {error}") from error
        self.owner = os.getpid()
        self.pid = self._popen.pid
        self.stdin, self.stdout = self._popen.stdin, self._popen.stdout
        if self._popen.stderr is not None:
            arguments = (self._popen.stderr, self._lines, log)
            self._reader = threading.Thread(target=_pass_on, args=arguments, daemon=True)
            self._reader.start()
        self._end = weakref.finalize(self, _end, self.owner, self._popen)

    def __enter__(self) -> Any:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def poll(self) -> int | None:
        """Return the exit code (minus the signal's number if one ended it); None while it runs."""
        return self._popen.poll()

    def wait(self, seconds: float | None = None) -> int | None:
        """Wait for the end, at most so long; returns what ``poll`` does."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._popen.wait(seconds)
        return self._popen.poll()

    def terminate(self) -> None:
        """Ask the program to end, by SIGTERM."""
        self._popen.terminate()

    def kill(self) -> None:
        """End the program and all that it started; twice is fine."""
        self._end()

    def ending(self, call: str = "") -> str:
        """Return how it ended, for a message: ``died (signal 9) during CALL. It said last: X``."""
        code = self.wait(_END_SECONDS)
        if code is None:
            how = "closed its connection"
        else:
            how = f"died ({f'signal {-code}' if code < 0 else f'exit code {code}'})"
        return how + (f" during {call}" if call else "") + self.last_words()

    def last_words(self) -> str:
        """Return the last lines that it wrote, if any, to be put at the end of a message."""
        if self._reader is not None:
            self._reader.join(1.0)
        written = b"".join(self._lines)
        if self._log is not None and self._reader is None:
            with contextlib.suppress(OSError):
                written = self._log.read_bytes()
        lines = written.decode("utf-8", "replace").strip().splitlines()[-_LINES:]
        return ". It said last: " + "\n".join(lines) if lines else ""


class Child(Process):
    """A function in a fresh Python process, with a ``connection`` to it.

    Its modules are found where this process finds them, but in Python's own library first: a file
    called ``random.py`` in somebody's folder must not take the place of Python's. It computes with
    one thread where nothing else is said.

    Args:
        function: ``"package.module:name"``, called with the connection and ``arguments``; what it
            returns is the exit code. Where it talks, it does so as in ``process_child``.
        arguments: None, booleans, numbers, strings, bytes, and lists or dicts of them.
        light: leave out the registration of environments, which takes a quarter of a second.
        memory_mb: its memory limit in MiB, as ``platforms.limit_memory`` sets it. 0: no limit.
        scratch: a folder of the caller's which the child removes if this process dies first.
        environment: as for ``Process``.
        pass_fds: more descriptors that the child inherits.
        **options: as for ``Process``.

    Raises:
        InfraError: it cannot be started.
        TypeError: the arguments are of other types.
    """

    def __init__(
        self,
        function: str,
        arguments: Mapping[str, Any],
        *,
        light: bool = False,
        memory_mb: int = 0,
        scratch: str = "",
        environment: Mapping[str, str] | None = None,
        pass_fds: Sequence[int] = (),
        **options: Any,
    ) -> None:
        start = {"light": light, "memory_mb": memory_mb}
        first = encode({**start, "path": module_path(), "arguments": arguments})
        one_thread = {name: "1" for name in _THREADS if name not in os.environ}
        self.connection, theirs = socket.socketpair()
        with theirs:
            # -P: the working folder does not come first.
            program = [sys.executable, "-P", "-c", _RUN_PROGRAM, str(_PROGRAM)]
            super().__init__(
                [*program, str(theirs.fileno()), str(os.getpid()), scratch, function],
                environment={**one_thread, **(environment or {})},
                pass_fds=(theirs.fileno(), *pass_fds),
                **options,
            )
        with contextlib.suppress(ConnectionError):  # whoever waits for it will be told
            self.connection.sendall(first)

    def kill(self) -> None:
        """End the child and all that it started; twice is fine."""
        super().kill()
        self.connection.close()  # not before: the child would take this process for dead

    def ask(self, message: Any, seconds: float) -> Any:
        """Send a message and return the answer; a child that was interrupted in it is killed.

        Raises:
            LostError: the child died, or did not answer in time and was killed.
        """
        try:
            return self._exchange(encode(message), True, seconds)
        except BaseException:
            self.kill()  # else the next question would get this one's answer
            raise

    def send(self, message: Any, seconds: float) -> None:
        """Send a message.

        Raises:
            LostError: the child died, or did not take it in time and was killed.
        """
        self._exchange(encode(message), False, seconds)

    def receive(self, seconds: float) -> Any:
        """Return the next message.

        Raises:
            LostError: the child died, or sent nothing in time and was killed.
        """
        return self._exchange(b"", True, seconds)

    def _exchange(self, frame: bytes, answered: bool, seconds: float) -> Any:
        """Send a frame, unless it is empty, and return the next message where one is awaited."""
        until = time.monotonic() + seconds
        try:
            if frame:
                self.connection.settimeout(seconds)
                self.connection.sendall(frame)
            return receive(self.connection, until) if answered else None
        except ConnectionError:
            raise LostError(self.ending()) from None
        except TimeoutError:
            # Before the time is over, the error is somebody else's, such as an alarm's.
            if time.monotonic() < until:
                raise
            self.kill()
            raise LostError(f"did not answer within {seconds:g} s and was killed") from None


class Worker:
    """One engine object in a child process of its own, which works in a temporary folder.

    After a failure the next call starts a fresh process, and ``restarts`` counts that. A worker
    belongs to one thread at a time. A forked copy of a worker starts a process of its own.

    Args:
        factory: ``"package.module:name"`` of what builds the engine in the child.
        kwargs: its arguments; only what JSON and bytes can say.
        timeout_s: seconds that a call may take.
        memory_mb: as for ``Child``.
        light: as for ``Child``.
    """

    def __init__(
        self,
        factory: str,
        kwargs: Mapping[str, Any],
        *,
        timeout_s: float = 30.0,
        memory_mb: int = 2048,
        light: bool = True,
    ) -> None:
        self.timeout_s = timeout_s
        self.restarts = 0
        self._factory = factory
        self._kwargs = dict(kwargs)
        self._memory_mb = memory_mb
        self._light = light
        self._failed = False
        self._child: Child | None = None
        self._end: weakref.finalize[Any, Worker] | None = None

    def __enter__(self) -> Worker:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def pid(self) -> int | None:
        """The child's process id, or None while there is none."""
        return None if self._child is None else self._child.pid

    def call(
        self,
        method: str,
        *arguments: Any,
        timeout_s: float | None = None,
        resumes: bool = False,
    ) -> Any:
        """Call a method of the engine; starts the child when there is none.

        Args:
            method: the method's name.
            *arguments: None, booleans, numbers, strings, bytes, and lists or dicts of them.
            timeout_s: seconds for this call instead of the worker's own.
            resumes: the call goes on from what earlier ones left in the engine, so that another
                child will not do.

        Raises:
            InfraError: the child died or took too long; it is gone, the next call starts another.
                Or there is no child any more that a call could resume.
            EnvError: the engine raised an error of its own; the child lives on. Errors of pz's own
                tree arrive as what they are.
        """
        forked = self._child is not None and self._child.owner != os.getpid()
        if forked:
            self.close()
        if self._child is None:
            if resumes:
                other = "belongs to the process that this one was forked from"
                raise self._loss(other if forked else "is gone")
            self._start()
        limit = self.timeout_s if timeout_s is None else timeout_s
        return self._ask([method, arguments], limit, f"`{method}`")

    def close(self) -> None:
        """End the child; a later call would start another. Closing twice is fine."""
        if self._end is not None:
            self._end()
        self._child = None

    def _start(self) -> None:
        if self._failed:
            self.restarts += 1
            self._failed = False
        folder = tempfile.mkdtemp(prefix="pz-worker-")
        try:
            self._child = Child(
                "pz_envs.process_child:serve",
                {},
                light=self._light,
                memory_mb=self._memory_mb,
                scratch=folder,
                log=Path(folder) / "stderr",
                stdout=subprocess.DEVNULL,
                cwd=folder,
            )
        except BaseException:
            shutil.rmtree(folder, ignore_errors=True)
            raise
        self._end = weakref.finalize(self, _end_worker, self._child, folder)
        try:
            self._ask([self._factory, self._kwargs], _ENGINE_START_SECONDS, "start")
        except BaseException:
            self.close()
            raise

    def _ask(self, request: list[Any], limit: float, action: str) -> Any:
        assert self._child is not None
        try:
            reply = self._child.ask(request, limit)
        except BaseException as error:
            self.close()
            self._failed = True
            if isinstance(error, LostError):
                raise self._loss(f"was lost in {action}: it {error}") from None
            raise
        return result_of(reply, f"{action} of the engine {self._factory} failed", EnvError)

    def _loss(self, reason: str) -> InfraError:
        return InfraError(
            f"the engine process of {self._factory} {reason}. This episode is lost; "
            "reset() goes on with a fresh process"
        )


def module_path() -> list[str]:
    """Return where this process finds modules, in the order in which a child is to look."""
    library = {os.path.realpath(sysconfig.get_path(name)) for name in ("stdlib", "platstdlib")}
    library |= {os.path.join(folder, "lib-dynload") for folder in library}
    path = [os.path.abspath(entry) for entry in sys.path]
    return sorted(path, key=lambda entry: os.path.realpath(entry) not in library)


def result_of(outcome: Any, failure: str, otherwise: type[PzError] = InfraError) -> Any:
    """Return the result in what ``process_child.outcome`` returned, or raise the error in it.

    Errors of pz arrive as what they are; any other becomes an ``otherwise`` whose message begins
    with ``failure``.
    """
    succeeded, value = outcome
    if succeeded:
        return value
    names, message = value
    known: dict[str, type[PzError]] = {}
    classes = [PzError]
    for kind in classes:
        known.setdefault(kind.__name__, kind)
        classes += kind.__subclasses__()
    for name in names:
        if name in known:
            raise known[name](message)
    raise otherwise(f"{failure}: {message}")


def _pass_on(stream: IO[bytes], lines: collections.deque[bytes], log: Path | None) -> None:
    """Copy a process's standard error to this one's and to the log, and keep its last lines."""
    with stream:
        for line in stream:
            lines.append(line)
            with contextlib.suppress(OSError):
                os.write(2, line)
            if log is not None:
                with contextlib.suppress(OSError), open(log, "ab") as file:
                    file.write(line)


def _end(owner: int, process: subprocess.Popen[bytes]) -> None:
    """Kill and reap a process with its session; a forked copy of the owner leaves it alone."""
    if os.getpid() == owner:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
    if process.stdin is not None:
        with contextlib.suppress(OSError):
            process.stdin.close()


def _end_worker(child: Child, folder: str) -> None:
    child.kill()
    if child.owner == os.getpid():
        shutil.rmtree(folder, ignore_errors=True)
