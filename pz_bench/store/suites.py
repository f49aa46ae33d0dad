"""``suites/<name>.json``: the cells of one leaderboard, in order."""

import functools
import json
from dataclasses import dataclass, replace
from pathlib import Path

import pydantic

from pz_agents.models.ledger import add_accounts, read_reused
from pz_agents.models.metering import sum_spending
from pz_agents.models.prices import Price, sum_usd, without_address
from pz_agents.models.transport import drop_transport
from pz_agents.training.spending import read_bill
from pz_bench.cell import CellSpec
from pz_bench.cell.places import is_replaced_by, plain_slot, with_paths_of
from pz_bench.claims import Claim
from pz_bench.layout import PublishedRow, TableLayout
from pz_bench.migrate import upgrade_suite
from pz_bench.protocol.schema import Reference
from pz_bench.store.cells import (
    CellResult,
    Status,
    read_cell,
)
from pz_bench.store.episodes import read_scores
from pz_bench.store.files import (
    CELL,
    TRAIN,
    VERSIONED,
    cell_folder,
    parse_file,
    parse_versioned,
)
from pz_bench.store.spending import read_spending
from pz_envs.errors import ConfigError, DataError, did_you_mean
from pz_envs.files import write_atomic


@dataclass(frozen=True, slots=True)
class SuiteCell:
    """A cell's place in a suite.

    ``added`` marks one that was run by hand beside the suite's matrix. ``reason`` and ``command``
    are set when it could not be run. The labels are the matrix's names for its row and its column;
    empty where it gives none. ``price`` is that of its API model. ``superseded``: its settings
    would give another cell today, which has not been run. ``other_prices`` has each second API
    model of its program, with its price. ``other_defaults`` is as in
    ``CellResult``. ``needs_all_columns``: its row is one of ``pz-bench add``, and is ranked only
    when it has every published column. ``current_data`` has the hashes of a user's game, from the
    last run that found the cell's files unchanged. ``included``: its row came by `include`.
    """

    id: str
    spec: CellSpec
    added: bool = False
    reason: str | None = None
    command: str | None = None
    row_label: str = ""
    column_label: str = ""
    price: Price | None = None
    superseded: bool = False
    other_prices: tuple[tuple[str, Price | None], ...] = ()
    other_defaults: str = ""
    needs_all_columns: bool = False
    current_data: tuple[tuple[str, str], ...] = ()
    included: bool = False


@dataclass(frozen=True, slots=True)
class Suite:
    """The cells of one leaderboard, in order.

    After a run of a part of a matrix, ``unselected`` has one cell for each player, model and
    environment of the rest. The fields after it are those of the matrix, but for ``absent``: a
    sentence on each optional environment that the last run lacked.
    """

    name: str
    title: str = ""
    cells: tuple[SuiteCell, ...] = ()
    unselected: tuple[CellSpec, ...] = ()
    claims: tuple[Claim, ...] = ()
    controls: tuple[str, ...] = ()
    question: str = ""
    answer: str = ""
    tables: tuple[TableLayout, ...] = ()
    published: tuple[PublishedRow, ...] = ()
    leaderboard: Reference | None = None
    absent: tuple[str, ...] = ()
    by_success: tuple[str, ...] = ()
    display_names: tuple[tuple[str, str], ...] = ()


_PAGE = ("title", "question", "answer", "tables", "published", "controls", "claims")
"""What a command that adds cells by hand may change of a suite's page."""


def suite_names(runs: Path) -> tuple[str, ...]:
    """Return the names of the store's suites."""
    return tuple(sorted(path.stem for path in (runs / "suites").glob("*.json")))


def read_suite(runs: Path, name: str) -> Suite:
    """Read one suite's list of cells.

    Raises:
        ConfigError: the store has no such suite.
        DataError: its file is broken.
    """
    path = suite_path(runs, name)
    if not path.exists():
        known = suite_names(runs)
        raise ConfigError(
            f"No suite `{name}` in {runs}.{did_you_mean(name, known)} "
            f"There: {', '.join(known) or 'none yet; pz-bench run --matrix starts one'}"
        )
    try:
        return parse_file(path, _parse_suite)
    except (OSError, ValueError, TypeError, KeyError, ConfigError) as error:
        raise DataError(
            f"{path} cannot be read ({error}). Move it away and run its matrix again, which keeps "
            "the finished cells."
        ) from None


@functools.cache
def _schema() -> pydantic.TypeAdapter[Suite]:
    return pydantic.TypeAdapter(Suite)


def _parse_suite(path: Path, data: bytes) -> Suite:
    return _schema().validate_python(parse_versioned(data, path, upgrade_suite))


def write_suite(runs: Path, suite: Suite) -> None:
    """Write a suite's list of cells."""
    values = _schema().dump_python(suite, mode="json") | VERSIONED
    write_atomic(suite_path(runs, suite.name), json.dumps(values, indent=1, sort_keys=True) + "\n")


def merge_suite(old: Suite | None, new: Suite, *, part: bool = False) -> Suite:
    """Return ``new`` with what stays of ``old``.

    Cells added by hand, and a ``part`` of a matrix, join the list and replace those of the same
    slot; a whole matrix replaces its own cells and keeps those that were added.
    """
    if old is None:
        return new
    slots: dict[tuple[str, ...], list[CellSpec]] = {}
    for cell in new.cells:
        slots.setdefault(plain_slot(cell.spec), []).append(cell.spec)
    # With another split of GPUs, or after a move of its files, the same cell has another slot.
    ids = {(cell.id, cell.spec.player) for cell in new.cells}
    by_hand = all(cell.added for cell in new.cells)
    joins = part or by_hand
    others = (
        cell
        for cell in old.cells
        if (cell.id, cell.spec.player) not in ids
        and not any(
            is_replaced_by(cell.spec, spec) for spec in slots.get(plain_slot(cell.spec), ())
        )
    )
    kept = [cell for cell in others if joins or cell.added]
    cells = (*kept, *new.cells) if joins else (*new.cells, *kept)
    if not by_hand:
        return replace(new, title=new.title or old.title, cells=cells)
    page = {key: getattr(new, key) or getattr(old, key) for key in _PAGE}
    names = tuple(sorted(dict((*old.display_names, *new.display_names)).items()))
    return replace(old, cells=cells, display_names=names, **page)


def load_suite(runs: Path, name: str) -> list[CellResult]:
    """Return the results of a suite's cells, in its order; those never begun are ``partial``.

    Of each turn only its score is kept: the texts of ten thousand cells would fill the memory.

    Raises:
        ConfigError: the store has no such suite.
        DataError: a file of the suite or of its cells is broken.
    """
    suite = read_suite(runs, name)
    results = (
        replace(
            _suite_result(runs, cell),
            row_label=cell.row_label,
            column_label=cell.column_label,
            needs_all_columns=cell.needs_all_columns,
            included=cell.included,
        )
        for cell in suite.cells
    )
    return [
        replace(result, metric="success") if result.spec.env in suite.by_success else result
        for result in results
    ]


def _suite_result(runs: Path, cell: SuiteCell) -> CellResult:
    folder = cell_folder(runs, cell.id)
    if (folder / CELL).exists():
        result = read_cell(folder)
        if result.status == "done" or cell.reason is None:
            priced = {without_address(model): price for model, price in cell.other_prices if price}
            bill = read_bill(folder / TRAIN)
            needed = {"models": add_accounts(bill.models, bill.reused)}
            training = bill.model_copy(update=needed).list_costs(priced)
            prices = {"": cell.price} | {drop_transport(m): p for m, p in cell.other_prices}
            costs = [(spent, prices[m]) for m in prices if (spent := read_spending(folder, m))]
            costs += [(spent, prices.get(m)) for m, spent in read_reused(folder).items()]
            costs += training
            return replace(
                result,
                spec=with_paths_of(result.spec, cell.spec),
                episodes=read_scores(folder),
                spending=sum_spending(spent for spent, _ in costs) if costs else None,
                usd=sum_usd(costs) if costs else None,
                training_usd=sum_usd(training) if training else None,
                superseded=cell.superseded,
                current_data=cell.current_data,
                other_defaults=cell.other_defaults,
            )
    status: Status = "partial" if cell.reason is None else "not_run"
    return CellResult(cell.spec, cell.id, status=status, reason=cell.reason, command=cell.command)


def suite_path(runs: Path, name: str) -> Path:
    """Return the file of a suite, there or not; raises ConfigError for a bad name."""
    if not name or Path(name).name != name or name.startswith("."):
        raise ConfigError(f"`{name}` cannot name a suite: letters, digits, - and _ only")
    return runs / "suites" / f"{name}.json"
