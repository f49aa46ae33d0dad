"""Starts the processes of cells on this machine.

Importing pz, and torch even more, takes longer than a small cell. So a process on the CPU that has
finished a cell goes on with a pending one. Cells that run only pz's own code share their processes.
Any other cell shares one only with further evaluations of its weights. A process is given one cell
at a time, and none after a cell that failed or left an environment hanging. On Linux, cells that
share no process are forked from one that has imported pz (``fork_server.py``).
"""

import contextlib
import select
import sys
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any

from pz_agents.models._recipes import PREFIX
from pz_agents.pretraining._recipe import BUILT_IN
from pz_bench import store
from pz_bench.cell.contents import texts_in
from pz_bench.runner.cell_process import DONE
from pz_bench.runner.fork_server import ForkedProcess, start_server
from pz_bench.runner.job import Job
from pz_bench.runner.node import CUDA
from pz_envs.errors import LostError
from pz_envs.process import Child

_MESSAGE_SECONDS = 30.0
_WITH_TORCH, _WITHOUT_TORCH = "pz with torch", "pz"
_OWN_RECIPES = frozenset(PREFIX + name for name in BUILT_IN)
_OWN_ENVS = ("pz/", "pz_bench.word_games:")
_MOST_CELLS = 32
"""Cells that one process measures, which bounds what its caches hold."""


def start_cell(folder: Path, *, stays: bool = False, **options: Any) -> Child:
    """Start the process of the cell in ``folder`` on this machine; ``options`` are ``Child``'s."""
    folder.mkdir(parents=True, exist_ok=True)
    arguments = {"folder": str(folder), "stays": stays}
    return Child("pz_bench.runner.cell_process:run", arguments, log=folder / store.LOG, **options)


def visible_gpus(job: Job) -> dict[str, str]:
    """Return the variable that shows a cell its own GPUs alone.

    What an agent without a model computes with is not known: it sees all.
    """
    known = job.devices or job.spec.model is not None or job.spec.is_trained
    return {CUDA: ",".join(job.devices)} if known else {}


def _group_of(job: Job) -> str:
    """Return a name that cells have in common if they may share a process."""
    spec = job.spec
    settings = [dict(part) for part in (spec.train, spec.agent_kwargs, spec.env_kwargs)]
    # Functions, programs and servers of a user are all named with a colon.
    texts = set(texts_in([spec.algorithm, spec.model, *settings])) - _OWN_RECIPES
    if spec.protocol and (spec.model or "").startswith("openai:"):  # hundreds of short cells
        texts -= {spec.model}
    is_plain = not any(":" in text for text in texts)
    is_own = spec.env.startswith(_OWN_ENVS) and job.parts["agent"] is None and is_plain
    is_own &= job.outline is None
    is_local = not job.need.gpus and not spec.train.keys() & {"runtime", "workers"}
    if not (is_own and is_local):
        return job.source or job.id
    return _WITH_TORCH if spec.model is not None or spec.is_trained else _WITHOUT_TORCH


class Launcher:
    """Starts a process for each of ``jobs``, or gives it one that waits."""

    def __init__(self, jobs: Iterable[Job]) -> None:
        self._pending = Counter(_group_of(job) for job in jobs if job.state == "owed")
        self._idle: dict[str, list[tuple[Child, int]]] = defaultdict(list)
        self._servers: list[Child] = []
        self._forks = sys.platform == "linux"  # macOS's own libraries do not survive a fork

    def __call__(self, folder: Path, job: Job) -> LocalProcess:
        """Return the process that measures ``job`` in ``folder``."""
        group = _group_of(job)
        self._pending[group] -= 1
        child, cells = self._idle[group].pop() if self._idle[group] else (None, 0)
        stays = self._pending[group] > 0 and not job.need.gpus and cells + 1 < _MOST_CELLS
        if child is not None:
            try:
                child.send([str(folder.absolute()), stays], _MESSAGE_SECONDS)
            except LostError:
                child.kill()
                child = None
        is_alone = child is None and not stays and group not in (_WITH_TORCH, _WITHOUT_TORCH)
        if is_alone and not job.need.gpus and self._forks:
            return self._fork(folder, job)
        child = child or start_cell(folder, stays=stays, environment=visible_gpus(job))
        return _StayingProcess(child, partial(self._keep, group, cells + 1)) if stays else child

    def _fork(self, folder: Path, job: Job) -> ForkedProcess:
        server = self._servers.pop() if self._servers else start_server(folder)
        return ForkedProcess(server, folder, visible_gpus(job), self._servers.append)

    def _keep(self, group: str, cells: int, child: Child) -> None:
        """Let ``child``, which has measured ``cells``, wait for one of ``group``, or end it."""
        if self._pending[group] > len(self._idle[group]):
            self._idle[group].append((child, cells))
        else:
            child.kill()

    def end_idle(self) -> None:
        """End the processes that wait."""
        while self._servers:
            self._servers.pop().kill()
        while self._idle:
            for child, _ in self._idle.popitem()[1]:
                child.kill()


class _StayingProcess:
    """A process that sends a message when its cell is done, and then waits for another."""

    def __init__(self, child: Child, keep: Callable[[Child], None]) -> None:
        self._child, self._keep = child, keep
        self._is_done = self._is_over = False

    def poll(self) -> int | None:
        """Return the exit code of the cell, None while it is measured."""
        if not (self._is_done or self._is_over) and self._has_message():
            with contextlib.suppress(LostError):  # it has ended
                self._is_done = self._child.receive(_MESSAGE_SECONDS) == DONE
        return DONE if self._is_done else self._child.poll()

    def terminate(self) -> None:
        """Ask it to save its state and end."""
        self._child.terminate()

    def wait(self, seconds: float) -> object:
        """Wait for its end, at most so long."""
        return self._child.wait(seconds)

    def kill(self) -> None:
        """End it; if its cell is done, return it to the launcher instead."""
        if self._is_done and not self._is_over:
            self._keep(self._child)
        elif not self._is_done:
            self._child.kill()
        self._is_over = True

    def _has_message(self) -> bool:
        poll = select.poll()
        poll.register(self._child.connection, select.POLLIN)
        return bool(poll.poll(0))


LocalProcess = Child | _StayingProcess | ForkedProcess
