"""The matrix ``grid`` of 0.7.0, whose models were built from recipes.

Its cells have other initial weights than today's, so one table cannot hold both. A store that began
with it goes on with it.
"""

from __future__ import annotations

import logging
from pathlib import Path

from pz_agents.models._specs import SPECIALISTS
from pz_agents.training.configure.presets import names_recommended
from pz_bench.cell.changes import is_before
from pz_bench.matrix.suites import find_suite
from pz_bench.runner.lookup import read_cells

_logger = logging.getLogger(__name__)


def find_old_grid(runs: Path) -> str | None:
    """Return the old matrix's file if the store has cells of it, and no training of today's."""
    suite = find_suite(runs, "grid")
    listed = {cell.id for cell in suite.cells if not cell.added} if suite else set()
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
    return str(Path(__file__).with_suffix(".yaml"))


def rename_recipes(models: list[str]) -> list[str]:
    """Return ``models`` with the bundled model in place of each of the old grid's recipes."""
    bundled = {f"recipe:{recipe}": name for name, recipe in SPECIALISTS.items()}
    return [bundled.get(model, model) for model in models]
