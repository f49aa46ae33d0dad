"""Starts a program on a task: as a process, as a fork of a Python script, or as a function.

A launcher reports an ``Answer`` or an ``AgentError`` from another thread, and returns a function
that stops the program. A process is killed with all that it started; a thread is abandoned.
"""

import asyncio
import contextlib
import inspect
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from pz_agents._user_code import describe_error
from pz_agents.errors import AgentError
from pz_envs._arguments import read_signature
from pz_envs.errors import InfraError
from pz_envs.process import Process

TASK_PLACEHOLDER = "{task}"
"""In a word of the command line, this stands for the task's text."""

_PYTHON = re.compile(r"python[\d.]*")
_FORK_SERVER = Path(__file__).with_name("_fork_server.py")
_OUTPUT_BYTES = 1 << 20
_ERROR_LINES = 6


class Answer(NamedTuple):
    """What a program returns: text for the environment, and its own reward if it has one."""

    text: str
    reward: float | None = None


class CrashError(AgentError):
    """A program raised an exception, or exited with another code than 0."""


@dataclass(frozen=True, slots=True)
class Job:
    """One run of a program.

    task: its ``task``, ``instruction``, ``row``, ``info`` and ``seed``.
    variables: the environment variables that lead to its session of the proxy.
    report: takes the outcome, once.
    """

    task: Mapping[str, Any]
    variables: Mapping[str, str]
    report: Callable[[Answer | AgentError], None]


class CommandLauncher:
    """Starts a command for each job, with the task on its standard input.

    On Linux, ``python SCRIPT.py`` is forked from one process that has imported ``openai`` and the
    modules in ``preload``.
    """

    def __init__(
        self, words: Sequence[str], *, fork: bool = True, preload: Sequence[str] = ()
    ) -> None:
        self.name = f"`{shlex.join(words)}`"
        self._words, self._preload = words, preload
        is_script = len(words) > 1 and words[1].endswith(".py")
        is_python = is_script and _PYTHON.fullmatch(Path(words[0]).name) is not None
        self._forks = fork and is_python and sys.platform == "linux"
        self._server: _ForkServer | None = None

    def start(self, job: Job) -> Callable[[], None]:
        """Start the program; return the function that kills it and removes its files."""
        folder = Path(tempfile.mkdtemp(prefix="pz-program-"))
        text = job.task["task"]
        files = {
            "stdin": text,
            "stdout": "",
            "stderr": "",
            "task": json.dumps(job.task, default=str),
        }
        for name, content in files.items():
            (folder / name).write_text(content, "utf-8", "replace")
        paths = {"PZ_TASK_FILE": str(folder / "task"), "PZ_REWARD_FILE": str(folder / "reward")}
        words = [word.replace(TASK_PLACEHOLDER, text) for word in self._words]
        start = self._fork if self._forks else _spawn
        kill: Callable[[], None] | None = None
        try:
            kill = start(words, {**job.variables, **paths}, folder, partial(self._end, job, folder))
        except (InfraError, ValueError) as error:
            job.report(AgentError(f"{self.name} cannot be started: {error}"))

        def stop() -> None:
            if kill is not None:
                kill()
            shutil.rmtree(folder, ignore_errors=True)

        return stop

    def close(self) -> None:
        """End the process that scripts are forked from."""
        if self._server is not None:
            self._server.close()

    def _fork(
        self, words: Sequence[str], variables: Mapping[str, str], *arguments: Any
    ) -> Callable[[], None]:
        if self._server is None or not self._server.is_alive:
            # A module that reads the address when it is imported must reach neither its vendor nor
            # this episode's session. It is refused by the proxy.
            key = variables["OPENAI_API_KEY"]
            keyless = {name: text.replace(key, "preloaded") for name, text in variables.items()}
            self._server = _ForkServer([words[0], str(_FORK_SERVER), *self._preload], keyless)
        return self._server.start(words[1:], variables, *arguments)

    def _end(self, job: Job, folder: Path, code: int | None) -> None:
        with contextlib.suppress(OSError):  # it was stopped, and its files are gone
            job.report(self._read_outcome(folder, code))

    def _read_outcome(self, folder: Path, code: int | None) -> Answer | AgentError:
        if code != 0:
            lines = _read_tail(folder / "stderr").splitlines()[-_ERROR_LINES:]
            last = ". It said last:\n" + "\n".join(line[:500] for line in lines) if lines else ""
            return CrashError(f"{self.name} failed with exit code {code}{last}")
        text = _read_tail(folder / "stdout")
        if not (folder / "reward").exists():
            return Answer(text)
        reward = _read_tail(folder / "reward")
        try:
            return Answer(text, float(reward))
        except ValueError:
            return AgentError(f"{self.name} wrote {reward!r:.80} to PZ_REWARD_FILE, not a number")


def _read_tail(path: Path) -> str:
    with path.open("rb") as file:
        file.seek(max(path.stat().st_size - _OUTPUT_BYTES, 0))
        return file.read().decode("utf-8", "replace").strip()


def _spawn(
    words: Sequence[str],
    variables: Mapping[str, str],
    folder: Path,
    on_exit: Callable[[int | None], None],
) -> Callable[[], None]:
    with (folder / "stdin").open("rb") as stdin, (folder / "stdout").open("wb") as stdout:
        log = folder / "stderr"
        process = Process(words, environment=variables, log=log, stdin=stdin, stdout=stdout)
    threading.Thread(target=lambda: on_exit(process.wait()), daemon=True).start()
    return process.kill


class _ForkServer:
    """The process of ``_fork_server.py``, which ``command`` starts."""

    def __init__(self, command: Sequence[str], variables: Mapping[str, str]) -> None:
        self.is_alive = True
        self._process = Process(
            command, environment=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        self._lock = threading.Lock()
        self._on_exit: dict[str, Callable[[int | None], None]] = {}
        self._pids: dict[str, int] = {}
        threading.Thread(target=self._listen, daemon=True).start()

    def start(
        self,
        argv: Sequence[str],
        variables: Mapping[str, str],
        folder: Path,
        on_exit: Callable[[int | None], None],
    ) -> Callable[[], None]:
        assert self._process.stdin is not None
        with self._lock:
            self._on_exit[str(folder)] = on_exit
        run = {"argv": argv, "variables": variables, "folder": str(folder)}
        with contextlib.suppress(BrokenPipeError):  # the end of its output tells of its end
            self._process.stdin.write(json.dumps(run).encode() + b"\n")
            self._process.stdin.flush()
        return partial(self._kill, str(folder))

    def close(self) -> None:
        assert self._process.stdin is not None
        with contextlib.suppress(OSError):
            self._process.stdin.close()
        self._process.wait(1.0)
        self._process.kill()

    def _kill(self, folder: str) -> None:
        with self._lock, contextlib.suppress(KeyError, OSError):
            os.killpg(self._pids.pop(folder), signal.SIGKILL)

    def _listen(self) -> None:
        assert self._process.stdout is not None
        with self._process.stdout as lines:
            for message in map(
                json.loads, (line for line in lines if line.startswith(b'{"folder'))
            ):
                folder = message["folder"]
                with self._lock:
                    if "pid" in message:
                        self._pids[folder] = message["pid"]
                        continue
                    self._pids.pop(folder, None)
                    on_exit = self._on_exit.pop(folder)
                on_exit(message["code"])
        self.is_alive = False
        for on_exit in list(self._on_exit.values()):
            on_exit(self._process.wait(1.0) or None)


class FunctionLauncher:
    """Calls a function in a thread of its own for each job; it may be asynchronous.

    Its first parameter gets the task's text. By name it may take ``base_url``, ``api_key``,
    ``model``, ``instruction``, ``row``, ``info`` and ``seed``.

    Raises:
        AgentError: it needs another argument.
    """

    def __init__(self, function: Callable[..., Any]) -> None:
        self.name = f"`{getattr(function, '__name__', function)}`"
        self._function = function
        _, *parameters = read_signature(function).parameters.values()
        known = ("base_url", "api_key", "model", "instruction", "row", "info", "seed")
        self._names = [parameter.name for parameter in parameters if parameter.name in known]
        try:
            read_signature(function).bind("", **dict.fromkeys(self._names))
        except TypeError as error:
            raise AgentError(
                f"{self.name} cannot be called ({error}). After the task, a program may take: "
                f"{', '.join(known)}"
            ) from None

    def start(self, job: Job) -> Callable[[], None]:
        """Start the function; what is returned does nothing, since no thread can be killed."""
        threading.Thread(target=lambda: job.report(self._call(job)), daemon=True).start()
        return lambda: None

    def close(self) -> None:
        """Do nothing; threads end by themselves."""

    def _call(self, job: Job) -> Answer | AgentError:
        names = ("base_url", "api_key", "model")
        offered = {**job.task, **{name: job.variables[f"OPENAI_{name.upper()}"] for name in names}}
        try:
            result = self._function(
                job.task["task"], **{name: offered[name] for name in self._names}
            )
            return self._read(asyncio.run(result) if inspect.iscoroutine(result) else result)
        except (Exception, SystemExit) as error:  # foreign code: its fault is this episode's alone
            return CrashError(f"{self.name} raised {describe_error(error)}")

    def _read(self, result: object) -> Answer | AgentError:
        if result is None or isinstance(result, str):
            return Answer(result or "")
        if isinstance(result, Mapping) and result and result.keys() <= {"answer", "reward"}:
            answer, reward = result.get("answer"), result.get("reward")
            text = "" if answer is None else str(answer)
            return Answer(text, None if reward is None else float(reward))
        return AgentError(
            f"{self.name} returned {result!r:.80}. Return the answer as text, or "
            '{"reward": NUMBER}'
        )
