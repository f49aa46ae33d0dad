"""The runner: a pool of child processes that measures the pending cells (``planning.py``).

A process measures one cell at a time, in its own folder, so a crash costs one cell and ``kill -9``
at any moment costs at most the episode that was being written. A cell whose process crashes is
tried once more. Which cell starts next, and on which GPUs, is decided in ``node.py``. A training
with a memory plan starts only if the disk has room for it.

A cell's folder is changed only under a claim (``store/sharing.py``). A cell that another command
has claimed is left to it, and looked at once more at the end.

On a Ray cluster each cell has an actor with its own resources, which starts the same process in the
cell's folder: locks, logs, progress and resumption are the same. Its node must first pass the
check in ``node_needs.py``. Ray keeps a cell waiting until a node has room for it. A cell that is
lost with its node starts again, and never fails for that.
"""

import contextlib
import functools
import math
import os
import shutil
import signal
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from pz_agents.config.keys import keys_of_command
from pz_agents.learner.memory import Machine, size_text
from pz_agents.models.paid_replies import ask_anew
from pz_agents.runtime import LostError, Resources, Runtime
from pz_agents.training.full_disk import describe_full_disk
from pz_bench import store
from pz_bench.runner.allowance import Allowance, api_models, revoke_allowance
from pz_bench.runner.cell_process import DONE, FAILED, LOCKED, NO_ROOM, TRAINED
from pz_bench.runner.estimates import disk_use
from pz_bench.runner.job import Job as Job
from pz_bench.runner.launcher import Launcher, LocalProcess, visible_gpus
from pz_bench.runner.launcher import start_cell as start_cell
from pz_bench.runner.lookup import read_cells
from pz_bench.runner.node import Node, Schedule
from pz_bench.runner.planning import first_owed as first_owed
from pz_bench.runner.planning import is_stale as is_stale
from pz_bench.runner.planning import list_ancestors, read_seal
from pz_bench.runner.planning import plan as plan
from pz_bench.runner.planning import renew as renew
from pz_bench.runner.planning import share_trainings as share_trainings
from pz_bench.runner.planning import unavailable as unavailable
from pz_bench.store.file_record import close_record, create_record
from pz_bench.store.sharing import Ledger, claim_cell, hold_starts, read_claim_seconds
from pz_bench.store.trainings import copy_training, has_begun_training
from pz_envs.errors import PzError
from pz_envs.files import Locked
from pz_envs.process import Child

ATTEMPTS = 2
_GRACE_SECONDS = 30.0
_GPU_GRACE_SECONDS = 900.0
_POLL_SECONDS = 0.1
_SHORTEST_POLL_SECONDS = 0.01
_LIMITS_SECONDS = 1.0
_LOG_LINES = 15
_LOST = -1000  # no process ends with this code
_MAX_LOSSES = 5
_LOCKED_REASON = "another process is measuring it"
_WAIT_SECONDS = 0.5
_FOREVER = 1e9


@dataclass(slots=True)
class Board:
    """What a view of a run shows."""

    jobs: Sequence[Job]

    def counts(self) -> Counter[str]:
        """Return how many jobs are in each state."""
        return Counter(job.state for job in self.jobs)


View = Callable[[Board, Job | None], None]
"""Called many times a second with None, and with each job that has just ended."""


def _forget(runs: Path, job: Job) -> None:
    """Delete what the store has of a claimed job, with the cells that use its weights.

    Raises:
        Locked: another process measures one of them; nothing was deleted.
    """
    folders = [
        store.cell_folder(runs, cell.id)
        for cell in (read_cells(runs) if job.spec.trains else ())
        if job.id in list_ancestors(cell.identity)
    ]
    with contextlib.ExitStack() as claims:
        for folder in folders:
            claims.enter_context(claim_cell(folder))
        for folder in (*folders, store.cell_folder(runs, job.id)):
            _empty(folder)
            Ledger(runs).add(folder.name)


def _empty(folder: Path) -> None:
    """Delete all in a cell's folder but its lock."""
    (folder / store.CELL).unlink(missing_ok=True)
    for path in folder.iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        elif path.name != store.LOCK:
            path.unlink()


class _CellHost:
    """Runs one cell's process where Ray has put this actor; the process ends with the actor.

    Args:
        number: of the actor, always 0.
        folder: of the cell.
        cwd: the runner's folder: agents may be named by a path from there.
        environment: variables beside the actor's own.
    """

    def __init__(self, number: int, folder: str, cwd: str, environment: Mapping[str, str]) -> None:
        self._folder, self._cwd, self._environment = Path(folder), cwd, environment

    @functools.cached_property
    def _process(self) -> Child:
        return start_cell(self._folder, cwd=self._cwd, environment=self._environment)

    def arrive(self) -> None:
        """Answer without starting the cell, so that the runtime can check a new node first."""

    def wait(self) -> int | None:
        """Wait a little; returns the exit code, or None while the process runs."""
        return self._process.wait(_WAIT_SECONDS)

    def terminate(self) -> None:
        """Ask the process to save its state and end."""
        self._process.terminate()


class _RemoteProcess:
    """One cell's process on a cluster, as the runner sees it."""

    def __init__(self, runtime: Runtime, folder: Path, job: Job) -> None:
        self._runtime = runtime
        variables = {} if job.devices else visible_gpus(job)  # the cluster names the devices
        resources = Resources(cpus=1.0, gpus=float(len(job.devices)))
        arguments = {"folder": str(folder.resolve()), "cwd": os.getcwd(), "environment": variables}
        host = "pz_bench.runner:_CellHost"
        (self._handle,) = runtime.spawn(host, 1, resources, arguments)
        self._waiting = runtime.call(self._handle, "arrive", timeout=_FOREVER)
        self._started = False
        self._code: int | None = None

    def poll(self) -> int | None:
        """Return the exit code, or None while the process runs or waits for room."""
        if self._code is not None or not self._waiting.done():
            return self._code
        try:
            self._code = self._waiting.result()
        except LostError:
            self._code = _LOST
        else:
            if self._code is None:
                self._started = True
                self._waiting = self._runtime.call(self._handle, "wait", timeout=_FOREVER)
        return self._code

    def terminate(self) -> None:
        """Ask the process to save its state; one that waits for room ends at once."""
        if self._started:
            self._runtime.call(self._handle, "terminate", timeout=_FOREVER)
        else:
            self.kill()

    def wait(self, seconds: float) -> None:
        """Wait for the end, at most so long."""
        until = time.monotonic() + seconds
        while self.poll() is None and time.monotonic() < until:
            time.sleep(_POLL_SECONDS)

    def kill(self) -> None:
        """End the actor and with it the process."""
        self._runtime.kill(self._handle)
        self._code = _LOST if self._code is None else self._code


Process = LocalProcess | _RemoteProcess
Launch = Callable[[Path, Job], Process]
"""Starts the process of a job in the job's folder."""


def launch_on(runtime: Runtime) -> Launch:
    """Return what starts the process of a job on a cluster."""
    return functools.partial(_RemoteProcess, runtime)


def run_jobs(
    runs: Path,
    jobs: Sequence[Job],
    *,
    workers: int,
    view: View | None = None,
    launch: Launch | None = None,
    may_not: Callable[[Job], str | None] | None = None,
    node: Node | None = None,
    allowance: Allowance | None = None,
) -> Board:
    """Measure every job that is ``owed`` and return how all of them stand.

    Args:
        runs: the store.
        jobs: of the run.
        workers: most processes at once.
        view: called many times a second with the board, and with each job that has just ended.
        launch: starts a process; None: on this machine.
        may_not: says why a job may not be started now, or not go on; it stays pending, with that
            reason.
        node: whose GPUs are dealt out to jobs that fit it (``fit_jobs``); None: one without GPUs.
        allowance: what cells of API models may spend; they check it before every request.

    Raises:
        KeyboardInterrupt: after the children have saved their state and ended.
    """
    firsts: dict[str, Job] = {}  # copies of a user's file are one cell, which is measured once
    board = Board([job for job in jobs if firsts.setdefault(job.id, job) is job])
    node = node or Node(Machine())
    schedule = Schedule((job for job in board.jobs if job.state == "owed"), node)
    launcher = Launcher(board.jobs)
    may_not, view = may_not or (lambda job: None), view or (lambda board, ended: None)
    pool = _Pool(runs, board, max(workers, 1), view, launch or launcher, may_not, schedule)
    pool.allowance = allowance
    try:
        with keys_of_command([job.spec.model_dump() for job in jobs if job.state == "owed"]):
            pool.run()
            pool.retry_locked(node)
    finally:
        pool.stop()
        launcher.end_idle()
        for job in jobs:
            job.state, job.reason = firsts[job.id].state, firsts[job.id].reason
    return board


@dataclass(slots=True)
class _Child:
    """The running process of a job."""

    process: Process
    folder: Path
    job: Job
    claim: contextlib.ExitStack
    ended_for: str | None = None
    """Why it was told to end before its job was done."""
    patience_ends: float = math.inf
    """When it is killed if it has not ended by then."""

    def terminate(self) -> None:
        """Ask it to end; a training on GPUs is given time for its step and a large checkpoint."""
        large = self.job.trains and self.job.devices
        self.patience_ends = time.monotonic() + (_GPU_GRACE_SECONDS if large else _GRACE_SECONDS)
        self.process.terminate()


@dataclass(slots=True)
class _Pool:
    """The children of one run, and the jobs that wait for one."""

    runs: Path
    board: Board
    workers: int
    view: View
    launch: Launch
    may_not: Callable[[Job], str | None]
    schedule: Schedule
    allowance: Allowance | None = None
    children: list[_Child] = field(default_factory=list)
    started: float = field(default_factory=time.time)
    limits_checked: float = field(default_factory=time.monotonic)

    def run(self) -> None:
        self._start_next()
        while self.children:
            running = len(self.children)
            for child in list(self.children):
                self._look_at(child)
            if len(self.children) < running:
                self._start_next()
            self._keep_limits()
            self.view(self.board, None)
            if self.children:  # a cell may take less than the usual pause
                age = time.monotonic() - self.children[-1].job.began
                time.sleep(min(max(age / 4, _SHORTEST_POLL_SECONDS), _POLL_SECONDS))

    def retry_locked(self, node: Node) -> None:
        """Try the cells again that other commands had: these may have finished them, or died."""
        ids = {job.id for job in self.board.jobs if job.state == "locked" and not job.fresh}
        jobs = [
            job
            for job in self.board.jobs
            if job.id in ids or (ids and job.state == "owed" and ids & list_ancestors(job.parts))
        ]
        for job in jobs:
            job.state, job.reason = "owed", None
        self.schedule = Schedule(jobs, node)
        self.run()
        for job in self.board.jobs:
            if job.state == "locked":
                self.view(self.board, job)

    def stop(self) -> None:
        """End the children: first asked to save, then killed with whatever they started."""
        for child in self.children:
            child.terminate()
        for child in self.children:
            with contextlib.suppress(KeyboardInterrupt):
                child.process.wait(max(child.patience_ends - time.monotonic(), 0.0))
            child.process.kill()
            with child.claim, contextlib.suppress(OSError, PzError):  # the next run closes it
                close_record(child.folder)
        self.children.clear()

    def _keep_limits(self) -> None:
        """End all that runs when a limit is reached; what it has done so far is kept."""
        now = time.monotonic()
        if now - self.limits_checked < _LIMITS_SECONDS:
            return
        running = [child for child in self.children if not child.ended_for]
        reason = self.may_not(running[0].job) if running else None
        reason = reason or (self.allowance.find_stop() if self.allowance else None)
        for child in running if reason else ():
            child.ended_for = reason
            child.terminate()
        for child in self.children:
            if now > child.patience_ends:
                child.process.kill()
        self.limits_checked = time.monotonic()

    def _start_next(self) -> None:
        """Start jobs while there is room; those that may not start stay pending, with a reason."""
        later = []
        while len(self.children) < self.workers and (job := self.schedule.take()):
            job.reason = self._lacks_disk(job)
            if job.reason and any(child.job.trains for child in self.children):
                later.append(job)  # a training gives room back when it ends
                continue
            job.reason = job.reason or self._lacks_policy(job)
            if job.reason is None:
                self._start(job)
            if job.state != "running":
                self.schedule.release(job)
        for job in reversed(later):
            self.schedule.release(job, again=True)

    def _lacks_policy(self, job: Job) -> str | None:
        if job.trained_by and not (job.trains or store.has_trained(self.runs / job.trained_by)):
            return f"it needs what {job.trained_by} trains"
        parent = store.cell_folder(self.runs, job.parent)
        if job.parent and not store.has_trained(parent) and read_claim_seconds(parent) is not None:
            return f"it needs what {job.parent} trains, in another command"
        policy = store.policy_folder(parent, best=job.spec.best)
        if not job.parent or policy.is_dir():
            return None
        return f"it needs what {job.parent} trains, and {policy} is not there"

    def _lacks_disk(self, job: Job) -> str | None:
        """Return why the disk has no room for a training beside those that run, else None."""
        if not (needed := self._still_to_write(job)):
            return None
        needed += sum(self._still_to_write(child.job) for child in self.children)
        free = store.free_bytes(self.runs)
        if needed <= free:
            return None
        return (
            f"training will write {size_text(needed)}, and {self.runs} has {size_text(free)} "
            "free; make room, or choose another --runs"
        )

    def _still_to_write(self, job: Job) -> int:
        if not (left := disk_use(job).peak):
            return 0
        for folder, _, names in os.walk(store.cell_folder(self.runs, job.id)):
            with contextlib.suppress(FileNotFoundError):  # a run deletes old checkpoints meanwhile
                left -= sum(Path(folder, name).stat().st_size for name in names)
        return max(left, 0)

    def _start(self, job: Job) -> None:
        """Start a job, unless another command has its cell or has ended it, or a limit forbids."""
        folder = store.cell_folder(self.runs, job.id)
        with contextlib.ExitStack() as claim:
            try:
                with hold_starts(self.runs), contextlib.ExitStack() as tentative:
                    tentative.enter_context(claim_cell(folder))
                    self._take_result(job, folder)
                    if job.state == "owed":
                        job.reason = self.may_not(job)
                    if job.state == "owed" and job.reason is None:
                        self._prepare(job, folder)
                        claim.push(tentative.pop_all())
            except Locked:
                job.state, job.reason = "locked", _LOCKED_REASON
            if job.state == "running":
                self.children.append(_Child(self.launch(folder, job), folder, job, claim.pop_all()))
        if job.state in ("done", "failed"):
            self.view(self.board, job)

    def _take_result(self, job: Job, folder: Path) -> None:
        """Give a job the result of another command that has ended its cell since planning."""
        if job.seal is None or not (folder / store.CELL).exists():
            return
        cell = store.read_cell(folder)
        if job.fresh and cell.created < self.started:
            return
        if read_seal(cell) not in ("", job.seal):
            job.fresh = False
            _end_job(job, cell)

    def _prepare(self, job: Job, folder: Path) -> None:
        """Make the folder of a claimed cell ready for its process."""
        if job.fresh and folder.exists():
            _forget(self.runs, job)
        if job.fresh:
            job.outdated = ()
        store.create_cell(self.runs, job.spec, job.parts)
        create_record(folder, job.outline)
        if job.fresh and (job.spec.trains or api_models(job.spec)):
            ask_anew(folder)
        if job.trained_by and not has_begun_training(folder):
            source = store.cell_folder(self.runs, job.trained_by)
            # A finished training no longer changes, so its cell may be scored meanwhile.
            with contextlib.nullcontext() if store.has_trained(source) else claim_cell(source):
                if has_begun_training(source):
                    copy_training(source, folder, job.outline)
        job.fresh, job.stale = False, False
        if store.read_cell(folder).status != "partial":
            store.reopen_cell(folder)
        job.seal = ""
        Ledger(self.runs).add(job.id)
        revoke_allowance(folder)
        if self.allowance is not None and (job.spec.trains or api_models(job.spec)):
            self.allowance.grant(folder)
        job.state, job.began, job.attempts = "running", time.monotonic(), job.attempts + 1

    def _look_at(self, child: _Child) -> None:
        code = child.process.poll()
        child.job.progress = store.read_progress(child.folder)
        child.job.seconds = time.monotonic() - child.job.began
        if code is None:
            return
        self.children.remove(child)
        with child.claim:
            child.process.kill()
            if code != LOCKED:
                close_record(child.folder)
            child.job.trains = child.job.spec.trains and not store.has_trained(child.folder)
            child.job.losses += code == _LOST
            if child.job.losses >= _MAX_LOSSES and not child.ended_for:
                child.ended_for = f"its actor or its node was lost {_MAX_LOSSES} times"
            if code == NO_ROOM:
                child.ended_for = describe_full_disk(self.runs)
            if child.ended_for is not None and code not in (DONE, FAILED):
                child.job.state, child.job.reason = "owed", child.ended_for
                self.view(self.board, child.job)
            else:
                self._settle(child.job, child.folder, code)
        self.schedule.release(child.job, again=child.job.state == "owed" and not child.ended_for)

    def _settle(self, job: Job, folder: Path, code: int) -> None:
        """Decide a job's next state from how its process ended."""
        cell = store.read_cell(folder)
        # Python's own exit code for a process that could not even start is FAILED too.
        sealed = code in (DONE, FAILED) and cell.status != "partial"
        if code == LOCKED:
            job.state, job.reason = "locked", _LOCKED_REASON
            return
        if sealed:
            _end_job(job, cell)
        elif code == TRAINED and store.has_trained(folder):
            job.state, job.attempts = "owed", 0
            return
        elif code == _LOST:
            job.state, job.attempts = "owed", job.attempts - 1
            return
        elif job.attempts < ATTEMPTS:
            job.state = "owed"
            return
        else:
            log = folder / store.LOG
            text = log.read_bytes().decode("utf-8", "replace") if log.exists() else "(no log)"
            tail = text.rstrip().splitlines()[-_LOG_LINES:] or ["(empty)"]
            job.state = "failed"
            # Tables show only the first line, and a traceback names its cause in the last.
            first = f"its process ended {_ending(code)}, twice, after: {tail[-1].strip()}"
            job.reason = "\n".join([first, f"{log} ends:", *tail])
            _end_job(job, store.finish_cell(folder, "failed", reason=job.reason))
        self.view(self.board, job)


def _end_job(job: Job, cell: store.CellResult) -> None:
    job.state = "done" if cell.status == "done" else "failed"
    job.reason, job.seconds, job.seal = cell.reason, max(job.seconds, cell.seconds), read_seal(cell)


def _ending(code: int) -> str:
    if code >= 0:
        return f"with code {code}"
    with contextlib.suppress(ValueError):
        return f"by {signal.Signals(-code).name}"
    return f"by signal {-code}"
