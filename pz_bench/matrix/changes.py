"""Says why a finished cell is measured again: what differs between its id and the new one."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from pz_bench import store
from pz_bench._legacy.misplayed import explain_misplay
from pz_bench.cell import CellSpec, flatten_settings, short_model
from pz_bench.cell import identity as identify
from pz_bench.cell.contents import is_pz_code
from pz_bench.cell.corrections import CORRECTIONS
from pz_bench.cell.programs import PROGRAM_FILES
from pz_bench.runner import Job, unavailable
from pz_bench.runner.stored_ids import find_stored_identity
from pz_bench.store.task_sets import describe_task_set, task_set
from pz_envs._formats import NewerFormatError
from pz_envs._version import VERSION
from pz_envs.errors import DataError, PzError
from pz_envs.families import short_name

_SHOWN_CHANGES = 4
_PARENTS = {"spec.sft", "spec.trained_on"}
_HASHES = {
    "agent": "the agent's code, or a file that it reads, changed",
    PROGRAM_FILES: "a file that the program reads or starts changed, or was not yet tracked",
    "model": "the model's files changed",
    "first_env_seed": "the evaluation tasks changed",
    "spec.sft": "the cell of `sft` that it starts from changed",
    "spec.trained_on": "the cell whose weights it evaluates changed",
}


def table_key(spec: CellSpec) -> tuple[str, str, str, int]:
    """Return who plays what with which seed, without any folder or setting."""
    return spec.player, short_model(spec.model or ""), short_name(spec.env), spec.seed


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
    for cell in _finished_cells(runs, {job.id for job in jobs}):
        finished.setdefault(table_key(cell.spec), []).append(cell)
    for job in pending:
        candidates = [
            (bool(task_set(cell)), cell.id not in listed, list_changes(cell, job.parts))
            for cell in finished.get(table_key(job.spec), ())
            if cell.id in listed or cell.spec.slot[-1] == job.spec.slot[-1]
        ]
        if candidates:
            changes = min(candidates, key=lambda item: (*item[:2], len(item[2])))[2]
            more = len(changes) - _SHOWN_CHANGES
            job.changed = "; ".join(changes[:_SHOWN_CHANGES] + [f"{more} more"] * (more > 0))


def find_superseded(
    runs: Path, cells: Iterable[store.SuiteCell], others: Iterable[CellSpec]
) -> set[str]:
    """Return the ids of the finished ``cells`` whose settings would be measured otherwise today.

    Cells of earlier releases are looked at, and those of ``others``, the unselected part of the
    matrix. Libraries' versions and data files do not count: cells may come from other machines.
    """
    unselected = {spec.model_dump_json() for spec in others}
    superseded, parents = set(), {}
    for listed in cells:
        if store.peek_status(runs, listed.id) != "done":
            continue
        cell = store.read_cell(store.cell_folder(runs, listed.id))
        in_matrix = listed.spec.model_dump_json() in unselected
        if task_set(cell) or not (in_matrix or cell.release != VERSION):
            continue
        parents[cell.id] = {cell.identity["spec"].get(key) for key in ("sft", "trained_on")}
        if explain_misplay(listed.spec, cell, store.cell_folder(runs, cell.id)):
            superseded.add(cell.id)
        with contextlib.suppress(PzError):  # what it names is not on this machine
            today = find_stored_identity(runs, listed.spec, identify(listed.spec))
            old, new = dict(flatten_settings(cell.identity)), dict(flatten_settings(today))
            counted = ("spec.", "corrections", *(("agent", "model") if in_matrix else ()))
            keys = {key for key in (*old, *new) if key.startswith(counted)} - _PARENTS
            keys -= {"agent"} if is_pz_code(listed.spec.algorithm) else set()
            if any(old.get(key) != new.get(key) for key in keys) and not unavailable(listed.spec):
                superseded.add(cell.id)
    while later := {key for key, ids in parents.items() if ids & superseded} - superseded:
        superseded |= later
    return superseded


def list_changes(cell: store.CellResult, identity: Mapping[str, Any]) -> list[str]:
    """Return a phrase for each difference between a stored cell and the ``identity`` of another."""
    if tasks := task_set(cell):
        return [f"the stored result was {describe_task_set(tasks)}; it stays in the table, marked"]
    old, new = dict(flatten_settings(cell.identity)), dict(flatten_settings(identity))
    changed = (key for key in sorted(old.keys() | new.keys()) if old.get(key) != new.get(key))
    phrases = (_describe(key, old.get(key), new.get(key)) for key in changed)
    kind = "algorithm's" if cell.spec.own_algorithm else "agent's"
    return [phrase.replace("agent's", kind) for phrase in phrases]


def _finished_cells(runs: Path, skipped: Collection[str]) -> Iterator[store.CellResult]:
    for folder in store.cell_folders(runs):
        if folder.name in skipped:
            continue
        try:
            cell = store.read_cell(folder)
        except NewerFormatError:
            raise
        except DataError:
            continue  # `store.verify` reports it before any table is written
        if cell.status == "done":
            yield cell


def _describe(key: str, old: str | None, new: str | None) -> str:
    if key in _HASHES:
        return _HASHES[key]
    if key == "corrections":
        names = sorted({*json.loads(new or "[]")} ^ {*json.loads(old or "[]")})
        return "; ".join(CORRECTIONS.get(name, f"the correction {name}") for name in names)
    section, _, name = key.partition(".")
    if section == "data":
        verb = "is new" if old is None else "is gone" if new is None else "changed"
        return f"the file `{name}` {verb}"
    before, now = ((text or "not set").strip('"')[:40] for text in (old, new))
    subject = name if section == "versions" else f"`{name or section}`"
    return f"{subject} was {before} and is {now}"
