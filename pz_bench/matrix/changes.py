"""Says why a finished cell is measured again, and marks those that a run does not select."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from pathlib import Path

from pz_agents.models.transport import drop_transport
from pz_bench import store
from pz_bench.cell import CellSpec, identity, short_model
from pz_bench.cell.changes import Effect, find_change, list_changes, task_set
from pz_bench.cell.given import (
    PARENTS,
    join_differences,
    list_differences,
    list_inputs,
    list_libraries,
)
from pz_bench.cell.ids import Identity
from pz_bench.cell.programs import PROGRAM_FILES
from pz_bench.runner import Job, unavailable
from pz_bench.runner.lookup import compare_with_today, examine, read_cells
from pz_envs._version import VERSION
from pz_envs.errors import PzError
from pz_envs.families import short_name


def table_key(spec: CellSpec) -> tuple[str, str, str, int]:
    """Return who plays what with which seed, without any folder or setting."""
    model = short_model(drop_transport(spec.model or ""))
    return spec.player, model, short_name(spec.env), spec.seed


def explain_changes(runs: Path, jobs: Sequence[Job], listed: Collection[str] = ()) -> None:
    """Set ``changed`` of each pending job that follows a finished cell with another id.

    Args:
        runs: the store.
        jobs: the plan.
        listed: ids of the cells that the same matrix had when it last ran. A job follows one of
            these even if its arguments differ; it follows another cell only if they are equal.

    Raises:
        NewerFormatError: a cell is from a later release.
    """
    pending = [job for job in jobs if job.state == "owed" and job.changed is None]
    if not pending:
        return
    finished: dict[tuple[str, str, str, int], list[store.CellResult]] = {}
    for cell in read_cells(runs, skipped={job.id for job in jobs}):
        if cell.status == "done":
            finished.setdefault(table_key(cell.spec), []).append(cell)
    for job in pending:
        candidates = [
            (bool(task_set(cell)), cell.id not in listed, _list_causes(cell, job.parts))
            for cell in finished.get(table_key(job.spec), ())
            if cell.id in listed or cell.spec.slot[-1] == job.spec.slot[-1]
        ]
        if candidates:
            changes = min(candidates, key=lambda item: (*item[:2], len(item[2])))[2]
            job.changed = join_differences(changes)


def _list_causes(cell: store.CellResult, parts: Identity) -> list[str]:
    """Return why a stored cell is not the one with the identity ``parts``."""
    if tasks := task_set(cell):
        sentence = find_change(tasks).sentence
        return [f"the stored result was {sentence}; it stays in the table, marked"]
    versions = {**parts["versions"], **list_libraries(cell.spec, cell.identity)}
    phrases = list_differences(cell.identity, {**parts, "versions": versions})
    kind = "algorithm's" if cell.spec.own_algorithm else "agent's"
    return [phrase.replace("agent's", kind) for phrase in phrases]


def mark_cells(
    runs: Path, cells: Iterable[store.SuiteCell], jobs: Iterable[Job], others: Iterable[CellSpec]
) -> list[store.SuiteCell]:
    """Return a suite's cells, each with the marks that it has today.

    Args:
        runs: the store.
        cells: of the suite.
        jobs: the cells of this run, which planning has examined.
        others: the part of the matrix that the run does not select.
    """
    planned = {job.id: job for job in jobs}
    unselected = {spec.model_dump_json() for spec in others}
    marked, parents = [], {}
    for listed in cells:
        listed = replace(listed, superseded=False, findings=(), other_defaults="")
        if job := planned.get(listed.id):
            listed = replace(listed, other_defaults=job.other_defaults)
            if job.state == "done":
                listed = replace(listed, findings=job.changes, superseded=bool(job.misplayed))
        elif store.peek_status(runs, listed.id) == "done":
            cell = store.read_cell(store.cell_folder(runs, listed.id))
            in_matrix = listed.spec.model_dump_json() in unselected
            if not task_set(cell) and (in_matrix or cell.release != VERSION):
                parents[cell.id] = {cell.identity["spec"].get(key) for key in PARENTS}
                listed = _mark(runs, listed, cell, in_matrix=in_matrix)
        marked.append(listed)
    superseded = {listed.id for listed in marked if listed.superseded}
    while later := {key for key, ids in parents.items() if ids & superseded} - superseded:
        superseded |= later
    return [replace(listed, superseded=listed.id in superseded) for listed in marked]


def _mark(
    runs: Path, listed: store.SuiteCell, cell: store.CellResult, *, in_matrix: bool
) -> store.SuiteCell:
    """Mark a finished cell that is not selected; it is superseded if it would be measured again.

    Data files do not count, since cells may come from other machines. Neither do the agent and the
    model of a cell that the matrix does not have.
    """
    cell = examine(store.cell_folder(runs, cell.id), cell, listed.spec)[0]
    is_wrong = bool(list_changes(cell, Effect.UNRANK))
    listed = replace(listed, findings=cell.findings, superseded=is_wrong)
    with contextlib.suppress(PzError):  # what it names is not on this machine
        if unavailable(listed.spec):
            return listed
        parts = identity(listed.spec)
        inputs = list_inputs(listed.spec, parts)
        counted = ("spec.", *(("agent", "model") if in_matrix else ()))
        keys = {key for key in (*inputs, *cell.inputs) if key.startswith(counted)}
        keys -= {f"spec.{name}" for name in PARENTS} | ({PROGRAM_FILES} - cell.inputs.keys())
        is_corrected = {*parts.get("corrections", ())} - {*cell.identity.get("corrections", ())}
        if is_corrected or any(inputs.get(key) != cell.inputs.get(key) for key in keys):
            return replace(listed, superseded=True)
        return replace(listed, other_defaults=compare_with_today(cell, parts).other_defaults)
    return listed
