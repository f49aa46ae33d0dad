"""The names that a matrix gives to rows and columns of its table. They are in no cell's id."""

from collections.abc import Iterable
from typing import NamedTuple

from pz_bench.cell import CellSpec, canonical, short_model
from pz_envs.errors import ConfigError


class Labels(NamedTuple):
    """The names of a cell's row and column; empty where the table makes its own."""

    row: str = ""
    column: str = ""


def fill_label(label: str, spec: CellSpec) -> str:
    """Return a row's label with the cell's own ``{algorithm}`` and ``{model}``."""
    model = short_model(spec._named_model or "")
    return label.replace("{algorithm}", spec.source.player).replace("{model}", model).strip()


def settle_labels(cells: Iterable[tuple[CellSpec, Labels]], where: str) -> dict[str, Labels]:
    """Return the labels of each cell, by its JSON text.

    Of a cell that is given twice, the first column's label counts. A cell without one takes that of
    the cells with the same tasks.

    Raises:
        ConfigError: a label would put two cells in one place of the table, or a cell in two rows.
    """
    given: dict[str, tuple[CellSpec, Labels]] = {}
    columns: dict[str, str] = {}
    for spec, labels in cells:
        first = given.get(key := spec.model_dump_json(), (spec, labels))[1]
        if first.row and labels.row and first.row != labels.row:
            raise ConfigError(
                f"{where}: the rows `{first.row}` and `{labels.row}` have the same settings, so "
                "they would be one row. `adjust` and --set win over a row"
            )
        given[key] = spec, Labels(first.row or labels.row, first.column or labels.column)
        if labels.column and not spec.plays_otherwise:
            columns.setdefault(tasks_of(spec), labels.column)
    settled: dict[str, Labels] = {}
    places: dict[tuple[object, ...], CellSpec] = {}
    for key, (spec, labels) in given.items():
        row, column = settled[key] = Labels(
            labels.row, labels.column or columns.get(tasks_of(spec), "")
        )
        player = row or (spec.player, spec.model, canonical([spec.agent_kwargs, spec.train]))
        source = None if row or not spec.trained_on else tasks_of(spec.source)
        place = (player, source, spec.best, column or tasks_of(spec), spec.seed)
        other = places.setdefault(place, spec)
        if other is not spec and (row or tasks_of(other) != tasks_of(spec)):
            raise ConfigError(
                f"{where}: the label `{row or column}` puts two cells in one place of the table: "
                f"{other.title}, and {spec.title}. Give each its own label. A row's label may "
                "hold {algorithm} and {model}"
            )
    return settled


def tasks_of(spec: CellSpec) -> str:
    """Return what the cells of one column share; which commands are listed is no part of it."""
    kwargs = {key: v for key, v in spec.env_kwargs.items() if not key.startswith("admissible_")}
    return canonical([spec.env, kwargs | spec._task_keys])
