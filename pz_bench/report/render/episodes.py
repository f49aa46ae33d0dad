"""The page of episodes that a leaderboard links to.

It counts the failures of all episodes, and holds as many episodes and training rollouts as fit a
fixed size. ``pz-bench view`` shows the others.
"""

import itertools
import json
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from pz_bench import store, view
from pz_bench.report.content.board import Leaderboard, Origin
from pz_bench.store import CellResult, EpisodeRecord
from pz_bench.store.episodes import read_transcripts
from pz_bench.view import page
from pz_bench.view.failures import has_failed

_PAGE_BYTES = 3_000_000
_FEWEST_BYTES = 10_000
"""With less room than this for a row on an environment, no episode of it is read."""


def sample_page(board: Leaderboard, origin: Origin) -> str:
    """Return the page; each row on each environment has the same room in it."""
    places = [
        (row.label, column)
        for column in board.environments
        for row, score in board.results(column)
        if score.episodes
    ]
    room = _PAGE_BYTES // max(len(places), 1)
    groups = []
    for label, column in places:
        cells = sorted(origin.lines[label][column.name], key=lambda cell: cell.spec.seed)
        counted = tuple(episode for cell in cells for episode in cell.episodes)
        group = page.Group(label, column.short, (), counted)
        if room >= _FEWEST_BYTES:
            rollouts = _sample_rollouts(view.rollouts_of(origin.runs, cells[0]), room // 3)
            sampled = _sample_cells(origin.runs, cells, room - len(json.dumps(rollouts)))
            group = replace(group, cells=tuple(sampled), rollouts=rollouts)
        kept = sum(len(cell.episodes) for cell in group.cells)
        if kept < len(counted):
            words = ["view", label, "--suite", board.suite, "--env", column.short]
            command = shlex.join(["pz-bench", *words, "--html", "episodes.html"])
            note = f"This page holds {kept} of the {len(counted)} episodes. All: {command}"
            group = replace(group, note=note)
        groups.append(group)
    return page.to_html(groups)


def _sample_cells(runs: Path, cells: Sequence[CellResult], room: int) -> Iterator[CellResult]:
    """Yield the cells with episodes until ``room`` bytes are full; failures and wins take turns."""
    for cell in cells:
        episodes = read_transcripts(store.cell_folder(runs, cell.id))
        failed = filter(has_failed, episodes)
        won = itertools.filterfalse(has_failed, episodes)
        kept: list[EpisodeRecord] = []
        for episode in _in_turns(failed, won):
            if room <= 0:
                break
            # Without its wall clock, the same episode gives the same page.
            kept.append(replace(episode, seconds=0.0))
            room -= len(store.to_line(kept[-1]))
        if kept:
            yield replace(cell, episodes=tuple(sorted(kept, key=lambda episode: episode.episode)))
        if room <= 0:
            return


def _in_turns(*sources: Iterable[EpisodeRecord]) -> Iterator[EpisodeRecord]:
    return filter(None, itertools.chain.from_iterable(itertools.zip_longest(*sources)))


def _sample_rollouts(
    rollouts: Sequence[Mapping[str, Any]], room: int
) -> tuple[Mapping[str, Any], ...]:
    """Return the rollouts of evenly spread steps, about ``room`` bytes, or those of the last."""
    steps = sorted({rollout["step"] for rollout in rollouts}, reverse=True)
    kept = steps[:: 1 + len(json.dumps(rollouts)) // room]
    return tuple(rollout for rollout in rollouts if rollout["step"] in kept)
