"""``pz-bench compare A B``: two rows of a table on the instances both played.

A side is named by a row's label (``grpo · tiny`` or ``grpo tiny``), by a player or a model that
only one row has, or by the first letters of a cell's id. Nothing is measured: differences are
paired on shared instances, p-values are those of the intervals' t tests, corrected by Holm's method
over the environments that the two sides share.
"""

from collections import Counter
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import numpy as np

from pz_bench import scores
from pz_bench.commands.sides import Side, find_side
from pz_bench.report.content.names import column_namer, group_cells, short_name
from pz_bench.scores.comparisons import pair_up
from pz_bench.scores.instances import find_env_row
from pz_bench.scores.returns import scale_returns
from pz_bench.texttable import Header, Table, label, share
from pz_envs.errors import ConfigError


@dataclass(frozen=True, slots=True)
class Line(scores.Comparison):
    """The comparison on one environment, in units of its metric (0..1).

    ``short`` is what the tables call the environment. ``left`` and ``right`` are means over all
    that each side played; ``shared_left``, ``shared_right`` and the difference are over shared
    instances.
    """

    short: str
    metric: scores.Metric
    left: float
    right: float
    shared_left: float
    shared_right: float
    against_algorithm: str


@dataclass(frozen=True, slots=True)
class Compared:
    """Two sides by their labels, one line an environment, and environments only one side has."""

    left: str
    right: str
    lines: tuple[Line, ...]
    not_shared: tuple[str, ...]


def compare(runs: Path, left: str, right: str, suite: str | None = None) -> Compared:
    """Compare two sides of a suite, or of the whole store.

    Raises:
        ConfigError: a name means no row or several, or the sides share no instance.
        DataError: a file of the store is broken.
    """
    compared = compare_sides(find_side(runs, left, suite), find_side(runs, right, suite))
    if not compared.lines:
        raise ConfigError(
            f"`{compared.left}` and `{compared.right}` have played no instance in common; "
            "see what there is: pz-bench status"
        )
    return compared


def compare_sides(left: Side, right: Side) -> Compared:
    """Compare two sides in each environment in which they share instances."""
    (left_label, left_cells), (right_label, right_cells) = left, right
    column_of = column_namer([*left_cells, *right_cells])
    left_columns, right_columns = (
        group_cells(side, column_of) for side in (left_cells, right_cells)
    )
    columns = {**left_columns, **right_columns}
    ids = Counter(column[0].spec.env for column in columns.values())
    lines = []
    for name, column in left_columns.items():
        if name not in right_columns:
            continue
        scaled, returns = scale_returns([*column, *right_columns[name]])
        sides = (scaled[: len(column)], scaled[len(column) :])
        env = column[0].spec.env
        metric = "score_norm" if returns else find_env_row(scaled).metric
        comparison = scores.compare(
            *sides, metric, environment=name, row=left_label, against=right_label
        )
        if comparison is not None and (paired := pair_up(*sides, metric)):
            short = short_name(column[0], ids[env] == 1)
            short += f" (return: 0 is {returns[0]:g}, 100 is {returns[1]:g})" if returns else ""
            ours, theirs = (
                scores.rounded(float(np.nanmean(scores.matrix(side, metric)))) for side in sides
            )
            values: dict[str, Any] = asdict(comparison) | {
                "left": ours,
                "right": theirs,
                "shared_left": scores.rounded(float(paired.values.left.mean())),
                "shared_right": scores.rounded(float(paired.values.right.mean())),
                "against_algorithm": sides[1][0].spec.algorithm,
            }
            lines.append(Line(**values, short=short, metric=metric))
    not_shared = tuple(sorted(columns.keys() - {line.environment for line in lines}))
    return Compared(left_label, right_label, tuple(scores.correct(lines)), not_shared)


def table(found: Compared) -> Table:
    """Return the comparison as a table, in percent and points."""
    heads = ["Environment", "A", "B", "A − B", "95 % interval", "p", "p (Holm)", "P(A > B)"]
    heads += ["Detectable", "Instances", "Seeds"]
    rows = (
        (
            label(line.short),
            share(line.shared_left),
            share(line.shared_right),
            *scores.comparison_cells(line),
        )
        for line in found.lines
    )
    return Table(tuple(map(Header, heads)), tuple(rows))
