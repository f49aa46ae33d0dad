"""Finds the stored cell that a planned one means, and says how it differs from today's.

A stored cell is taken if its inputs are unchanged, and the user gave the same or its settings come
to the same. Its defaults, its libraries and its revisions may differ.
A cell with a record of its files is compared by its outline and by that record.

A cell that has not trained yet takes the training of a stored one, by the same rules applied to
what decides a training alone.
"""

import functools
import itertools
import os
from collections.abc import Container, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from pz_agents.models.transport import drop_transport, is_equivalent
from pz_agents.training import checkpoint
from pz_bench import store
from pz_bench.cell import CellSpec, canonical, cell_id, identity
from pz_bench.cell.contents import ENTRY_FILES_ONLY
from pz_bench.cell.data import drop_file_arguments, normalize_data, normalize_inputs, uses_expert
from pz_bench.cell.given import (
    DEBUG_MODE,
    PARENTS,
    REVISION,
    drop_scoring,
    is_same_given,
    join_differences,
    list_differences,
    list_given,
    list_inputs,
    list_libraries,
    select_training,
    select_training_inputs,
    write_out,
)
from pz_bench.cell.ids import Identity, hash_training_data
from pz_bench.cell.outline import align_outputs, outline_of
from pz_bench.cell.spec import CHOSEN
from pz_bench.cell.training import align_training
from pz_bench.runner.allowance import api_models
from pz_bench.store.file_changes import FileChanges
from pz_bench.store.file_record import FILES, FileRecord, read_record
from pz_bench.store.sharing import read_reserved
from pz_bench.store.spending import read_spending
from pz_bench.store.trainings import has_begun_training
from pz_envs._formats import NewerFormatError
from pz_envs._version import VERSION, version_key
from pz_envs.errors import DataError

_STREAK_LIMITS = frozenset({"max_invalid_streak", "max_repeats"})
"""A stored cell that has these by default stands for one without them."""


class Found(NamedTuple):
    """The identity of a cell, stored or new, and how its defaults and libraries differ now.

    ``trained_by`` is the id of another cell, whose training it takes.
    """

    parts: Identity
    other_defaults: str = ""
    other_versions: str = ""
    outline: Identity | None = None
    trained_by: str = ""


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
            if spec.trains:
                found = self._find_training(spec, parts, found, parents.get("sft"))
            marks = filter(None, (each.other_defaults for each in (found, *parents.values())))
            self._found[key] = found._replace(other_defaults=next(marks, ""))
        return self._found[key]

    def _find_by_inputs(self, spec: CellSpec, parts: Identity) -> Found:
        if (store.cell_folder(self._runs, cell_id(parts)) / store.CELL).exists():
            return Found(parts)
        cells = [cell for cell in self._list_alike(spec, parts) if not self._has_record(cell)]
        cell = self._choose(spec, parts, cells)
        return Found(parts) if cell is None else compare_with_today(cell, spec, parts)

    def _find_by_record(self, spec: CellSpec, parts: Identity, outline: Identity) -> Found:
        place, unchanged = _place(spec, list_inputs(spec, outline)), []
        recorded = {cell.id: cell for cell in self._recorded.get(_row_key(parts), ())}
        for cell in recorded.values():
            record = read_record(self._folder(cell))
            outlined = as_outlined(cell, record, spec, outline)
            if _place(spec, outlined.inputs) == place and not self._files.find(record, spec):
                unchanged.append(outlined)
        if best := self._choose(spec, outline, unchanged):
            found = compare_with_today(best, spec, outline)
            return found._replace(parts=recorded[best.id].identity, outline=outline)
        # A cell without a record does not come back once it has been measured again.
        successors = [cell for cell in self._list_alike(spec, parts) if cell.id in recorded]
        if cell_id(parts) not in recorded and not self._choose(spec, parts, successors):
            found = self._find_by_inputs(spec, parts)
            if (self._runs / cell_id(found.parts) / store.CELL).exists():
                return found._replace(outline=outline)
        parts = read_reserved(self._runs, spec, outline) or parts
        while changes := self._files.find(read_record(self._runs / cell_id(parts)), spec):
            hashes = sorted(change.now for change in changes)
            parts = {**parts, REVISION: cell_id({"after": cell_id(parts), "files": hashes})}
        return Found(parts, outline=outline)

    def _find_training(
        self, spec: CellSpec, parts: Identity, found: Found, start: Found | None
    ) -> Found:
        """Return ``found`` with the stored training that it can take; ``start`` is its `sft`."""
        own = cell_id(found.parts)
        if has_begun_training(self._runs / own) or store.peek_status(self._runs, own) == "done":
            return found
        for stored in self._trained.get(_row_key(parts), ()):
            folder, cell, today = self._folder(stored), stored, parts
            if start and not self._starts_from(stored, start):
                continue
            if found.outline and (record := read_record(folder)):
                if self._files.find(record, spec):
                    continue
                cell, today = as_outlined(stored, record, spec, found.outline), found.outline
            if not _has_training_inputs(cell, spec, today, is_outline=cell is not stored):
                continue
            old, new = map(select_training, (_read_settings(cell, spec, today), today["spec"]))
            if canonical(old) == canonical(new):
                return found._replace(trained_by=stored.id)
            is_given = is_same_given(*map(drop_scoring, (cell.given, list_given(spec, today))))
            if is_given and store.has_trained(folder) and not _is_edited(cell, spec):
                kept = {**found.parts, "spec": {**found.parts["spec"], "train": stored.train}}
                defaults = join_differences(list_differences({"spec": old}, {"spec": new}))
                return found._replace(parts=kept, other_defaults=defaults, trained_by=stored.id)
        return found

    def _starts_from(self, cell: store.CellResult, start: Found) -> bool:
        """Return whether a stored cell has trained on from the weights that ``start`` has."""
        ids = cell.identity["spec"].get("sft", ""), start.trained_by or cell_id(start.parts)
        old, new = (store.policy_folder(self._runs / name) / checkpoint.MANIFEST for name in ids)
        return old.is_file() and new.is_file() and old.read_bytes() == new.read_bytes()

    @functools.cached_property
    def _trained(self) -> dict[str, list[store.CellResult]]:
        """The cells whose training may be taken: finished trainings first, then the newest."""
        cells: dict[str, list[store.CellResult]] = {}
        for cell in sorted(
            itertools.chain(*self._cells.values()),
            key=lambda cell: (store.has_trained(self._folder(cell)), cell.created),
            reverse=True,
        ):
            if has_begun_training(self._folder(cell)) and not cell.outdated:
                cells.setdefault(_row_key(cell.identity), []).append(cell)
        return cells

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
        given, written = list_given(spec, parts), write_out(spec, parts)
        chosen = spec.train.keys() & {CHOSEN, *spec.train.get(CHOSEN, ())}
        exact = {cell.id for cell in cells if _has_settings(cell, spec, parts)}

        def fits(cell: store.CellResult) -> bool:
            if cell.id in exact:
                return True
            stored = write_out(cell.spec, cell.identity)
            is_given = is_same_given(cell.given, given)
            unnamed = set(_STREAK_LIMITS & spec._filled.limits.keys()) - cell.given.keys()
            if os.path.basename(stored["algorithm"]) == written["algorithm"]:
                unnamed.add("algorithm")  # the same file, named by a relative path
            stored |= {name: written[name] for name in unnamed}
            stored["train"] = {name: written["train"][name] for name in chosen} | stored["train"]
            is_same = is_equivalent(stored, written) or (is_given and not _is_edited(cell, spec))
            return is_same and cell.given.get(DEBUG_MODE) == given.get(DEBUG_MODE)

        alike = sorted(
            filter(fits, cells),
            key=lambda c: (
                c.status == "done",
                c.id in exact,
                c.created,
                version_key(c.release),
            ),
            reverse=True,
        )
        usable = (c for c in alike if is_equivalent(c.identity, parts) or self._has_work(c))
        return next(usable, None)

    def _folder(self, cell: store.CellResult) -> Path:
        return store.cell_folder(self._runs, cell.id)

    def _has_work(self, cell: store.CellResult) -> bool:
        """Return whether to begin the cell anew would lose time or money."""
        folder = self._folder(cell)
        if cell.status == "done" or has_begun_training(folder) or read_spending(folder):
            return True
        return any(episode.status != "failed" for episode in store.read_episodes(folder))


def _has_training_inputs(
    cell: store.CellResult, spec: CellSpec, parts: Identity, *, is_outline: bool
) -> bool:
    """Return whether a stored cell's training has read what that of ``spec`` would."""
    if select_training_inputs(cell.inputs) != select_training_inputs(list_inputs(spec, parts)):
        return False
    normalize = functools.partial(normalize_data, with_solutions=uses_expert(spec))
    stored = normalize(cell.spec, cell.identity.get("data", {}))
    if stored == normalize(spec, parts["data"]):
        return True
    with ENTRY_FILES_ONLY.set(is_outline):
        needed = set(normalize(spec, hash_training_data(spec)).values())
    # An identity does not say which of its scored files were trained on too.
    trained = {digest for name, digest in stored.items() if name.startswith("train ")}
    return trained <= needed <= set(stored.values())


def _is_edited(cell: store.CellResult, spec: CellSpec) -> bool:
    """Return whether a cell differs from ``spec`` by the user's doing, though neither gives it."""
    is_this_release = cell.release == VERSION
    if spec._filled.built_in and is_this_release:  # then only the user changes a built-in matrix
        return True
    # A row follows the run beside it, unless that would cost a training or a bill.
    if is_this_release and not (spec.is_trained or api_models(spec)):
        return True
    # The turn limit that a user's game sets is no default of pz.
    return not spec.env.startswith("pz/") and cell.spec.max_turns != spec.max_turns


def _place(spec: CellSpec, inputs: Mapping[str, Any]) -> str:
    """Return a key that is the same for all cells that may stand for each other."""
    return canonical([spec.seed, normalize_inputs(spec, inputs)])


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
    hashed = cell.identity["spec"].get("train", {})
    outlined = outline["spec"].get("train", {})
    train = {**cell.train, **{key: v for key, v in outlined.items() if v != hashed.get(key)}}
    inputs = list_inputs(cell.spec, outline)
    return replace(cell, identity=outline, inputs=inputs, upgraded_train=train)


def pair_with_today(
    cell: store.CellResult, record: FileRecord | None, spec: CellSpec
) -> tuple[store.CellResult, Identity]:
    """Return a stored cell and today's identity of ``spec``, as outlines if it has a record."""
    if record and (outline := outline_of(spec)):
        return as_outlined(cell, record, spec, outline), outline
    return cell, identity(spec)


def _read_settings(cell: store.CellResult, spec: CellSpec, parts: Identity) -> dict[str, Any]:
    """Return the settings in a cell's identity, in the form that ``parts`` of ``spec`` has."""
    train = align_training(cell.train, parts["spec"].get("train", {}), spec)
    stored = cell.identity.get("spec", {})
    known = stored.keys() & {*CellSpec.model_fields, *parts["spec"]}
    settings = {name: stored[name] for name in known}
    # An identity is never upgraded, so it lacks the arguments that a migration has written out.
    arguments = drop_file_arguments(cell.spec.env, cell.spec.env_kwargs)
    return {**settings, "env_kwargs": arguments | settings.get("env_kwargs", {}), "train": train}


def _has_settings(cell: store.CellResult, spec: CellSpec, parts: Identity) -> bool:
    """Return whether a cell has the settings in ``parts``, however the user spelled them."""
    if cell.identity.get("spec", {}).get("algorithm") != parts["spec"]["algorithm"]:
        return False
    old, new = _read_settings(cell, spec, parts), parts["spec"]
    return canonical(drop_transport(old)) == canonical(drop_transport(new))


def compare_with_today(cell: store.CellResult, spec: CellSpec, parts: Identity) -> Found:
    """Return a stored cell with its differences from ``parts``, which ``spec`` gives today."""
    old, new = (
        {"spec": {name: value for name, value in settings.items() if name not in PARENTS}}
        for settings in (_read_settings(cell, spec, parts), parts["spec"])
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
