"""Adds the rows, tables and display names of one matrix to another, and removes them again."""

from pz_bench.layout import TableLayout
from pz_bench.matrix.schema import Matrix


def include_matrix(matrix: Matrix, other: Matrix) -> Matrix:
    """Return a matrix that leads with the tables of ``other``.

    Those rows come last, as stored cells are found by their row's number.
    """
    marks = {"included": True, "takes_defaults": False}
    included = (row.model_copy(update=marks) for row in other.rows)
    own_tables = matrix.tables or (_build_table_without(other),)
    merged = {
        "rows": (*matrix.rows, *included),
        "tables": (*other.tables, *own_tables),
        "display_names": {**other.display_names, **matrix.display_names},
    }
    return matrix.model_copy(update=merged)


def remove_matrix(matrix: Matrix, other: Matrix) -> Matrix:
    """Undo ``include_matrix``."""
    added = (*other.tables, _build_table_without(other))
    own = {
        "tables": tuple(table for table in matrix.tables if table not in added),
        "display_names": dict(sorted(matrix.display_names.items() - other.display_names.items())),
    }
    return matrix._drop_included().model_copy(update=own)


def _build_table_without(other: Matrix) -> TableLayout:
    """Build a table of all rows but those of ``other``."""
    labels = {row.label.format(algorithm=name) for row in other.rows for name in row.algorithms}
    return TableLayout(title="Further players", columns=("*",), omit_rows=tuple(sorted(labels)))
