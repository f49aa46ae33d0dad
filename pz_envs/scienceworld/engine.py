"""The engine of ScienceWorld: houses in one Java process.

``Simulator`` is one house. The engine was written for one house a process: random numbers, the
counter that numbers objects and the simplifications are global to it. Each simulator keeps its own
and puts them in place before its turn, so an episode goes as if it were alone, however many others
take turns with it.
"""

import contextlib
import weakref
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from pz_envs._caching import locked_cache
from pz_envs._gateway import Connection, Long, Ref
from pz_envs._jvm import JavaEngine, JavaProcess, SharedProcess
from pz_envs.errors import EnvError
from pz_envs.scienceworld.heap import HOUSE_MB

EXTRA = "pz-envs[scienceworld]"

_ENGINE = JavaEngine("ScienceWorld", "scienceworld", "scienceworld.jar", EXTRA)
_INTERFACE = "scienceworld.runtime.pythonapi.PythonInterface"
_GOLD_S = 600.0  # the engine finds its solution by playing, which takes seconds in long tasks


class Jvm(JavaProcess):
    """A running Java process with the engine in it.

    ``turn`` is the simulator that the engine's shared state belongs to (a weak reference) or None.

    Args:
        heap_mb: the heap's largest size in MiB.

    Raises:
        ConfigError: Java, py4j or scienceworld is not installed.
        InfraError: Java did not start.
    """

    engine = _ENGINE

    def _prepare(self, connection: Connection) -> None:
        self.turn: weakref.ref[Any] | None = None
        # Scala's global generator, and the field that holds what it draws from.
        self.random = _singleton(connection, "scala.util.Random$")
        kind = connection.call("z:java.lang.Class", "forName", "scala.util.Random")
        self.random_field = connection.call(kind, "getDeclaredField", "self")
        connection.call(self.random_field, "setAccessible", True)
        self.scratch_random = connection.make("java.util.Random")
        self.counter = _singleton(connection, "util.UniqueIdentifier$")
        self.simplifier = _singleton(
            connection, "main.scala.scienceworld.runtime.SimplifierProcessor$"
        )
        connection.close()


_SHARED = SharedProcess(Jvm)
lease, release = _SHARED.lease, _SHARED.release
java_path, missing_engine = _ENGINE.java, _ENGINE.missing


def _singleton(connection: Connection, name: str) -> Any:
    """Return a Scala ``object``."""
    kind = connection.call("z:java.lang.Class", "forName", name)
    field = connection.call(kind, "getField", "MODULE$")
    return connection.call(field, "get", None)


@dataclass(frozen=True, slots=True)
class Answer:
    """What a command led to; ``points`` are the engine's, at most 100, negative when all is lost.

    ``moves`` counts the engine's time.
    """

    text: str
    points: int
    completed: bool
    moves: int


class Simulator:
    """A house, a task and an agent in it; ``link`` is its connection to the shared ``jvm``.

    Args:
        heap_mb: heap of the Java process, should this simulator be the one that starts it.
        timeout_s: seconds that a call may take; then the Java process is killed.

    Raises:
        ConfigError: Java or a package is missing, or Java already runs with a smaller heap.
        InfraError: Java did not start.
    """

    def __init__(self, heap_mb: int, timeout_s: float) -> None:
        self._simplifications = ""
        self._count = 0
        self.jvm = lease(heap_mb)
        try:
            with self._guarded("connect"):
                self.link = self.jvm.connect(timeout_s)
                self._server = self.link.make(_INTERFACE)
                self._random = self.link.make("java.util.Random")
        except BaseException:
            release(self.jvm)
            raise
        self._end = weakref.finalize(
            self, _close, self.jvm, self.link, (self._server, self._random)
        )
        self._end.atexit = False  # then the Java process ends as a whole

    @property
    def lost(self) -> bool:
        """Whether the Java process is gone, and the house with it."""
        return self.jvm.ended

    def close(self) -> None:
        """Free the house; Java ends soon after its last simulator."""
        self._end()

    def load(self, task: str, variation: int, simplifications: str, gold: bool = False) -> None:
        """Build a task's house; with ``gold`` the engine solves it first.

        Raises:
            EnvError: the engine refused or failed.
            InfraError: the Java process died or took too long, here and in all methods below.
        """
        with self._turn("load"):
            self.link.call(self._server, "load", task, variation, simplifications, gold)
            problem = self.link.call(self._server, "errorStr")
            if problem:
                raise EnvError(f"the engine cannot load {task}, variation {variation}: {problem}")
            used = self.link.call(self.jvm.simplifier, "getSimplificationsUsed")
            self._simplifications = used or ""

    def begin(self) -> tuple[str, tuple[str, ...], Answer]:
        """Return the task's description, its forms of action, and the first look around."""
        with self._turn("begin"):
            description = self.link.call(self._server, "getTaskDescription")
            actions = self._lines("getPossibleActions")
            return description, actions, self.step("look around")

    def step(self, command: str) -> Answer:
        """Send one command, on one line."""
        with self._turn("step"):
            text = self.link.call(self._server, "step", command)
            points = round(100 * self.link.call(self._server, "getScore"))
            completed = bool(self.link.call(self._server, "getCompleted"))
            moves = int(self.link.call(self._server, "getNumMoves"))
        return Answer(text, points, completed, moves)

    def commands(self) -> tuple[str, ...]:
        """Return every valid command; which wording it picks is fixed, and leaves no trace."""
        with self._turn("commands"):
            jvm = self.jvm
            self.link.call(jvm.scratch_random, "setSeed", Long(0))
            jvm.turn = None  # should what follows fail half way
            self.link.call(jvm.random_field, "set", jvm.random, jvm.scratch_random)
            commands = self._lines("getValidActionObjectCombinations")
            self.link.call(jvm.random_field, "set", jvm.random, self._random)
            jvm.turn = weakref.ref(self)
        return tuple(dict.fromkeys(commands))

    def look(self) -> str:
        """Return the room's description, without taking a turn."""
        with self._turn("look"):
            return str(self.link.call(self._server, "freeActionLook"))

    def describe_inventory(self) -> str:
        """Return the answer to the command ``inventory``, without taking a turn."""
        with self._turn("inventory"):
            return str(self.link.call(self._server, "freeActionInventory"))

    def describe_task(self) -> str:
        """Return the answer to the command ``task``, without taking a turn."""
        with self._turn("task"):
            return str(self.link.call(self._server, "freeActionTaskDesc"))

    def gold(self) -> tuple[str, ...]:
        """Return the solution that ``load`` with ``gold`` found."""
        with self._turn("gold"):
            return self._lines("getGoldActionSequence")

    def _lines(self, method: str) -> tuple[str, ...]:
        """Call a method that returns a Java list of strings, fetched in one piece."""
        return self.link.lines(self.link.call(self._server, method))

    @contextlib.contextmanager
    def _turn(self, what: str) -> Iterator[None]:
        """Hold the lock, with this simulator's globals in place."""
        with self._guarded(what):
            jvm = self.jvm
            last = None if jvm.turn is None else jvm.turn()
            if last is not self:
                jvm.turn = None
                if last is not None:
                    last._count = int(self.link.call(jvm.counter, "count"))
                self.link.call(jvm.random_field, "set", jvm.random, self._random)
                self.link.call(jvm.counter, "count_$eq", Long(self._count))
                self.link.call(jvm.simplifier, "parseSimplificationStr", self._simplifications)
                jvm.turn = weakref.ref(self)
            yield

    def _guarded(self, what: str) -> contextlib.AbstractContextManager[None]:
        heap_mb = self.jvm.heap_mb
        hint = (
            f" (a full heap looks like that too: heap_mb={heap_mb} holds about "
            f"{heap_mb // HOUSE_MB} environments)"
        )
        return self.jvm.guarded(what, hint)


@locked_cache(2048)
def gold_actions(task: str, variation: int, simplifications: str, heap_mb: int) -> tuple[str, ...]:
    """Return the engine's own solution of a variation; takes from a tenth of a second to many.

    Raises:
        EnvError: the engine found none.
        InfraError: the Java process died or took longer than ten minutes.
    """
    simulator = Simulator(heap_mb, _GOLD_S)
    try:
        simulator.load(task, variation, simplifications, gold=True)
        return simulator.gold()
    finally:
        simulator.close()


def _close(jvm: Jvm, link: Connection, refs: tuple[Ref, ...]) -> None:
    """Free a simulator's objects and give its process back; must not fail."""
    if not jvm.ended and jvm.users > 1:
        link.timeout_s = 5.0
        with contextlib.suppress(OSError):
            for ref in refs:
                link.free(ref)
    link.close()
    release(jvm)
