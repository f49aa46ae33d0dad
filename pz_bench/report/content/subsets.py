"""Columns that have a part of another column's tasks, or show another metric of them.

A game with several attempts also gets a column for each of the earlier ones, and for its control.
All are scored from the same episodes, so nothing is played for them. They are in no rank or mean.
"""

import fnmatch
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial

from pz_agents.rollout.attempts import NO_MEMORY
from pz_bench import scores
from pz_bench.cell.revisions import is_before
from pz_bench.layout import Subset
from pz_bench.report.content.board import Environment, Line, Part, Row
from pz_bench.scores import Score
from pz_bench.store import CellResult, EpisodeRecord
from pz_envs import catalog

_View = Callable[[EpisodeRecord], EpisodeRecord | None]

_FIRST_SOUND_CONTROL = "0.14.0"
"""In earlier releases a greedy player's control only repeated its first attempt."""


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
        views: list[tuple[Subset, _View]] = [
            (layout, partial(_keep_task, layout.tasks)) for layout in layouts
        ]
        by_attempt = list(_list_attempt_views(column, lines))
        for layout, view in (*by_attempt, *views):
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
                if (cells := _select_episodes(lines[row.label][column.name], view))
            ]
            if (layout, view) in by_attempt:  # a return belongs to the whole episode
                scored = [(label, replace(score, reward=None)) for label, score in scored]
            subsets += [subset] if scored else []
            subset_scores += scored
    return replace(part, subsets=tuple(subsets), subset_scores=tuple(subset_scores))


def count_attempts(column: Environment, lines: Mapping[str, Line]) -> int:
    """Return how many attempts the episodes of a column have."""
    cells = (cell for line in lines.values() for cell in line.get(column.name, ()))
    recorded = (e.by_attempt for cell in cells for e in cell.episodes[:1] if e.by_attempt)
    return max((len(by_attempt["success"]) for by_attempt in recorded), default=1)


def has_sound_control(column: Environment, lines: Mapping[str, Line]) -> bool:
    """Return whether a column has several attempts, and all its cells have today's control."""
    cells = (cell for line in lines.values() for cell in line.get(column.name, ()) if cell.episodes)
    is_old = any(is_before(cell.release, _FIRST_SOUND_CONTROL) for cell in cells)
    return count_attempts(column, lines) > 1 and not is_old


def _list_attempt_views(
    column: Environment, lines: Mapping[str, Line]
) -> Iterator[tuple[Subset, _View]]:
    attempts = count_attempts(column, lines)
    # A return belongs to the whole episode, so its attempts show their wins.
    subset = partial(Subset, metric="success" if column.returns else None)
    for number in range(1, attempts):
        yield subset(heading=f"Within {number}"), partial(_stop_after, number, "")
    if not has_sound_control(column, lines):
        return
    for number in range(2, attempts + 1):
        yield subset(heading=f"No memory, {number}"), partial(_stop_after, number, NO_MEMORY)


def _stop_after(attempts: int, suffix: str, episode: EpisodeRecord) -> EpisodeRecord | None:
    """Return an episode with the results that it, or its control, had after so many attempts."""
    figures = episode.by_attempt or {}
    if f"success{suffix}" not in figures:
        return episode if episode.status == "failed" else None
    won, share = (figures[name + suffix][attempts - 1] for name in ("success", "score_norm"))
    return replace(episode, success=bool(won), score_norm=share, score=share * episode.max_score)


def _keep_task(glob: str, episode: EpisodeRecord) -> EpisodeRecord | None:
    return episode if fnmatch.fnmatchcase(episode.task_id, glob) else None


def _select_episodes(cells: Sequence[CellResult], view: _View) -> list[CellResult]:
    """Return the cells with their episodes as ``view`` shows them; none that is left empty."""
    selected = []
    for cell in cells:
        if episodes := tuple(filter(None, map(view, cell.episodes))):
            spec = cell.spec.model_copy(update={"episodes": len(episodes)})
            selected.append(replace(cell, spec=spec, episodes=episodes))
    return selected


def _score(cells: Sequence[CellResult], subset: Environment, whole: Score) -> Score:
    """Return a subset's score. Its status is that of the whole, which also has the costs."""
    row = replace(catalog.find(subset.id), metric=subset.metric)
    score = scores.score(cells, row, subset.name, whole.seeds, returns=subset.returns)
    return replace(score, status=whole.status, reason=whole.reason, usd=None, training_usd=None)
