"""The matrices ``grid`` and ``quickstart`` of 0.7.0, for the stores and commands that need them.

The old grid's models were built from recipes. They have other initial weights than today's, so a
store that began with that grid goes on with it. Both matrices had other presets, and so took some
overrides that today's refuse.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from pathlib import Path

from pz_agents.models._specs import SPECIALISTS
from pz_agents.training.configure.presets import names_recommended
from pz_bench._legacy.grid_suite import OLD_NAME, is_todays_grid
from pz_bench.cell.changes import is_before
from pz_bench.matrix import label_cells, load_matrix
from pz_bench.matrix.suites import find_suite
from pz_bench.runner.lookup import read_cells
from pz_envs.errors import ConfigError

FILES = {name: str(Path(__file__).with_name(f"{name}.yaml")) for name in ("grid", "quickstart")}

_logger = logging.getLogger(__name__)


def find_old_grid(runs: Path, suite_name: str) -> str | None:
    """Return the old grid's file if the store has cells of it, and has not begun today's."""
    listed = set()
    if suite := find_suite(runs, suite_name):
        if is_todays_grid(suite):  # it may list old cells of other matrices
            return None
        if suite_name == OLD_NAME:
            return FILES["grid"]
        listed = {cell.id for cell in suite.cells if not cell.added}
    is_old = False
    for cell in read_cells(runs):
        is_training = cell.given.get("built_in", "").startswith("grid.")
        if is_training and names_recommended(cell.spec.train.get("preset")):
            return None
        if is_training or (cell.id in listed and is_before(cell.release, "0.8.0")):
            is_old = True
    if not is_old:
        return None
    _logger.warning(
        "%s has cells of 0.7.0's grid, so it keeps that grid's models and settings. "
        "For today's grid, name another store: --runs FOLDER",
        runs,
    )
    return FILES["grid"]


def find_fallback(name: str, overrides: Sequence[str]) -> str | None:
    """Return the file of a built-in matrix's old version, if only that takes ``overrides``."""
    if name not in FILES:
        return None
    error = _find_error(name, overrides)
    if error is None or _find_error(FILES[name], overrides):
        return None
    _logger.warning(
        "This command gets the %s of 0.7.0, with its rows and settings, because today's refuses "
        "the overrides: %s",
        name,
        error,
    )
    return FILES[name]


def _find_error(source: str, overrides: Sequence[str]) -> ConfigError | None:
    try:
        label_cells(load_matrix(source, overrides))
    except ConfigError as error:
        return error
    return None


def rename_recipes(models: list[str]) -> list[str]:
    """Return ``models`` with the bundled model in place of each of the old grid's recipes."""
    bundled = {f"recipe:{recipe}": name for name, recipe in SPECIALISTS.items()}
    return [bundled.get(model, model) for model in models]
