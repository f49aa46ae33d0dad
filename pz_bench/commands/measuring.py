"""What ``pz-bench run`` and ``pz_bench.run`` share: from a selection to finished cells."""

import contextlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path

from rich.console import Console

from pz_agents.commands.waiting import show_wait
from pz_agents.config.keys import check_keys, choose_key
from pz_agents.learner.memory import Machine
from pz_agents.models import list_commits
from pz_agents.models.files.commits import keep_commits
from pz_agents.runtime import Runtime, open_runtime, ray_runtime
from pz_bench import runner, store
from pz_bench.cell import CellSpec
from pz_bench.cell.outputs import restore_notes
from pz_bench.commands import api_notes, notes, status
from pz_bench.commands.data_notes import list_missing_data
from pz_bench.commands.options import GPU_PRICE, OUT
from pz_bench.matrix import Matrix
from pz_bench.matrix.changes import has_unequal_copies, list_file_warnings
from pz_bench.matrix.protocols import fetch_prompts
from pz_bench.matrix.selection import Selection
from pz_bench.matrix.suites import drop_unstarted, find_suite, update_suite
from pz_bench.runner.allowance import UNITS, Allowance, api_models
from pz_bench.runner.downloads import fetch_hashed_weights, fetch_models, list_models, refuse_jobs
from pz_bench.runner.job import Job
from pz_bench.runner.limits import find_left, gate
from pz_bench.runner.node import Node, find_node, fit_jobs
from pz_bench.runner.node_needs import check_nodes
from pz_bench.store.file_record import close_abandoned_records
from pz_bench.store.sharing import hold_suite, reserve_ids
from pz_envs._records.sharing import share_rows
from pz_envs._terminal import printable
from pz_envs.files import check_writable
from pz_envs.platforms import count_cores


@share_rows()  # a file of questions is read once, and not by every cell
def measure_selection(
    selection: Selection,
    runs: Path,
    console: Console,
    warn: Callable[[Iterable[str]], None],
    *,
    tell: Callable[[Iterable[str]], None] | None = None,
    workers: int | None = None,
    ray: str | None = None,
    gpus: str | None = None,
    limit: int | None = None,
    retry_failed: bool = False,
    fresh: Sequence[str] = (),
    gpu_price: float = GPU_PRICE,
    page: runner.View = lambda board, ended: None,
) -> list[Job]:
    """Measure the pending cells, store their suite, and return how all selected cells stand.

    ``console`` shows the progress. ``warn`` is given what the user must decide, and ``tell`` mere
    news; None: ``warn`` gets that too. ``page`` is a second view. The other arguments are the
    options of ``pz-bench run``.
    """
    matrix, tell = selection.matrix, tell or warn
    check_writable(runs)
    store._refuse_newer_files(runs)
    restore_notes(runs)
    close_abandoned_records(runs)
    selection.fetch_data()
    warn(list(fetch_prompts(matrix)))
    show_wait("planning the cells")
    warn(notes.list_left_out(selection, has_fetched=True))
    specs, others = selection.split_cells()
    tell(notes.list_added(selection))
    warn(selection.list_unused(specs))
    tell(api_notes.list_prices(matrix, [*specs, *others]))
    fetch_hashed_weights(specs)
    cells = selection.plan_jobs(runs, specs, retry_failed, fresh)
    tell(list_missing_data(selection, cells))
    # Limits are those of the whole matrix, whichever part of it runs.
    limited = matrix.limits.model_dump(exclude_none=True)
    counted = [*cells, *runner.plan(runs, others if limited else ())]
    pending = runner.first_owed(cells, None)
    commits = list_commits({model for job in pending for model in list_models(job.spec)})
    with keep_commits(commits), _open_node(ray, gpus, pending) as (node, cores, runtime):
        fit_jobs(cells, node.machine)
        wanted = [job.spec for job in runner.first_owed(cells, limit)]
        refuse_jobs(cells, fetch_models(wanted, weights=True))
        owed = runner.first_owed(cells, limit)
        _check_keys(owed)
        on_cpu = not node.devices and any(cell.need.gpus for cell in owed)
        gpu_hour = 0.0 if on_cpu else gpu_price
        may_not = gate(runs, counted, matrix.limits, matrix.prices, gpu_hour)
        warn(notes.list_warnings(cells))
        tell(notes.list_news(cells))
        if runtime is not None:
            check_nodes(runtime, runs, owed)
        new = [(job.spec, job.outline, job.parts) for job in counted if owed and job.outline]
        with reserve_ids(runs, new), _list_in_suite(runs, selection, cells, others):
            if owed:
                allowance = _allow(runs, matrix, owed, counted, gpu_hour)
                with status.show_run(console, runs) as view:
                    runner.run_jobs(
                        runs,
                        owed,
                        workers=workers or cores,
                        view=partial(_show_both, view, page),
                        launch=None if runtime is None else runner.launch_on(runtime),
                        may_not=may_not,
                        node=node,
                        allowance=allowance,
                    )
    summary = status.head(owed) if owed else _describe_done(cells)
    for line in (summary, *api_notes.describe_spending(runs, counted, matrix)):
        console.print(printable(line), markup=False, highlight=False, soft_wrap=True)
    warn(api_notes.list_warnings(runs, owed))
    if limit is None and has_unequal_copies(runs, owed):
        return measure_selection(
            selection, runs, console, warn, tell=tell, workers=workers, ray=ray, gpus=gpus,
            gpu_price=gpu_price, page=page,
        )  # fmt: skip
    warn(list_file_warnings(runs, cells, owed))
    return cells


@contextlib.contextmanager
def _list_in_suite(
    runs: Path, selection: Selection, cells: Sequence[Job], others: Sequence[CellSpec]
) -> Iterator[None]:
    """List the cells in their suite. A renewed one that is not begun gets its old result back.

    A cell that only the command line names is taken out again if it could not start.
    """

    def write(jobs: Sequence[Job]) -> None:
        with hold_suite(runs, name):
            update_suite(
                runs, selection.matrix, jobs, others, by_hand=selection.by_hand,
                reference=selection.reference, absent=notes.describe_absent(selection.matrix),
                is_published=selection.joins_published, included_keys=selection.included_keys,
            )  # fmt: skip

    name = selection.matrix.name
    before = find_suite(runs, name)
    write(cells)
    try:
        yield
    finally:
        left = [job for job in cells if job.fresh and not store.cell_folder(runs, job.id).exists()]
        stored = runner.plan(runs, [job.spec for job in left]) if left else []
        # Two rows may share a cell's id, so each job is known by its identity.
        kept = {id(job): old for job, old in zip(left, stored, strict=True) if old.id != job.id}
        if kept:
            write([kept.get(id(job), job) for job in cells])
        named = [job for job in cells if selection.by_hand or job.spec in selection.added]
        with hold_suite(runs, name):
            drop_unstarted(runs, name, named, before)


def _check_keys(jobs: Sequence[Job]) -> None:
    """Refuse cells whose table or run would send a key to a server that the user has not named."""
    for job in jobs:
        check_keys(job.spec.model_dump())
        for model in api_models(job.spec):
            choose_key(model)


def _show_both(
    view: runner.View, page: runner.View, board: runner.Board, ended: Job | None
) -> None:
    view(board, ended)
    page(board, ended)


def _allow(
    runs: Path, matrix: Matrix, owed: Sequence[Job], counted: Sequence[Job], gpu_price: float
) -> Allowance | None:
    """Return the allowance of a run; None without limits and prices, or if no cell asks an API."""
    limits = matrix.limits.model_dump(include=set(UNITS), exclude_none=True)
    may_ask = any(job.spec.trains or api_models(job.spec) for job in owed)
    if not (may_ask and (limits or matrix.prices)):
        return None
    left = find_left(runs, counted, matrix.limits, matrix.prices, gpu_price)
    return Allowance.of_jobs(runs, counted, limits, left, matrix.prices)


def _describe_done(cells: Sequence[Job]) -> str:
    done = sum(cell.state == "done" for cell in cells)
    stale = ", by other code of pz: see --fresh below" if any(cell.stale for cell in cells) else ""
    return f"nothing to do: {done} of {len(cells)} cells are done{stale}"


def default_out(runs: Path, suite: str) -> Path:
    """Return the folder of a suite's tables; a published table is not overwritten."""
    published = any((OUT / f"{suite}.tar.{kind}").exists() for kind in ("xz", "gz"))
    return runs / OUT if published else OUT


@contextlib.contextmanager
def _open_node(
    ray: str | None, gpus: str | None, owed: Sequence[Job]
) -> Iterator[tuple[Node, int, Runtime | None]]:
    """Yield where cells run, its cores, and the runtime if they run on Ray."""
    described = Machine.parse(gpus) if gpus else None
    if ray is None or not owed:
        yield find_node(owed, described), count_cores(), None
        return
    with contextlib.closing(open_runtime(ray_runtime(ray))) as runtime:
        total, most = runtime.total(), runtime.most_gpus()
        # A cluster counts its GPUs and does not say how large they are.
        described = described or Machine(most)
        machine = Machine(min(described.gpus, most), described.gpu_bytes)
        cores = max(int(total.cpus), 1)
        yield Node.of(machine, int(total.gpus)), cores, runtime
