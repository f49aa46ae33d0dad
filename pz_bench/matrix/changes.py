"""Says why a finished cell is measured again, and marks those that a run does not select."""

import contextlib
import shlex
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from pz_agents.models.transport import drop_transport
from pz_bench import store
from pz_bench.cell import CellSpec, identity, short_model
from pz_bench.cell.data import normalize_inputs
from pz_bench.cell.given import (
    PARENTS,
    REVISION,
    join_differences,
    list_differences,
    list_given_differences,
    list_inputs,
)
from pz_bench.cell.ids import Identity
from pz_bench.cell.outline import list_code
from pz_bench.cell.programs import PROGRAM_FILES
from pz_bench.runner import Job, unavailable
from pz_bench.runner.lookup import (
    as_outlined,
    compare_with_today,
    pair_with_today,
    read_cells,
)
from pz_bench.store.file_changes import FileChanges
from pz_bench.store.file_record import FILES, read_record
from pz_bench.store.trainings import has_begun_training
from pz_envs._version import VERSION
from pz_envs.errors import PzError
from pz_envs.families import short_name


def table_key(spec: CellSpec) -> tuple[str, str, str, int]:
    """Return who plays what with which seed, without any folder or setting."""
    model = short_model(drop_transport(spec.model or ""))
    return spec.player, model, short_name(spec.env), spec.seed


def explain_changes(
    runs: Path,
    jobs: Sequence[Job],
    listed: Collection[str] = (),
    *,
    table: Collection[str] | None = None,
) -> None:
    """Set ``changed`` of each pending job that follows a cell with another id.

    That cell is finished, or its training has a checkpoint.

    Args:
        runs: the store.
        jobs: the plan.
        listed: ids of the cells that the same matrix had when it last ran. A job follows one of
            these even if its arguments differ; it follows another finished cell only if they are
            equal.
        table: ids of the cells in the jobs' table. If given, no other finished cell is followed.

    Raises:
        NewerFormatError: a cell is from a later release.
    """
    pending = [job for job in jobs if job.state == "owed" and job.changed is None]
    if not pending:
        return
    stored: dict[tuple[str, str, str, int], list[store.CellResult]] = {}
    for cell in read_cells(runs, skipped={job.id for job in jobs}):
        if cell.status == "done" and table is not None and cell.id not in table:
            continue
        if cell.status == "done" or has_begun_training(store.cell_folder(runs, cell.id)):
            stored.setdefault(table_key(cell.spec), []).append(cell)
    files = FileChanges(runs)
    for job in pending:
        candidates = [
            (cell, _list_causes(runs, files, cell, job))
            for cell in stored.get(table_key(job.spec), ())
            if cell.id in listed or cell.spec.slot[-1] == job.spec.slot[-1] or cell.status != "done"
        ]
        if candidates:
            cell, causes = min(
                candidates,
                key=lambda item: (
                    bool(item[0].earlier_tasks),
                    item[0].id not in listed,
                    len(item[1]),
                ),
            )
            job.changed = join_differences(causes)
            if job.trained_by:
                job.changed += " (its training is kept)"
            elif cell.status != "done":
                folder = store.cell_folder(runs, cell.id)
                job.changed += f" (the unfinished cell in {folder} is not continued)"


def _list_causes(runs: Path, files: FileChanges, cell: store.CellResult, job: Job) -> list[str]:
    """Return why a stored cell is not the one of ``job``."""
    if cell.earlier_tasks:
        return [f"release {cell.earlier_tasks} played other tasks; its result stays, marked"]
    parts: Identity = {name: part for name, part in job.parts.items() if name != REVISION}
    changed = []
    if job.outline and (record := read_record(store.cell_folder(runs, cell.id))):
        changed = list(map(str, files.find(record, job.spec)))
        cell, parts = as_outlined(cell, record, job.spec, job.outline), job.outline
    old = normalize_inputs(cell.spec, cell.inputs)
    new = normalize_inputs(job.spec, list_inputs(job.spec, parts))
    phrases = list_given_differences(cell.spec, cell.identity, cell.given, job.spec, parts)
    phrases += list_differences(old, new)
    if not (phrases or changed):
        phrases = [compare_with_today(cell, job.spec, parts).other_defaults]
    kind = "algorithm's" if cell.spec.own_algorithm else "agent's"
    phrases = [phrase.replace("agent's", kind) for phrase in phrases]
    return list(dict.fromkeys([*phrases, *changed]))


def has_unequal_copies(runs: Path, measured: Sequence[Job]) -> bool:
    """Return whether copies of a user's code were measured as one cell, but read other files.

    Only the first copy's record shows that, so the others must be planned again.
    """
    files, firsts = FileChanges(runs), dict[str, Job]()
    for job in measured:
        first = firsts.setdefault(job.id, job)
        if first is not job and job.state in ("done", "failed"):
            record = read_record(store.cell_folder(runs, job.id))
            if files.find(record, job.spec) and not files.find(record, first.spec):
                return True
    return False


def list_file_warnings(runs: Path, jobs: Sequence[Job], measured: Sequence[Job]) -> Iterator[str]:
    """Yield a line for finished cells without a record, and one for files edited during a run."""
    done = [job for job in jobs if job.state == "done" and job.outline]
    if old := [job for job in done if not (store.cell_folder(runs, job.id) / FILES).exists()]:
        yield (
            f"{len(old)} finished cells have no record of their files. "
            "pz notices changes only in the files that their source names. After any other change, "
            f"repeat the command with --fresh {shlex.quote(old[0].spec.player)}"
        )
    files, changes = FileChanges(runs), set[str]()
    for job in done if measured else ():
        changes.update(map(str, files.find(read_record(store.cell_folder(runs, job.id)), job.spec)))
    if changes:
        yield (
            f"some scores are already out of date: {join_differences(sorted(changes))}. The same "
            "command measures those cells again"
        )


def mark_cells(
    runs: Path,
    cells: Iterable[store.SuiteCell],
    jobs: Iterable[Job],
    others: Iterable[CellSpec],
    *,
    is_published: bool = False,
) -> list[store.SuiteCell]:
    """Return a suite's cells, each with the marks that it has today.

    Args:
        runs: the store.
        cells: of the suite.
        jobs: the cells of this run, which planning has examined.
        others: the part of the matrix that the run does not select.
        is_published: only added cells are examined. Examining a trained cell imports torch.
    """
    planned = {job.id: job for job in jobs}
    unselected = {spec.model_dump_json() for spec in others}
    marked, parents, files = [], {}, FileChanges(runs)
    for listed in cells:
        listed = replace(listed, superseded=False, other_defaults="")
        if job := planned.get(listed.id):
            listed = replace(listed, other_defaults=job.other_defaults)
        elif store.peek_status(runs, listed.id) == "done":
            cell = store.read_cell(store.cell_folder(runs, listed.id))
            in_matrix = listed.spec.model_dump_json() in unselected
            is_old = cell.release != VERSION and (listed.added or not is_published)
            if not cell.earlier_tasks and (in_matrix or is_old):
                parents[cell.id] = {cell.identity["spec"].get(key) for key in PARENTS}
                listed = _mark(runs, files, listed, cell, in_matrix=in_matrix)
        with contextlib.suppress(PzError):  # its game is not on this machine
            listed = _mark_game(runs, files, listed, job)
        marked.append(listed)
    superseded = {listed.id for listed in marked if listed.superseded}
    while later := {key for key, ids in parents.items() if ids & superseded} - superseded:
        superseded |= later
    return [replace(listed, superseded=listed.id in superseded) for listed in marked]


def _mark_game(
    runs: Path, files: FileChanges, listed: store.SuiteCell, job: Job | None
) -> store.SuiteCell:
    """Give a cell of a user's game today's hashes of that game, if its record still holds.

    Tables rank only cells with equal hashes, and these also cover files that the game never reads.
    """
    folder = store.cell_folder(runs, listed.id)
    has_outline = job.outline if job else (folder / FILES).exists()
    if not has_outline or "env" not in (code := list_code(listed.spec)):
        return listed
    data = identity(listed.spec)["data"]
    if job is None:
        cell, record = store.read_cell(folder), read_record(folder)
        if changes := files.find(record, listed.spec):
            # Without other code in the cell, the files are the game's.
            is_edited = code.keys() == {"env"} and any(change.now for change in changes)
            is_unnoticed = data == (dict(listed.current_data) or cell.data)
            return replace(listed, superseded=listed.superseded or (is_edited and is_unnoticed))
        cell, today = pair_with_today(cell, record, listed.spec)
        if cell.data != today["data"]:
            return listed
    return replace(listed, current_data=tuple(sorted(data.items())))


def _mark(
    runs: Path,
    files: FileChanges,
    listed: store.SuiteCell,
    cell: store.CellResult,
    *,
    in_matrix: bool,
) -> store.SuiteCell:
    """Mark a finished cell that is not selected; it is superseded if it would be measured again.

    Data files and missing files do not count, since cells may come from other machines. Neither do
    the agent and the model of a cell that the matrix does not have.
    """
    with contextlib.suppress(PzError):  # what it names is not on this machine
        if unavailable(listed.spec):
            return listed
        record = read_record(store.cell_folder(runs, cell.id))
        if in_matrix and any(change.now for change in files.find(record, listed.spec)):
            return replace(listed, superseded=True)
        cell, parts = pair_with_today(cell, record, listed.spec)
        inputs = list_inputs(listed.spec, parts)
        counted = ("spec.", *(("agent", "model") if in_matrix else ()))
        keys = {key for key in (*inputs, *cell.inputs) if key.startswith(counted)}
        keys -= {f"spec.{name}" for name in PARENTS} | ({PROGRAM_FILES} - cell.inputs.keys())
        if any(inputs.get(key) != cell.inputs.get(key) for key in keys):
            return replace(listed, superseded=True)
        found = compare_with_today(cell, listed.spec, parts)
        return replace(listed, other_defaults=found.other_defaults)
    return listed
