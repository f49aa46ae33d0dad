"""Keeps the stored tables of 0.7.0's ``grid`` and of today's apart in a merge.

They have the same labels, but other models and settings. One table would average the two.
"""

from __future__ import annotations

import logging
from dataclasses import replace

from pz_bench.store import Suite

OLD_NAME = "grid-0.7.0"

_TITLE = "Seven methods in six environments"

_logger = logging.getLogger(__name__)


def separate_grids(ours: Suite, theirs: Suite) -> tuple[Suite, Suite] | None:
    """If one suite is each grid, return 0.7.0's under ``OLD_NAME``, and today's."""
    if any((suite.name, suite.title) != ("grid", _TITLE) for suite in (ours, theirs)):
        return None
    if is_todays_grid(ours) == is_todays_grid(theirs):
        return None
    old, today = sorted((ours, theirs), key=is_todays_grid)
    _logger.warning(
        "0.7.0's grid has other models and settings than today's, so its table is now the suite %s",
        OLD_NAME,
    )
    return replace(old, name=OLD_NAME), today


def is_todays_grid(suite: Suite) -> bool:
    """Return whether a suite of ``grid`` is of today's matrix, which alone names Zork's release."""
    specs = (*(cell.spec for cell in suite.cells if not cell.added), *suite.unselected)
    return any("release" in spec.env_kwargs for spec in specs)
