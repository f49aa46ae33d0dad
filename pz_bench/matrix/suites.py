"""Keeps a suite's list of cells up to date when a matrix, or a part of one, is run."""

from collections.abc import Collection, Sequence
from dataclasses import replace
from pathlib import Path

from pz_agents.models.prices import price_of
from pz_agents.models.transport import drop_transport
from pz_bench import store
from pz_bench.cell import CellSpec, canonical
from pz_bench.cell.contents import locate
from pz_bench.cell.places import plain_slot
from pz_bench.matrix import Matrix, label_cells
from pz_bench.matrix.changes import mark_cells, table_key
from pz_bench.matrix.labels import Labels, tasks_of
from pz_bench.matrix.names import match_environments
from pz_bench.protocol.schema import Reference
from pz_bench.runner import Job
from pz_bench.runner.allowance import other_api_models
from pz_bench.store.trainings import has_begun_training


def find_suite(runs: Path, name: str) -> store.Suite | None:
    """Return the stored suite of this name, or None if there is none yet."""
    return store.read_suite(runs, name) if name in store.suite_names(runs) else None


def list_scored(runs: Path, name: str) -> list[CellSpec]:
    """Return the cells of a suite that have begun their episodes."""
    suite = find_suite(runs, name)
    cells = suite.cells if suite else ()
    return [cell.spec for cell in cells if (runs / cell.id / store.EPISODES).exists()]


def drop_unstarted(runs: Path, name: str, jobs: Sequence[Job], before: store.Suite | None) -> None:
    """Take the ``jobs`` that could not start out of a suite, and restore what they replaced.

    A cell that this machine cannot run stays if its player has other cells: the table then says
    what the row lacks.
    """
    suite = store.read_suite(runs, name)
    failed = {job.id for job in jobs if job.state == "failed" and not _has_begun(runs / job.id)}
    playing = (cell for cell in suite.cells if cell.reason is None and cell.id not in failed)
    players = {(cell.spec.player, cell.spec.model) for cell in playing}
    not_run = (job for job in jobs if job.state == "not_run")
    ids = failed | {job.id for job in not_run if (job.spec.player, job.spec.model) not in players}
    if not ids:
        return
    kept = [cell for cell in suite.cells if cell.id not in ids]
    slots = {plain_slot(job.spec) for job in jobs if job.id in ids}
    slots -= {plain_slot(cell.spec) for cell in kept}
    earlier = (cell for cell in before.cells if cell.id not in ids) if before else ()
    restored = (cell for cell in earlier if plain_slot(cell.spec) in slots)
    store.write_suite(runs, replace(suite, cells=(*kept, *restored)))


def _has_begun(folder: Path) -> bool:
    """Return whether a cell has played an episode, or has trained."""
    return bool(store.read_totals(folder).episodes) or has_begun_training(folder)


def update_suite(
    runs: Path,
    matrix: Matrix,
    jobs: Sequence[Job],
    others: Sequence[CellSpec],
    *,
    by_hand: bool,
    reference: Reference | None = None,
    absent: Sequence[str] = (),
    is_published: bool = False,
    included_keys: Collection[str] = (),
) -> None:
    """Write which cells the suite's table has.

    A finished cell that played other tasks is not replaced by its successor. It stays beside it.
    One that this run does not select is not ranked if it would be measured again.

    Args:
        runs: the store.
        matrix: it has the suite's name, heading, labels and claims.
        jobs: the cells of this run.
        others: the cells of the matrix that this run did not select.
        by_hand: the cells were named on the command line, not by a matrix.
        reference: the matrix's leaderboard. Its table keeps the models of earlier runs.
        absent: a sentence on each optional environment that is left out.
        is_published: the suite's own cells are not compared with today's defaults.
        included_keys: the JSON of each cell that came by `include`.
    """
    labels = label_cells(matrix)
    cells = tuple(
        store.SuiteCell(job.id, job.spec, by_hand, job.reason, job.command)
        if job.state == "not_run"
        else store.SuiteCell(job.id, job.spec, by_hand)
        for job in jobs
    )
    old = find_suite(runs, matrix.name)
    new = store.Suite(matrix.name, matrix.title, cells, (), matrix.claims, matrix.controls)
    new = replace(new, question=matrix.question, answer=matrix.answer, absent=tuple(absent))
    new = replace(new, tables=matrix.tables, published=matrix.published, leaderboard=reference)
    by_success = match_environments(matrix.by_success, f"{matrix.name}: by_success")
    new = replace(new, by_success=tuple(map(locate, by_success)))
    new = replace(new, display_names=tuple(sorted(matrix.display_names.items())))
    suite = store.merge_suite(old, new, part=bool(others or reference))
    # `--fresh` may give a cell another id, and a move of its files another slot.
    listed = old.cells if old else ()
    before = {key: cell for cell in reversed(listed) for key in (cell.id, cell.spec.slot)}
    # The cells that an earlier command ran get the matrix's labels and prices of today too.
    own = {spec.model_dump_json() for spec in (*(job.spec for job in jobs), *others)}
    labelled = []
    for cell in suite.cells:
        if (key := cell.spec.model_dump_json()) in own:
            row, column = labels.get(key, Labels())
            cell = replace(cell, row_label=row, column_label=column, included=key in included_keys)
            cell = _price(cell, matrix, before.get(cell.id) or before.get(cell.spec.slot, cell))
        labelled.append(cell)
    marked = mark_cells(runs, labelled, jobs, others, is_published=is_published)
    suite = replace(suite, cells=_share_column_labels(marked))
    ids, keys = {cell.id for cell in suite.cells}, {table_key(cell.spec) for cell in suite.cells}
    earlier = (
        cell
        for cell in listed
        if cell.id not in ids and table_key(cell.spec) in keys and _played_other_tasks(runs, cell)
    )
    one_each = {
        (spec.player, spec.algorithm, spec.model, spec.env, canonical(spec.env_kwargs)): spec
        for spec in others
    }
    unselected = old.unselected if old and by_hand else tuple(one_each.values())
    store.write_suite(runs, replace(suite, cells=(*suite.cells, *earlier), unselected=unselected))


def _price(cell: store.SuiteCell, matrix: Matrix, before: store.SuiteCell) -> store.SuiteCell:
    """Return the cell with the matrix's prices of its API models, else with those that it had."""
    known = {drop_transport(model): price for model, price in before.other_prices}
    others = (
        (m, price_of(m, matrix.prices) or known.get(drop_transport(m)))
        for m in other_api_models(cell.spec)
    )
    cell = replace(cell, other_prices=tuple(others))
    if not (cell.spec.model or "").startswith("openai:"):
        return cell
    return replace(cell, price=price_of(cell.spec.model, matrix.prices) or before.price)


def _share_column_labels(cells: Sequence[store.SuiteCell]) -> tuple[store.SuiteCell, ...]:
    """Return the cells, each without a column's label under that of those with the same tasks."""
    headings = {tasks_of(cell.spec): cell.column_label for cell in cells if cell.column_label}
    return tuple(
        replace(cell, column_label=cell.column_label or headings.get(tasks_of(cell.spec), ""))
        for cell in cells
    )


def _played_other_tasks(runs: Path, cell: store.SuiteCell) -> bool:
    if store.peek_status(runs, cell.id) != "done":
        return False
    return store.read_cell(store.cell_folder(runs, cell.id)).earlier_tasks != ""
