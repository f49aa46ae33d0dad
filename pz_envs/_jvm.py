"""Engines written for Java: one Java process for all environments of a Python process.

The process starts with the first environment and ends two seconds after the last one, with the
Python process (its standard input is a pipe, and it leaves when that pipe breaks, also after
``kill -9``), or when it fails. It listens on the loopback interface only, on a port that the system
picks, behind a random secret, and its heap is bounded. Identity hash codes are made constant, since
engines let them decide the order of sets: without that, what an episode shows would depend on what
Java did before it.
"""

import contextlib
import importlib.util
import os
import select
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar

from pz_envs._gateway import Connection, Overdue
from pz_envs.errors import ConfigError, EnvError, InfraError, install_command, require
from pz_envs.platforms import install_program_command
from pz_envs.process import Process

_OPTIONS = (
    "-XX:+IgnoreUnrecognizedVMOptions",
    "-XX:+UseSerialGC",
    "-XX:+ExitOnOutOfMemoryError",
    "-XX:-UsePerfData",
    "-XX:CompressedClassSpaceSize=64m",  # address space, which a worker's limit counts
    "-XX:ReservedCodeCacheSize=96m",
    "-XX:+UnlockExperimentalVMOptions",
    "-XX:hashCode=2",
)
_START_S = 120.0
_LINGER_S = 2.0  # an environment often follows another


@dataclass(frozen=True, slots=True)
class JavaEngine:
    """A jar inside a Python package, the extra that installs it, and its own options for Java."""

    title: str
    package: str
    jar_name: str
    extra: str
    options: tuple[str, ...] = ()

    def java(self) -> str:
        """Return the ``java`` program: that of ``JAVA_HOME``, else the first on the path.

        Raises:
            ConfigError: there is none.
        """
        home = os.environ.get("JAVA_HOME")
        java = (home and shutil.which("java", path=f"{home}/bin")) or shutil.which("java")
        if not java:
            raise ConfigError(
                f"{self.title} needs Java, and there is no `java`. Get it: "
                + install_program_command("java")
            )
        return java

    def jar(self) -> Path:
        """Return the engine's jar.

        Raises:
            ConfigError: the package is not installed, or has no jar.
        """
        spec = importlib.util.find_spec(self.package)
        for folder in (spec.submodule_search_locations or ()) if spec is not None else ():
            jar = Path(folder) / self.jar_name
            if jar.is_file():
                return jar
        command = install_command(self.extra)
        raise ConfigError(f"`{self.package}` is not installed. Install it: {command}")

    def missing(self) -> str | None:
        """Return None when the engine can run here, else what is missing and how to get it."""
        try:
            self.jar()
            if importlib.util.find_spec("py4j") is None:
                return f"`py4j` is not installed. Install it: {install_command(self.extra)}"
            self.java()
        except ConfigError as error:
            return str(error)
        return None


class JavaProcess:
    """A running Java process with the ``engine`` of a subclass in it.

    ``lock`` is held for every call, because engines keep state that all their games share.

    Args:
        heap_mb: the heap's largest size in MiB.

    Raises:
        ConfigError: Java, py4j or the engine's package is not installed.
        InfraError: Java did not start.
    """

    engine: ClassVar[JavaEngine]

    def __init__(self, heap_mb: int) -> None:
        self.heap_mb = heap_mb
        self.lock = threading.RLock()
        self.users = 0
        self.leases = 0
        self.dead = False
        jar = self.engine.jar()
        command = [self.engine.java(), f"-Xmx{heap_mb}m", *_OPTIONS, *self.engine.options]
        command += ["-classpath", os.pathsep.join((_py4j_jar(self.engine.extra), str(jar)))]
        self._process = Process(
            [*command, "py4j.GatewayServer", "--die-on-broken-pipe", "--enable-auth", "0"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            cwd=jar.parent,
            environment={"MALLOC_ARENA_MAX": "1"},  # arenas are address space too
        )
        try:
            self._port, self._token = _port_and_token(self._process)
            self._prepare(self.connect(_START_S))
        except OSError as error:
            self.kill()
            raise InfraError(f"Java started and does not answer ({error!r})") from error
        except BaseException:
            self.kill()
            raise

    def _prepare(self, connection: Connection) -> None:
        """Set the engine up through its first connection, which is then the subclass's."""
        raise NotImplementedError

    @property
    def pid(self) -> int:
        """The Java process's id."""
        return self._process.pid

    @property
    def ended(self) -> bool:
        """Whether the process is gone, also when nobody has noticed yet."""
        return self.dead or self._process.poll() is not None

    def connect(self, timeout_s: float) -> Connection:
        """Open a connection whose calls may take ``timeout_s``; raises ``OSError``."""
        return Connection(self._port, self._token, timeout_s)

    def kill(self) -> None:
        """End the process and reap it; killing twice is fine."""
        self.dead = True
        self._process.kill()

    def lost(self, what: str) -> InfraError:
        """Kill the process after a failure; returns the error to raise."""
        code = self._process.poll()
        self.kill()
        ending = "" if code is None else f" (exit code {code})"
        return InfraError(
            f"the {self.engine.title} engine {what}{ending}. Every episode in this process is lost "
            "with it; reset() goes on with a fresh Java process"
        )

    @contextlib.contextmanager
    def guarded(self, what: str, overdue_hint: str = "") -> Iterator[None]:
        """Hold the lock and turn a lost connection into a lost Java process."""
        with self.lock:
            if self.dead:
                raise self.lost("is gone")
            try:
                yield
            except Overdue as limit:
                late = f"did not answer `{what}` within {limit} and was killed{overdue_hint}"
                raise self.lost(late) from None
            except ConnectionError:
                raise self.lost(f"died during `{what}`") from None
            except EnvError, ConfigError:
                raise
            except BaseException:
                self.lost("was interrupted")  # an answer may be under way: nothing to go on with
                raise


class SharedProcess[Process: JavaProcess]:
    """The one process of an engine, which ``start`` makes from a heap size when it is needed."""

    def __init__(self, start: Callable[[int], Process]) -> None:
        self._start = start
        self._guard = threading.RLock()
        self._jvm: Process | None = None
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._after_fork)

    def lease(self, heap_mb: int) -> Process:
        """Return the process, started when there is none; give it back with ``release``.

        Raises:
            ConfigError: something is not installed, or the process runs with a smaller heap.
            InfraError: Java did not start.
        """
        with self._guard:
            jvm = self._jvm
            if jvm is not None and (jvm.ended or (not jvm.users and jvm.heap_mb != heap_mb)):
                jvm.kill()
                jvm = None
            if jvm is None:
                jvm = self._jvm = self._start(heap_mb)
            elif jvm.heap_mb < heap_mb:
                raise ConfigError(
                    f"heap_mb={heap_mb}: this process's Java runs with heap_mb={jvm.heap_mb}, and "
                    f"all {jvm.engine.title} environments share it; use one size, or close the "
                    "others first"
                )
            jvm.users += 1
            jvm.leases += 1
            return jvm

    def release(self, jvm: Process) -> None:
        """Give a leased process back; unused for two seconds, it ends."""
        with self._guard:
            jvm.users -= 1
            if jvm.users == 0 and not jvm.dead:
                timer = threading.Timer(_LINGER_S, self._end_if_unused, (jvm, jvm.leases))
                timer.daemon = True
                timer.start()

    def _end_if_unused(self, jvm: Process, leases: int) -> None:
        """End a process that nobody leased since it was given back."""
        with self._guard:
            if jvm.leases == leases:
                jvm.kill()

    def _after_fork(self) -> None:
        """In a forked child: the parent's process is not ours, and its pipe would keep it alive."""
        self._guard = threading.RLock()
        if self._jvm is not None:
            self._jvm.lock = threading.RLock()  # a thread of the parent may hold the old one
            self._jvm.kill()  # drops the handles alone


def _py4j_jar(extra: str) -> str:
    jar: str = require("py4j.java_gateway", extra).find_jar_path()
    if not jar:
        raise ConfigError(f"py4j has no jar. Install it again: {install_command(extra)}")
    return os.path.abspath(jar)


def _port_and_token(process: Process) -> tuple[int, str]:
    """Read what the gateway prints first, then stop listening: the engine prints a great deal."""
    assert process.stdout is not None
    ready = select.poll()
    ready.register(process.stdout, select.POLLIN)
    end = time.monotonic() + _START_S
    output = b""
    while time.monotonic() < end:
        if not ready.poll(1000):
            continue
        part = os.read(process.stdout.fileno(), 4096)
        output += part
        lines = output.split(b"\n")
        ports = [number for number, line in enumerate(lines[:-2]) if line.strip().isdigit()]
        if ports:
            process.stdout.close()  # Java ignores the broken pipe, and never fills it
            return int(lines[ports[0]]), lines[ports[0] + 1].decode().strip()
        if not part:
            break
    text = output.decode("utf-8", "replace").strip()[-500:]
    raise InfraError(f"Java did not start within {_START_S:g} s or ended; it said: {text!r}")
