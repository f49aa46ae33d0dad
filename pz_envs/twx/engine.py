"""The engine of TextWorldExpress: many games in one Java process, at one round trip a step."""

import contextlib
import json
import weakref
from collections.abc import Sequence
from typing import Any, NamedTuple

from pz_envs._caching import locked_cache
from pz_envs._gateway import Connection, Long, Ref
from pz_envs._jvm import JavaEngine, JavaProcess, SharedProcess
from pz_envs.errors import ConfigError, EnvError

ENGINE = JavaEngine(
    "TextWorldExpress",
    "textworld_express",
    "textworld-express.jar",
    "pz-envs[twx]",
    # Steps are so short that the optimizing compiler and the verifier cost more than they save.
    options=(
        "-XX:TieredStopAtLevel=1",
        "-XX:+UnlockDiagnosticVMOptions",
        "-XX:-BytecodeVerificationRemote",
    ),
)
PROBLEMS = 100
"""How many problems a fold of Arithmetic or Sorting has; later games repeat them."""

_HEAP_MB = 512
_INTERFACE = "textworldexpress.runtime.PythonInterface"
_GOLD_ATTEMPTS = 50


class Task(NamedTuple):
    """What decides a game, in the package's own terms."""

    game: str
    params: str
    fold: str
    seed: int


class _Jvm(JavaProcess):
    """The process. All games take turns on ``link``, so Java needs one thread for them.

    ``owners`` has the session that last dealt each problem of Sorting, whose objects are global.
    """

    engine = ENGINE

    def _prepare(self, connection: Connection) -> None:
        self.link = connection
        self.owners: dict[tuple[str, int], Ref] = {}
        self.idle: list[Ref] = []
        self._generators: dict[tuple[str, str], Ref] = {}

    def generator(self, game: str, params: str) -> Ref:
        """Return a game's generator; it is made once, since it parses the lists of objects."""
        if (game, params) not in self._generators:
            loader = self.link.make(_INTERFACE)
            try:
                problem = self.link.call(loader, "load", game, params)
            except EnvError as error:
                problem = str(error)
            if problem:
                raise ConfigError(f"TextWorldExpress refuses `{game}` with `{params}`: {problem}")
            self._generators[game, params] = self.link.call(loader, "gameGenerator")
        return self._generators[game, params]


_SHARED = SharedProcess(_Jvm)


class Session:
    """One game at a time in the shared process.

    Raises:
        ConfigError: Java or a package is missing; in ``start``, the engine refuses the task.
        InfraError: the Java process did not start or died, here and in all methods.
    """

    def __init__(self) -> None:
        self.jvm = jvm = _SHARED.lease(_HEAP_MB)
        try:
            with jvm.guarded("connect"):
                self._server: Ref = jvm.idle.pop() if jvm.idle else jvm.link.make(_INTERFACE)
        except BaseException:
            _SHARED.release(jvm)
            raise
        self._end = weakref.finalize(self, _give_back, jvm, self._server)
        self._end.atexit = False  # then the Java process ends as a whole

    def close(self) -> None:
        """Give the game up; Java ends soon after its last session."""
        self._end()

    def start(self, task: Task) -> tuple[str, dict[str, Any]]:
        """Generate a game; returns its task's description and the first answer."""
        with self.jvm.guarded("reset"):
            answer = self._deal(task)
            return self.jvm.link.call(self._server, "getTaskDescription"), json.loads(answer)

    def step(self, task: Task, earlier: Sequence[str], command: str) -> dict[str, Any]:
        """Send the command that follows the ``earlier`` ones of a started task."""
        jvm = self.jvm
        with jvm.guarded("step"):
            if task.game == "sorting" and jvm.owners[_problem(task)] != self._server:
                self._deal(task)
                for past in earlier:
                    jvm.link.call(self._server, "stepJSON", past)
            answer: dict[str, Any] = json.loads(jvm.link.call(self._server, "stepJSON", command))
            return answer

    def solve(self, task: Task, seed: int) -> tuple[str, ...] | None:
        """Return the play of the engine's gold agent, None if it lost.

        The package's own call leaves the agent's random walks unseeded.
        """
        link = self.jvm.link
        with self.jvm.guarded("gold"):
            game = link.call(self._take(task), "mkGame", Long(task.seed), task.fold)
            kind = link.call(game, "toString").partition("@")[0].rpartition(".")[2]
            agent = link.make(f"textworldexpress.goldagent.{kind[: -len('Game')]}GoldAgent", game)
            random = link.make("scala.util.Random", Long(seed))
            result = link.call(agent, "mkGoldPath", random)
            has_won, commands = link.call(result, "_1"), link.call(result, "_2")
            link.call(self._server, "goldPath_$eq", commands)
            for ref in (game, agent, random, result, commands):
                link.free(ref)
            return link.lines(link.call(self._server, "getGoldActionSequence")) if has_won else None

    def _deal(self, task: Task) -> str:
        link = self.jvm.link
        link.call(self._server, "gameGenerator_$eq", self._take(task))
        return str(link.call(self._server, "generateNewGameJSON", task.seed, task.fold, False))

    def _take(self, task: Task) -> Ref:
        """Return a task's generator, and take over the objects that its games share."""
        if task.game == "sorting":
            self.jvm.owners[_problem(task)] = self._server
        return self.jvm.generator(task.game, task.params)


@locked_cache(4096)
def gold_path(task: Task) -> tuple[str, ...]:
    """Return the engine's solution of a game; it is empty where the engine finds none."""
    with contextlib.closing(Session()) as session:
        paths = (session.solve(task, attempt) for attempt in range(_GOLD_ATTEMPTS))
        return next(filter(None, paths), ())


def _problem(task: Task) -> tuple[str, int]:
    return task.fold, task.seed % PROBLEMS


def _give_back(jvm: _Jvm, server: Ref) -> None:
    """Keep an interface for the next session: a finalizer may run in the middle of a call."""
    jvm.idle.append(server)
    _SHARED.release(jvm)
