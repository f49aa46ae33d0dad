"""Finds the stored cell that a planned one means, and says how it differs from today's.

A stored cell is taken if its inputs are unchanged, no correction has made it wrong, and the user
gave the same or its settings come to the same. Its defaults and its libraries may differ.
A cell with a record of its files is compared by its outline and by that record.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
from collections.abc import Container, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from pz_agents.models.transport import drop_transport, is_equivalent
from pz_agents.training import checkpoint
from pz_agents.training.configure.loading import read_settings
from pz_bench import store
from pz_bench._legacy.old_cells import adopt_files, inspect_cell
from pz_bench.cell import CellSpec, canonical, cell_id, identity
from pz_bench.cell.changes import CHANGES, find_change, find_corrections, is_before
from pz_bench.cell.data import normalize_inputs
from pz_bench.cell.given import (
    DEBUG_MODE,
    PARENTS,
    REVISION,
    join_differences,
    list_differences,
    list_given,
    list_inputs,
    list_libraries,
    write_out,
)
from pz_bench.cell.ids import Identity
from pz_bench.cell.outline import align_outputs, outline_of
from pz_bench.cell.programs import PROGRAM_FILES
from pz_bench.runner.allowance import api_models
from pz_bench.runner.evaluation import agent_kwargs_of
from pz_bench.store.file_changes import FileChanges
from pz_bench.store.file_record import FILES, FileRecord, read_record
from pz_bench.store.sharing import read_reserved
from pz_bench.store.spending import read_spending
from pz_envs._formats import NewerFormatError
from pz_envs._version import VERSION, version_key
from pz_envs.errors import DataError, PzError


class Found(NamedTuple):
    """The identity of a cell, stored or new, and how its defaults and libraries differ now."""

    parts: Identity
    other_defaults: str = ""
    other_versions: str = ""
    outline: Identity | None = None


class Lookup:
    """Finds cells in the store ``runs``, which it reads at most once."""

    def __init__(self, runs: Path) -> None:
        self._runs = runs
        self._found: dict[str, Found] = {}
        self._files = FileChanges(runs)

    def find(self, spec: CellSpec) -> Found:
        """Return the stored cell that ``spec`` means, else the one that it would begin.

        Raises:
            ConfigError: the environment, the algorithm or the model does not exist.
            NewerFormatError: a cell is from a later release.
        """
        if (key := spec.model_dump_json()) not in self._found:
            parts = identity(spec)
            specs = {"sft": spec.start, "trained_on": spec.source}
            parents = {name: self.find(specs[name]) for name in PARENTS if name in parts["spec"]}
            parts["spec"] |= {name: cell_id(parent.parts) for name, parent in parents.items()}
            if outline := outline_of(spec):
                found = self._find_by_record(spec, parts, with_parents(outline, parts))
            else:
                found = self._find_by_inputs(spec, parts)
            marks = filter(None, (each.other_defaults for each in (found, *parents.values())))
            self._found[key] = found._replace(other_defaults=next(marks, ""))
        return self._found[key]

    def _find_by_inputs(self, spec: CellSpec, parts: Identity) -> Found:
        if (store.cell_folder(self._runs, cell_id(parts)) / store.CELL).exists():
            return Found(parts)
        cells = [cell for cell in self._list_alike(spec, parts) if not self._has_record(cell)]
        cell = self._choose(spec, parts, cells)
        return Found(parts) if cell is None else compare_with_today(cell, parts)

    def _find_by_record(self, spec: CellSpec, parts: Identity, outline: Identity) -> Found:
        place, unchanged = _place(spec, list_inputs(spec, outline)), []
        recorded = {cell.id: cell for cell in self._recorded.get(_row_key(parts), ())}
        for cell in recorded.values():
            record = read_record(self._folder(cell))
            outlined = as_outlined(cell, record, spec, outline)
            if _place(spec, outlined.inputs) == place and not self._files.find(record, spec):
                unchanged.append(outlined)
        if best := self._choose(spec, outline, unchanged):
            found = compare_with_today(best, outline)
            return found._replace(parts=recorded[best.id].identity, outline=outline)
        # A cell of an earlier release does not come back once it has been measured again.
        alike = (cell.id for cell in self._list_alike(spec, parts) if _has_settings(cell, parts))
        if recorded.keys().isdisjoint([cell_id(parts), *alike]):
            found = self._find_by_inputs(spec, parts)
            if (self._runs / cell_id(found.parts) / store.CELL).exists():
                return found._replace(outline=outline)
        parts = read_reserved(self._runs, spec, outline) or parts
        while changes := self._files.find(read_record(self._runs / cell_id(parts)), spec):
            hashes = sorted(change.now for change in changes)
            parts = {**parts, REVISION: cell_id({"after": cell_id(parts), "files": hashes})}
        return Found(parts, outline=outline)

    @functools.cached_property
    def _cells(self) -> dict[str, list[store.CellResult]]:
        cells: dict[str, list[store.CellResult]] = {}
        for cell in read_cells(self._runs):
            cells.setdefault(_place(cell.spec, cell.inputs), []).append(cell)
        return cells

    @functools.cached_property
    def _recorded(self) -> dict[str, list[store.CellResult]]:
        cells: dict[str, list[store.CellResult]] = {}
        for cell in filter(self._has_record, itertools.chain(*self._cells.values())):
            cells.setdefault(_row_key(cell.identity), []).append(cell)
        return cells

    def _has_record(self, cell: store.CellResult) -> bool:
        return (self._folder(cell) / FILES).exists()

    def _list_alike(self, spec: CellSpec, parts: Identity) -> list[store.CellResult]:
        return self._cells.get(_place(spec, list_inputs(spec, parts)), []) if self._cells else []

    def _choose(
        self, spec: CellSpec, parts: Identity, cells: list[store.CellResult]
    ) -> store.CellResult | None:
        """Return the best of the cells that fit: finished, with today's settings, the newest."""
        if not cells:
            return None
        inputs = list_inputs(spec, parts)
        given, written = list_given(spec, parts), write_out(spec, parts)
        unfollowed = write_out(spec.model_copy(update=spec._filled.replaced), parts)

        def fits(cell: store.CellResult) -> bool:
            if _has_settings(cell, parts):
                return True
            stored = write_out(cell.spec, cell.identity)
            is_given = is_equivalent(cell.given, given) or is_equivalent(stored, unfollowed)
            is_same = is_equivalent(stored, written) or (is_given and not _is_edited(cell, spec))
            is_same &= cell.given.get(DEBUG_MODE) == given.get(DEBUG_MODE)
            return is_same and not self._lacks_correction(cell, parts)

        alike = sorted(
            filter(fits, cells),
            key=lambda c: (
                c.status == "done",
                _has_settings(c, parts),
                c.created,
                version_key(c.release),
            ),
            reverse=True,
        )
        alike = [c for c in alike if is_equivalent(c.identity, parts) or self._has_work(c)]
        files = inputs.get(PROGRAM_FILES)
        may_begin = not any(PROGRAM_FILES in cell.inputs for cell in alike)
        for cell in alike:
            is_unchanged = cell.inputs.get(PROGRAM_FILES) == files
            if is_unchanged or adopt_files(self._folder(cell), cell, files, may_begin=may_begin):
                return cell
        return None

    def _folder(self, cell: store.CellResult) -> Path:
        return store.cell_folder(self._runs, cell.id)

    def _lacks_correction(self, cell: store.CellResult, parts: Identity) -> bool:
        """Return whether a correction came after the cell, of today's settings or of its own."""
        needed = set(parts.get("corrections", ()))
        if cell.spec.trains and cell.release != VERSION:
            with contextlib.suppress(PzError):  # what its settings name may be gone
                trained = read_settings(self._folder(cell) / store.TRAIN)
                names = find_corrections(cell.spec, trained)
                needed.update(n for n in names if is_before(cell.release, find_change(n).release))
        return not needed.issubset(cell.identity.get("corrections", ()))

    def _has_work(self, cell: store.CellResult) -> bool:
        """Return whether to begin the cell anew would lose time or money."""
        folder = self._folder(cell)
        if cell.status == "done" or store.has_trained(folder) or read_spending(folder):
            return True
        has_episode = any(episode.status != "failed" for episode in store.read_episodes(folder))
        return has_episode or checkpoint.last_step(folder / store.TRAIN) > 0


def _is_edited(cell: store.CellResult, spec: CellSpec) -> bool:
    """Return whether a cell differs from ``spec`` by the user's doing, though neither gives it."""
    is_this_release = cell.release == VERSION
    if spec._filled.built_in and is_this_release:  # then only the user changes a built-in matrix
        return True
    if spec.as_run:
        # A row follows the run beside it, unless that would cost a training or a bill.
        return is_this_release and not (spec.is_trained or api_models(spec))
    # The turn limit that a user's game sets is no default of pz.
    has_other_limit = not spec.env.startswith("pz/") and cell.spec.max_turns != spec.max_turns
    return bool(cell.spec.as_run) or has_other_limit


def _place(spec: CellSpec, inputs: Mapping[str, Any]) -> str:
    """Return a key that is the same for all cells that may stand for each other."""
    inputs = normalize_inputs(spec, inputs)
    return canonical([spec.seed, {key: inputs[key] for key in inputs if key != PROGRAM_FILES}])


def _row_key(parts: Identity) -> str:
    return canonical([parts["spec"].get(name) for name in ("algorithm", "env", "seed")])


def with_parents(outline: Identity, parts: Identity) -> Identity:
    """Return an outline with the ids of the cells whose weights the identity ``parts`` uses."""
    parents = {name: parts["spec"][name] for name in PARENTS if name in parts["spec"]}
    return {**outline, "spec": outline["spec"] | parents}


def as_outlined(
    cell: store.CellResult, record: FileRecord | None, spec: CellSpec, today: Identity
) -> store.CellResult:
    """Return a cell with its record's outline as its identity, to compare it with ``today``'s."""
    if record is None:
        return cell
    outline = with_parents(align_outputs(record.outline, cell.spec, today, spec), cell.identity)
    return replace(cell, identity=outline, inputs=list_inputs(cell.spec, outline))


def pair_with_today(
    cell: store.CellResult, record: FileRecord | None, spec: CellSpec
) -> tuple[store.CellResult, Identity]:
    """Return a stored cell and today's identity of ``spec``, as outlines if it has a record."""
    if record and (outline := outline_of(spec)):
        return as_outlined(cell, record, spec, outline), outline
    return cell, identity(spec)


def _has_settings(cell: store.CellResult, parts: Identity) -> bool:
    """Return whether a cell has the settings in ``parts``, however the user spelled them."""
    old, new = ([each.get("spec"), each.get("corrections")] for each in (cell.identity, parts))
    return canonical(drop_transport(old)) == canonical(drop_transport(new))


def compare_with_today(cell: store.CellResult, parts: Identity) -> Found:
    """Return a stored cell with its differences from ``parts``, which its row gives today."""
    old, new = (
        {"spec": {name: each["spec"][name] for name in each["spec"] if name not in PARENTS}}
        for each in (cell.identity, parts)
    )
    before, now = ({"versions": list_libraries(cell.spec, each)} for each in (cell.identity, parts))
    differences = (list_differences(old, new), list_differences(before, now))
    defaults, versions = map(join_differences, differences)
    return Found(cell.identity, defaults, versions)


def read_cells(runs: Path, skipped: Container[str] = ()) -> Iterator[store.CellResult]:
    """Yield the store's cells without their episodes; ``store.verify`` reports the broken ones.

    Raises:
        NewerFormatError: a cell is from a later release.
    """
    for folder in store.cell_folders(runs):
        try:
            if folder.name not in skipped:
                yield store.read_cell(folder)
        except NewerFormatError:
            raise
        except DataError:
            continue


def examine(folder: Path, cell: store.CellResult, spec: CellSpec) -> tuple[store.CellResult, str]:
    """Return a cell with all that ``list_changes`` asks, and the trained settings that it lacked.

    ``spec`` is the cell as it is named today.
    """
    if not is_before(cell.release, CHANGES[-1].release):
        return cell, ""
    with contextlib.suppress(DataError):  # `store.verify` reports it
        cell = replace(cell, episodes=store.read_episodes(folder))
    findings, outdated = inspect_cell(spec, cell, agent_kwargs_of)
    return replace(cell, findings=findings), outdated
