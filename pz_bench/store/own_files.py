"""Cells that play a user's own file: which rows they score, and if training has seen those rows."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from pz_agents.data import QUESTIONS_ENV
from pz_bench.cell import CellSpec, canonical
from pz_bench.cell.contents import find_own_file
from pz_envs.errors import ConfigError, DataError

if TYPE_CHECKING:
    from pz_agents.data.own_files import SplitNote


def describe_splits(specs: Sequence[CellSpec]) -> list[str]:
    """Return a line for each user's file among the cells, which says what rows are scored.

    Raises:
        ConfigError: the arguments of ``Questions`` are wrong.
        DataError: the file of ``Questions`` cannot be read.
    """
    distinct = {(spec.env, canonical(spec.env_kwargs)): spec for spec in specs}
    notes = [
        (find_own_file(spec.env, spec.env_kwargs) or "", _read_split(spec))
        for spec in distinct.values()
    ]
    lines = dict.fromkeys((path, note.text) for path, note in notes if note is not None)
    names = [Path(path).name for path in {path for path, _ in lines}]
    return [
        text.replace(Path(path).name, path, 1) if names.count(Path(path).name) > 1 else text
        for path, text in lines
    ]


def is_scored_on_training_data(spec: CellSpec) -> bool:
    """Return whether a cell is trained on the rows of a user's file that it is scored on."""
    if not spec.is_trained or (path := find_own_file(spec.env, spec.env_kwargs)) is None:
        return False
    trained_with = spec.source._training_env_kwargs
    note = _read_split(spec) if path in trained_with.values() else None
    return note is not None and note.on_training_data


def _read_split(spec: CellSpec) -> SplitNote | None:
    if spec.env != QUESTIONS_ENV and find_own_file(spec.env, spec.env_kwargs) is None:
        return None
    from pz_agents.data.own_files import describe_split  # slow to import

    try:
        return describe_split(spec.env, spec.env_kwargs)
    except ConfigError, DataError:
        if spec.env == QUESTIONS_ENV:
            raise
        return None  # the cell fails with this error; the other cells of its matrix still run
