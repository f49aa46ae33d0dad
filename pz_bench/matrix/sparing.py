"""Keeps an override such as ``train.options.beta`` from unselected cells that would refuse it."""

from collections.abc import Sequence

from pz_agents.sdk.loading import complete_name
from pz_bench.matrix.expansion import _labelled_cells, match_names, rows_on
from pz_bench.matrix.names import match_environments
from pz_bench.matrix.schema import Matrix, Row
from pz_envs.errors import ConfigError


def is_of_training(override: str) -> bool:
    """Return whether an override changes the training settings of every row."""
    return override.partition("=")[0].strip().partition(".")[0] in ("train", "sft")


def spare_unselected(
    matrix: Matrix, plain: Matrix, algorithms: Sequence[str], environments: Sequence[str]
) -> Matrix:
    """Return ``matrix``, with the rows of ``plain`` for unselected algorithms that refuse its own.

    Args:
        matrix: with all overrides.
        plain: the same without the overrides of training.
        algorithms: the names or globs that select cells; none selects all.
        environments: likewise.
    """
    played = rows_on(matrix, *match_environments(environments, "--environments"))
    originals = plain._drop_included().rows
    if len(originals) != len(matrix.rows):
        return matrix
    rows, all_spared = [], set()
    for row, original in zip(matrix.rows, originals, strict=True):
        selected = set()
        if row in played or not environments:
            selected = match_names(algorithms, set(map(complete_name, row.algorithms)))
        others = [name for name in row.algorithms if complete_name(name) not in selected]
        spared = [name for name in others if _is_refused(matrix, row, name)]
        all_spared.update(spared)
        kept = [name for name in row.algorithms if name not in spared]
        for source, names in ((row, kept), (original, spared)):
            if names:
                rows.append(source.model_copy(update={"algorithms": tuple(names)}))
    # An override also reaches the entries of `adjust` that would replace it.
    entries = zip(matrix.adjust, plain.adjust, strict=True)
    adjust = tuple(before if now.algorithm in all_spared else now for now, before in entries)
    return matrix.model_copy(update={"rows": tuple(rows), "adjust": adjust})


def _is_refused(matrix: Matrix, row: Row, algorithm: str) -> bool:
    """Return whether an algorithm's cells of a row cannot be made. No game's tasks are counted."""
    sample = {"algorithms": (algorithm,), "seeds": (0,), "episodes": 1, "tests": ()}
    try:
        list(_labelled_cells(matrix.model_copy(update={"rows": (row.model_copy(update=sample),)})))
    except ConfigError:
        return True
    return False
