"""The cells that a name on the command line means: a row, a player, a model, or a cell's id."""

import fnmatch
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from pz_bench import store
from pz_bench.cell.contents import locate
from pz_bench.cell.places import with_paths_of
from pz_bench.report.content.names import (
    choose_fullest,
    column_name,
    find_named_row,
    label_rows,
    model_name,
)
from pz_bench.report.content.namesakes import tell_apart
from pz_bench.runner.lookup import read_cells
from pz_bench.spelling import spell_command
from pz_bench.store import CellResult
from pz_envs.errors import ConfigError, did_you_mean

_LEAST_LETTERS = 4
"""Letters from which the beginning of an id goes before a row of that name."""


class Side(NamedTuple):
    """A row or a single cell; ``cells`` have their episodes, and each a place of its own."""

    label: str
    cells: list[CellResult]


def find_side(runs: Path, name: str, suite: str | None = None, *, by_method: bool = True) -> Side:
    """Return what ``name`` means in a suite, or in the whole store.

    With ``by_method``, a name that means nothing else may be the beginning of a row's method.

    Raises:
        ConfigError: it means no row and no cell, or several.
        DataError: a file of the store is broken.
    """
    listed = _listed(runs, suite)
    folders = {folder.name: folder for folder in store.cell_folders(runs)}
    ids = [cell_id for cell_id in folders if suite is None or cell_id in listed]
    if not ids:
        raise ConfigError(f"{runs} holds no cell yet; pz-bench run --matrix starts some")

    by_success = store.read_suite(runs, suite).by_success if suite else ()

    def labelled(cell: CellResult) -> CellResult:
        if cell.spec.env in by_success:
            cell = replace(cell, metric="success")
        entry = listed.get(cell.id, cell)
        cell = replace(cell, spec=with_paths_of(cell.spec, entry.spec), included=entry.included)
        return replace(cell, row_label=entry.row_label, column_label=entry.column_label)

    begin = [cell_id for cell_id in ids if name and cell_id.startswith(name)]
    rows: dict[str, list[CellResult]] = {}
    if not begin or len(name) < _LEAST_LETTERS:
        # A cell whose place a suite has given to another, after an edit, is in no row.
        slots = {entry.spec.slot for entry in listed.values()}
        cells = map(labelled, read_cells(runs, skipped=folders.keys() - set(ids)))
        current = [cell for cell in cells if cell.id in listed or cell.spec.slot not in slots]
        rows = dict(label_rows(tell_apart(current)))
    labels = find_named_row(rows, name)
    if not (labels or begin):
        labels = _find_by_model(rows, name) or (_find_by_method(rows, name) if by_method else [])
    if len(labels) > 1:
        raise ConfigError(f"`{name}` is several rows; name one: {'; '.join(labels)}")
    if labels:
        for cell_id in listed.keys() & folders.keys():  # a row must not lose a damaged cell unseen
            if any(listed[cell_id].spec.player == cell.spec.player for cell in rows[labels[0]]):
                store.peek_status(runs, cell_id)
        results = [
            replace(cell, episodes=store.read_result(folders[cell.id]).episodes)
            for cell in rows[labels[0]]
        ]
        return _row(labels[0], choose_fullest(results)[0])
    if len(begin) > 1:
        raise ConfigError(f"{len(begin)} cells begin with `{name}`; give more of the id")
    if not begin:
        for cell_id in ids:  # the name may be that of a damaged cell
            store.read_cell(folders[cell_id])
        raise ConfigError(
            f"No row, player or cell `{name}`.{did_you_mean(name, [*rows, *ids])} "
            f"Rows: {'; '.join(sorted(rows))}; cells: {spell_command(runs, 'status')}"
        )
    cell = labelled(store.read_result(folders[begin[0]]))
    return Side(f"{cell.title} ({cell.id})", [cell])


def _find_by_model(rows: Mapping[str, Sequence[CellResult]], name: str) -> list[str]:
    """Return the labels that are ``name`` without their dots, else those of the rows of a model.

    A model goes by its whole name, by the one that tables show, by the end of that, or by a glob.
    """

    def has_model(cell: CellResult) -> bool:
        if (model := cell.spec._named_model) is None:
            return False
        shown = model_name(model) or model
        bare = shown.partition(":")[2] or shown
        names = (model, shown, bare, bare.rpartition("/")[2])
        return locate(name) == model or name in names or bool(fnmatch.filter(names, name))

    plain = [label for label in rows if label.replace(" · ", " ") == name]
    return plain or sorted(label for label, row in rows.items() if any(map(has_model, row)))


def _find_by_method(rows: Mapping[str, Sequence[CellResult]], name: str) -> list[str]:
    """Return the labels of the rows whose method is ``name``, with or without what it adds.

    So ``priorzero`` finds ``priorzero + heads`` and ``priorzero+ppo``.
    """
    method = re.compile(rf"{re.escape(name)}($|[ +])")
    return sorted(
        label
        for label, row in rows.items()
        if label.startswith(f"{name} + ") or any(method.match(cell.spec.method) for cell in row)
    )


def _listed(runs: Path, suite: str | None) -> dict[str, store.SuiteCell]:
    """Return id -> entry of the cells of a suite or of all suites.

    Of a cell's entries, one with labels wins, and then one that came by `include`.
    """
    names = store.suite_names(runs) if suite is None else (suite,)
    entries = [entry for name in names for entry in store.read_suite(runs, name).cells]
    entries.sort(key=lambda entry: (bool(entry.row_label or entry.column_label), entry.included))
    return {entry.id: entry for entry in entries}


def _row(label: str, cells: list[CellResult]) -> Side:
    places = Counter((column_name(cell), cell.column_label, cell.spec.seed) for cell in cells)
    if max(places.values()) > 1:
        raise ConfigError(f"`{label}` is a row of several suites; name one with --suite")
    return Side(label, sorted(cells, key=lambda cell: cell.spec.seed))
