"""``pz-bench remove``: takes a row out of a suite's list. No result is deleted."""

import contextlib
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from pz_bench import store
from pz_bench.cell.places import with_paths_of
from pz_bench.commands.sides import _LEAST_LETTERS
from pz_bench.matrix.names import covers_env
from pz_bench.report.content.names import column_namer, find_named_row, label_rows
from pz_bench.report.content.namesakes import tell_apart
from pz_bench.store.sharing import hold_suite
from pz_envs.errors import ConfigError, DataError, did_you_mean


class Removed(NamedTuple):
    """A row of a suite, and the ids of its cells that are meant."""

    suite: str
    row: str
    cells: list[str]


def remove_row(runs: Path, suites: Sequence[str], name: str, column: str | None) -> Removed:
    """Remove the one row of these suites that ``name`` means, or only its cells in ``column``.

    Raises:
        ConfigError: the name means no row or several, or the row has no such column.
    """
    tables = {suite: _read_rows(runs, suite) for suite in suites}
    matches = [
        (suite, label, cells)
        for suite, rows in tables.items()
        for label, cells in _find_rows(rows, name).items()
    ]
    if not matches:
        known = sorted({label for rows in tables.values() for label in rows})
        raise ConfigError(f"No row `{name}`.{did_you_mean(name, known)} Rows: {'; '.join(known)}")
    if len(matches) > 1:
        places = "; ".join(f"`{label}` in {suite}" for suite, label, _ in matches)
        raise ConfigError(f"`{name}` is several rows: {places}. Give its label, and --suite")
    [(suite, label, cells)] = matches
    if column is not None:
        cells = _select_column(label, cells, column)
    places_gone = {(cell.id, cell.row_label) for cell in cells}
    with hold_suite(runs, suite):
        listed = store.read_suite(runs, suite)
        kept = tuple(cell for cell in listed.cells if (cell.id, cell.row_label) not in places_gone)
        store.write_suite(runs, replace(listed, cells=kept))
    return Removed(suite, label, [cell.id for cell in cells])


def _read_rows(runs: Path, suite: str) -> dict[str, list[store.CellResult]]:
    """Return a suite's cells by their row's label; unfinished and damaged ones too."""
    cells = []
    for entry in store.read_suite(runs, suite).cells:
        cell = store.CellResult(entry.spec, entry.id)
        with contextlib.suppress(DataError):
            cell = store.read_cell(store.cell_folder(runs, entry.id))
        cell = replace(cell, spec=with_paths_of(cell.spec, entry.spec), included=entry.included)
        cells.append(replace(cell, row_label=entry.row_label, column_label=entry.column_label))
    return dict(label_rows(tell_apart(cells)))


def _find_rows(
    rows: dict[str, list[store.CellResult]], name: str
) -> dict[str, list[store.CellResult]]:
    """Return the rows of this name, or else the cells whose id begins with it."""
    labels = [name] if name in rows else find_named_row(rows, name)
    if labels or len(name) < _LEAST_LETTERS:
        return {label: rows[label] for label in labels}
    cells = (cell for row in rows.values() for cell in row if cell.id.startswith(name))
    return {f"{cell.title} ({cell.id})": [cell] for cell in cells}


def _select_column(
    label: str, cells: Sequence[store.CellResult], column: str
) -> list[store.CellResult]:
    name_column = column_namer(cells)
    selected = [cell for cell in cells if column in (cell.column_label, name_column(cell))]
    selected = selected or [cell for cell in cells if covers_env(column, cell.spec.env)]
    if not selected:
        headings = dict.fromkeys(cell.column_label or name_column(cell) for cell in cells)
        raise ConfigError(f"`{label}` has no column `{column}`. It has: {'; '.join(headings)}")
    return selected
