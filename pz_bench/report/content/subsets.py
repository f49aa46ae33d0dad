"""Columns that have a part of another column's tasks, or show another metric of them.

They are scored from the same episodes, so nothing is played for them. They are in no rank or mean.
"""

from __future__ import annotations

import fnmatch
from collections.abc import Mapping, Sequence
from dataclasses import replace

from pz_bench import scores
from pz_bench.layout import Subset
from pz_bench.report.content.board import Environment, Line, Part, Row
from pz_bench.scores import Score
from pz_bench.store import CellResult
from pz_envs import catalog


def add_subsets(
    part: Part,
    layouts: Sequence[Subset],
    columns: Sequence[Environment],
    rows: Sequence[Row],
    lines: Mapping[str, Line],
) -> Part:
    """Return a table with these subsets of each column, as far as any of their tasks was played."""
    subsets, subset_scores = [], []
    for column in columns:
        for layout in layouts:
            heading = layout.heading
            subset = replace(
                column,
                name=f"{column.name}: {heading}",
                short=f"{column.heading}: {heading}" if columns[1:] else heading,
                label=heading,
                display_name="",
                subset_of=column.name,
            )
            if layout.metric is not None:
                subset = replace(subset, metric=layout.metric, returns=None)
            scored = [
                (row.label, _score(cells, subset, whole))
                for row in rows
                if (whole := row.score(column.name))
                if (cells := _select_episodes(lines[row.label][column.name], layout.tasks))
            ]
            subsets += [subset] if scored else []
            subset_scores += scored
    return replace(part, subsets=tuple(subsets), subset_scores=tuple(subset_scores))


def _select_episodes(cells: Sequence[CellResult], glob: str) -> list[CellResult]:
    """Return the cells with only the episodes of these tasks; none that has no such episode."""
    selected = []
    for cell in cells:
        if episodes := tuple(e for e in cell.episodes if fnmatch.fnmatchcase(e.task_id, glob)):
            spec = cell.spec.model_copy(update={"episodes": len(episodes)})
            selected.append(replace(cell, spec=spec, episodes=episodes))
    return selected


def _score(cells: Sequence[CellResult], subset: Environment, whole: Score) -> Score:
    """Return a subset's score. Its status is that of the whole, which also has the costs."""
    row = replace(catalog.find(subset.id), metric=subset.metric)
    score = scores.score(cells, row, subset.name, whole.seeds, returns=subset.returns)
    return replace(score, status=whole.status, reason=whole.reason, usd=None, training_usd=None)
