"""A published table in a user's store, and the cells that add one row to it.

Tasks, limits and seeds are read from the table's stored cells, not from its matrix, which may have
changed since. A published cell is never measured, replaced or relabelled.
"""

import contextlib
import filecmp
import fnmatch
import itertools
import logging
import math
import os
import shlex
import tempfile
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from pz_agents.algorithms import is_algorithm
from pz_agents.policy_records.play import read_run_record
from pz_agents.sdk.loading import is_run
from pz_bench import runner, store
from pz_bench.cell import CellSettings, CellSpec, is_trained, uses_model
from pz_bench.cell.data import normalize_data
from pz_bench.cell.places import plain_slot
from pz_bench.matrix.labels import tasks_of
from pz_bench.matrix.loading import find_published_store, matrix_names
from pz_bench.matrix.names import covers_env
from pz_bench.matrix.suites import find_suite
from pz_bench.runner.evaluation import LIMITS
from pz_bench.scores import STARTING_POINT
from pz_bench.store.merge import _merge_suite, merge
from pz_bench.store.pack import unpack
from pz_bench.store.sharing import hold_suite
from pz_bench.texttable import count
from pz_envs._data_identity import identify_data
from pz_envs.catalog import find
from pz_envs.errors import ConfigError, DataError, PzError, did_you_mean

_TASK_KEYS = CellSettings.model_fields.keys() - {"agent_kwargs", "train", "sft"}

_logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Column:
    """A column's heading and its finished cells; the first is the untrained model's, if any."""

    heading: str
    cells: tuple[store.CellResult, ...]

    @property
    def spec(self) -> CellSpec:
        """The cell whose tasks a new row gets."""
        return self.cells[0].spec

    @property
    def limits(self) -> dict[str, Any]:
        """The episodes and limits that most cells have; of equally common ones, the highest."""

        def choose(name: str) -> Any:
            counts = Counter(getattr(cell.spec, name) for cell in self.cells)
            return max(counts, key=lambda limit: (counts[limit], limit or math.inf))

        return {name: choose(name) for name in ("episodes", *LIMITS)}

    @property
    def seeds(self) -> list[int]:
        """The seeds that a complete row has."""
        return sorted({cell.spec.seed for cell in self.cells})

    def is_named(self, pattern: str) -> bool:
        """Return whether a name or glob means the column's heading or its environment."""
        has_heading = fnmatch.fnmatchcase(self.heading.lower(), pattern.lower())
        return has_heading or covers_env(pattern, self.spec.env)

    def has_same_data(self) -> bool:
        """Return whether this machine has the data that the column was measured on."""
        stored = normalize_data(self.spec, self.cells[0].data)
        played = {name: digest for name, digest in stored.items() if not name.startswith("train ")}
        return played == identify_data(self.spec.env, self.spec.env_kwargs)


def open_table(table: str, runs: Path, *, replaces: bool) -> store.Suite:
    """Merge a published store into ``runs``, and return its suite as it was published.

    Args:
        table: the name of a table that comes with pz, or a file of ``pz-bench pack``.
        runs: the store.
        replaces: of a suite with that name in ``runs``, only the added rows stay listed.

    Raises:
        ConfigError: there is no such table, or the file has several.
        DataError: a file is broken, or ``runs`` has other results under a published id.
    """
    built_in = find_published_store(table)
    if built_in and _create_store(built_in, runs):
        return store.read_suite(runs, table)
    archive = built_in or Path(table).expanduser()
    if not archive.is_file():
        known = list(filter(find_published_store, matrix_names()))
        raise ConfigError(
            f"No published table `{table}`.{did_you_mean(table, known)} Name one that comes with "
            f"pz ({', '.join(known)}), or a packed store such as leaderboards/routes.tar.xz"
        )
    with tempfile.TemporaryDirectory() as scratch:
        unpack(archive, Path(scratch))
        names = store.suite_names(Path(scratch))
        if len(names) != 1:
            raise ConfigError(
                f"{archive} holds {len(names)} tables; pack one: pz-bench pack FILE --suite NAME"
            )
        suite = store.read_suite(Path(scratch), names[0])
        earlier = find_suite(runs, suite.name)
        conflicts: Sequence[str] = ()
        if _has_cells(runs, Path(scratch)):
            _merge_suite(runs, suite)
        else:
            conflicts = merge(runs, Path(scratch)).conflicts
    if conflicts:
        raise DataError(
            f"{runs} has other results for {len(conflicts)} published cells, such as "
            f"{conflicts[0]}. Name another folder: --runs FOLDER"
        )
    if replaces and earlier:
        _replace_suite(runs, earlier, suite)
    return suite


def _replace_suite(runs: Path, earlier: store.Suite, suite: store.Suite) -> None:
    """List the published cells, and the added ones that have played their tasks and seeds.

    If a release has changed these, the ``earlier`` table stays whole under another name.
    """
    ids = {cell.id for cell in suite.cells}
    episodes = {(tasks_of(cell.spec), cell.spec.seed) for cell in suite.cells}
    with hold_suite(runs, suite.name):
        listed = store.read_suite(runs, suite.name).cells
        added = [cell for cell in listed if cell.added and cell.id not in ids]
        fitting = [cell for cell in added if (tasks_of(cell.spec), cell.spec.seed) in episodes]
        if fitting != added:
            names = (f"{suite.name}-{number}" for number in itertools.count(1))
            name = next(name for name in names if name not in store.suite_names(runs))
            store.write_suite(runs, replace(earlier, name=name))
            command = shlex.join(["pz-bench", "report", "--suite", name, "--runs", str(runs)])
            _logger.warning(
                "the table %s has new tasks or seeds, so add your rows again. It stays as it was "
                "in: %s", suite.name, command,
            )  # fmt: skip
        store.write_suite(runs, replace(suite, cells=(*suite.cells, *fitting)))


def _create_store(archive: Path, runs: Path) -> bool:
    """Make ``runs`` from a packed store, whole or not at all; False if ``runs`` exists."""
    if os.path.lexists(runs):
        return False
    try:
        runs.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix=f".{runs.name}.", dir=runs.parent) as scratch:
            unpack(archive, Path(scratch, runs.name))
            Path(scratch, runs.name).rename(runs)
    except OSError:  # another command was quicker, or the merge will name the cause
        return False
    return True


def _has_cells(runs: Path, other: Path) -> bool:
    """Return whether ``runs`` has every result of the store ``other``, byte for byte."""
    patterns = (f"*/{store.CELL}", f"*/{store.EPISODES}")
    names = [str(path.relative_to(other)) for pattern in patterns for path in other.glob(pattern)]
    return bool(names) and filecmp.cmpfiles(runs, other, names, shallow=False)[0] == names


def list_columns(runs: Path, suite: store.Suite) -> list[Column]:
    """Return the columns in pz's environments; of several with the same tasks, the first.

    Raises:
        ConfigError: there is none.
    """
    groups: dict[str, list[store.CellResult]] = {}
    for listed in suite.cells:
        if listed.spec.env.startswith("pz/") and store.peek_status(runs, listed.id) == "done":
            cell = store.read_cell(store.cell_folder(runs, listed.id))
            group = groups.setdefault(tasks_of(listed.spec), [])
            if not group or group[0].column_label == listed.column_label:
                group.append(replace(cell, spec=listed.spec, column_label=listed.column_label))
    if not groups:
        raise ConfigError(
            f"the table {suite.name} has no result in an environment of pz. To add a row to it: "
            "pz-bench run --matrix FILE -a AGENT"
        )
    columns: dict[str, Column] = {}
    for cells in groups.values():
        cells.sort(key=lambda cell: (cell.spec.algorithm != STARTING_POINT, cell.spec.is_trained))
        heading = cells[0].column_label or find(cells[0].spec.env).title
        if heading in columns:
            heading += f" ({len(columns) + 1})"
        columns[heading] = Column(heading, tuple(cells))
    return list(columns.values())


def select_columns(columns: Sequence[Column], patterns: Sequence[str], agent: str) -> list[Column]:
    """Return the named columns. Without a name: all, or those of a trained run's environments.

    Raises:
        ConfigError: a name means no column, or the run was trained in none.
    """
    headings = [column.heading for column in columns]
    choices = f"Name columns with -e: {', '.join(headings)}"
    for pattern in patterns:
        if not any(column.is_named(pattern) for column in columns):
            raise ConfigError(f"No column `{pattern}`.{did_you_mean(pattern, headings)} {choices}")
    if patterns:
        return [column for column in columns if any(map(column.is_named, patterns))]
    if not is_run(agent):
        return list(columns)
    trained_in = read_run_record(agent).environments
    if chosen := [column for column in columns if column.spec.env in trained_in]:
        return chosen
    raise ConfigError(f"{agent} was trained in no environment of this table. {choices}")


def make_row(column: Column, agent: str, model: str | None) -> dict[str, Any]:
    """Return the matrix row in which ``agent`` plays a column.

    An agent that needs a model and is given none gets the column's initial model. A training
    algorithm gets the settings of the column's row of that name, or else the budget of its first
    trained language model.
    """
    row = column.spec.model_dump(mode="json", include=_TASK_KEYS) | column.limits
    specs = [cell.spec for cell in column.cells if cell.spec.trained_on is None]
    peers = [spec for spec in specs if spec.algorithm == agent]
    if is_algorithm(agent):
        peers += [spec for spec in specs if spec.is_trained and spec.model]
    if model is None and uses_model(agent):
        model = next(filter(None, (spec.model for spec in (*peers, *specs))), None)
    if peers and peers[0].model == model:
        row["agent_kwargs"] = dict(peers[0].agent_kwargs)
    if peers and (is_trained(agent) or is_algorithm(agent)):
        row |= peers[0].model_dump(mode="json", include={"train", "sft"})
        if peers[0].algorithm != agent:
            row["train"].pop("options", None)
    elif (is_trained(agent) or is_algorithm(agent)) and "split" in column.spec.env_kwargs:
        # The training split that goes with the scored one is that of the table's own learners.
        sources = (cell.spec.source for cell in column.cells if cell.spec.is_trained)
        if peer := next((source for source in sources if source.env == column.spec.env), None):
            row["train"] = {"env_kwargs": peer._training_env_kwargs}
    return row | {
        "algorithms": [agent],
        "models": [model] if model else [],
        "environments": [column.spec.env],
        "seeds": column.seeds,
        "exact_game": True,
        "column_label": column.cells[0].column_label,
    }


def swap_rows(runs: Path, name: str, label: str, other: str) -> None:
    """Let two added rows of a suite trade their labels; either may have no cell yet."""
    labels = {label: other, other: label}
    with hold_suite(runs, name):
        suite = store.read_suite(runs, name)
        cells = tuple(
            replace(cell, row_label=labels[cell.row_label])
            if cell.added and cell.row_label in labels
            else cell
            for cell in suite.cells
        )
        store.write_suite(runs, replace(suite, cells=cells))


@contextlib.contextmanager
def keep_other_rows(
    runs: Path,
    name: str,
    label: str,
    specs: Sequence[CellSpec],
    warn: Callable[[Iterable[str]], None] = lambda lines: None,
) -> Iterator[None]:
    """Around the run of a row: keep every other row, and drop this row's outdated cells.

    A run alone would replace an earlier version of the agent, even under another label. ``warn``
    is told of the results that a row loses.
    """
    before = store.read_suite(runs, name).cells
    try:
        yield
    finally:
        with hold_suite(runs, name):
            suite = store.read_suite(runs, name)
            ids = {cell.id for cell in suite.cells}
            replaced = (cell for cell in before if cell.id not in ids and cell.row_label != label)
            cells = tuple(
                replace(cell, needs_all_columns=True) if cell.row_label == label else cell
                for cell in (*suite.cells, *replaced)
                if cell.row_label != label or _is_current(runs, cell, specs)
            )
            tables = tuple(
                table.model_copy(update={"rows": (*table.rows, *_new_labels(table.rows, cells))})
                for table in suite.tables
            )
            store.write_suite(runs, replace(suite, cells=cells, tables=tables))
        kept = {(cell.id, cell.row_label) for cell in cells}
        lost = Counter(cell.row_label for cell in before if (cell.id, cell.row_label) not in kept)
        warn(
            f"this replaces {count(number, 'earlier result')} of the row `{row}` in the table"
            for row, number in lost.items()
        )


def _new_labels(rows: Sequence[str], cells: Sequence[store.SuiteCell]) -> list[str]:
    """Return the added rows that a table which lists its rows would leave out."""
    labels = dict.fromkeys(cell.row_label for cell in cells if cell.added and cell.row_label)
    return [label for label in labels if label not in rows] if rows else []


def is_among(cell: CellSpec, specs: Sequence[CellSpec]) -> bool:
    """Return whether one of ``specs`` has the cell's player, settings and game, with any seed."""
    return any(
        plain_slot(spec.model_copy(update={"seed": cell.seed})) == plain_slot(cell)
        and (spec.algorithm, spec.max_tokens) == (cell.algorithm, cell.max_tokens)
        for spec in specs
    )


def _is_current(runs: Path, cell: store.SuiteCell, specs: Sequence[CellSpec]) -> bool:
    """Return whether the row, as ``specs`` has it in all columns, still means this cell."""
    if not is_among(cell.spec, specs):
        return False
    try:
        return runner.plan(runs, [cell.spec])[0].id == cell.id
    except PzError:  # what it names is gone
        return False
