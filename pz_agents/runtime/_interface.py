"""The interface that the local and the Ray runtime implement, and the types that they share."""

import gc
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from pkgutil import resolve_name
from typing import Any, Protocol

from pz_agents.cpu.quick_exit import skip_collection_at_exit
from pz_agents.runtime._logs import begin_log, name_log, record_error
from pz_envs.imports import pause_gc

CALL_SECONDS = 600.0
"""How long a call may take where nothing else is said."""


@dataclass(frozen=True, slots=True)
class Resources:
    """What one process is given; only a cluster keeps count.

    cpus, gpus: how many, or a share of one.
    custom: amounts of resources that a cluster's nodes were started with, by name.
    place: which of the places that were reserved, for the first process that is spawned; the next
        one has the next place. None: wherever there is room.
    devices: GPUs of this machine as CUDA names them, one for each process that is spawned, which
        sees that alone. A cluster deals them out itself. None: every process sees all.
    """

    cpus: float = 1.0
    gpus: float = 0.0
    custom: Mapping[str, float] = field(default_factory=dict)
    place: int | None = None
    devices: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Handle:
    """One spawned object. Any process of the runtime reaches it with ``connect(address)``."""

    name: str
    address: str


@dataclass(frozen=True, slots=True)
class Event:
    """The process of ``handle`` has ended without being asked to."""

    handle: Handle
    reason: str


@dataclass(frozen=True, slots=True)
class NodeCheck:
    """What processes with ``resources`` need of a node: ``factory(**kwargs)`` is a ``Needs``."""

    factory: str
    kwargs: Mapping[str, Any]
    resources: Resources = field(default_factory=Resources)


class Call(Protocol):
    """A call under way."""

    def done(self) -> bool:
        """Return whether ``result`` would answer at once."""

    def result(self) -> Any:
        """Wait for the answer.

        Raises:
            LostError: the process died, or the call's time is over and the process was killed.
            PzError: what the object raised; anything else that it raised is an InfraError.
        """


class Runtime(Protocol):
    """Where objects live. Its methods belong to one thread; ``close`` ends every process."""

    _numbers: Iterator[int]

    def spawn(
        self,
        factory: str,
        n: int = 1,
        resources: Resources | None = None,
        kwargs: Mapping[str, Any] | None = None,
        *,
        concurrency: int = 1,
    ) -> list[Handle]:
        """Start ``n`` processes, each with one object; returns before they are ready.

        Args:
            factory: ``"package.module:name"``; also found on this process's import path.
            n: how many processes.
            resources: of each process.
            kwargs: plain data for the factory; each also gets its ``number``, from 0.
            concurrency: calls that each object serves side by side, in threads; it must be made for
                that. The others wait.
        """
        handles = []
        for number in range(n):
            name = f"{factory.rpartition(':')[2].lower()}-{next(self._numbers)}"
            served = {"factory": factory, "kwargs": {**(kwargs or {}), "number": number}}
            handles.append(self._launch(name, served, resources or Resources(), concurrency))
        return handles

    def _launch(
        self, name: str, served: dict[str, Any], resources: Resources, concurrency: int
    ) -> Handle:
        """Start the process of one object; ``served`` are the arguments of its ``Served``."""

    def call(self, handle: Handle, method: str, *args: Any, timeout: float = CALL_SECONDS) -> Call:
        """Begin a call; those to one handle are taken up in the order they were begun.

        Arguments are plain data, and what ``share`` returned, which arrives as the bytes. After
        ``timeout`` seconds from now the process is killed.
        """

    def busy(self, handle: Handle, timeout: float = CALL_SECONDS) -> Call:
        """Ask for how many seconds the oldest call that is being served has been; 0.0 without one.

        It is answered beside the calls, whatever hangs in them. After ``timeout`` seconds the
        process is killed. An object with a non-empty ``breakdown`` answers with that text instead.
        """

    def share(self, data: bytes) -> Any:
        """Store ``data`` once for any number of calls; forgotten with what is returned."""

    def kill(self, handle: Handle) -> None:
        """End a process at once; calls that it has are lost. Twice is fine."""

    def restart(self, handle: Handle) -> None:
        """End the process if it still runs and start a fresh one at the same address."""

    def watch(self) -> list[Event]:
        """Return the processes that ended by themselves since this was last asked."""

    def pid(self, handle: Handle) -> int:
        """Return the process's id, on the machine where it runs."""

    def reserve(self, count: int, resources: Resources, own_gpus: float) -> None:
        """Hold ``count`` places until the runtime is closed; the first is on this machine.

        ``own_gpus`` is how much of the first place's GPU is this process's, whose CUDA then sees
        that one alone.

        Raises:
            ConfigError: there is no room for them.
        """

    def check_nodes(
        self, checks: Sequence[NodeCheck], folder: Path | None, *, needs_folder: bool = False
    ) -> None:
        """Compare a cluster's nodes with this machine; without a cluster, do nothing.

        A node that joins later is checked before the first answer from it is returned. One that
        does not share ``folder`` causes a warning, or with ``needs_folder`` the error.

        Raises:
            ConfigError: some differ. The message names each of them, and the fix.
        """
        return None

    def free_gpus(self, wanted: float) -> float:
        """Return how many of the GPUs in ``total`` nobody holds.

        Where ``wanted`` could be free and are not, processes that are ending get a few seconds.
        """
        return 0.0

    def host(self) -> str:
        """Return the address at which this runtime's processes reach this one."""

    def total(self) -> Resources:
        """Return what all machines have together."""

    def most_gpus(self) -> int:
        """Return the GPUs of the machine that has the most."""
        return int(self.total().gpus)

    def close(self) -> None:
        """End every process. Closing twice is fine."""


class Remote(Protocol):
    """An object of the runtime as another process sees it."""

    def call(self, method: str, *args: Any, timeout: float = CALL_SECONDS) -> Any:
        """Call a method and wait; a call that takes too long is given up and nothing is killed.

        Raises:
            LostError: nobody answers at the address, or not in time.
        """


class Served:
    """The object of a process, or why there is none, and since when it serves each of its calls.

    ``log`` is the file that this process's standard output goes to; empty if there is none.
    """

    def __init__(self, factory: str, kwargs: Mapping[str, Any], log: str = "") -> None:
        if log:
            begin_log(factory)
        self._log = log
        self._target: Any = None
        self._failure: Exception | None = None
        self._begun: dict[object, float] = {}
        # What is imported and built here stays: looking through it for garbage is wasted time.
        with pause_gc():
            try:
                self._target = resolve_name(factory)(**kwargs)
            except Exception as error:  # the process boundary: whoever calls is told
                record_error(error, "the start", log)
                self._failure = error
            gc.freeze()
        skip_collection_at_exit()

    def call(self, method: str, args: Any) -> Any:
        """Serve a call; raises what the object raised, or what it could not be built for."""
        if self._failure is not None:
            raise self._failure.with_traceback(None)
        this = object()
        self._begun[this] = time.monotonic()
        try:
            return getattr(self._target, method)(*args)
        except Exception as error:
            record_error(error, f"`{method}`", self._log)
            raise
        finally:
            del self._begun[this]

    def busy(self) -> float | str:
        """Return for how many seconds the oldest call has been served; see ``Runtime.busy``."""
        if breakdown := getattr(self._target, "breakdown", ""):
            return f"{breakdown}{name_log(self._log)}"
        now = time.monotonic()
        return max((now - begun for begun in tuple(self._begun.values())), default=0.0)
