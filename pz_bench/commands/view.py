"""``pz-bench view``: which episodes its arguments mean, and what a terminal shows of them.

An argument is a name as ``compare`` takes it, and after a colon the number of an episode.
"""

import fnmatch
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from rich.console import RenderableType
from rich.text import Text

from pz_bench import view
from pz_bench.commands.sides import find_side
from pz_bench.report.content.names import column_namer, group_cells, short_name
from pz_bench.store import CellResult
from pz_bench.view.page import Group
from pz_envs.errors import ConfigError

_HEAD_BYTES = 2048
_VIEW_FILE = re.compile(
    rb"<!doctype html>.*<title>Episodes</title>\n<style>\n:root \{ --page"
    rb"|GIF89a.*pz-bench"
    rb'|\{"version": 2, "status": "\w+", "eval": \{"run_id": "[0-9a-f]{16}"',
    re.DOTALL,
)


class Shown(NamedTuple):
    """What one argument means: a group for each environment, or one with a single episode."""

    groups: list[Group]
    is_episode: bool


def select(
    runs: Path,
    reference: str,
    suite: str | None = None,
    env: str | None = None,
    *,
    failed_only: bool = False,
) -> Shown:
    """Return what ``NAME`` or ``NAME:NUMBER`` means; of a row, that episode of its first seed.

    Args:
        runs: the store.
        reference: a row's label, a player or the first letters of a cell's id, and a number.
        suite: the suite to look in; None: the whole store.
        env: a column's heading, an environment's id or a glob over them; None: all.
        failed_only: leave out episodes that succeeded.

    Raises:
        ConfigError: there is no such row, cell, environment or episode, or there are several.
        DataError: a file of the store is broken.
    """
    numbered = re.fullmatch(r"(.*):(\d+)", reference, re.DOTALL)
    try:
        label, cells = find_side(runs, numbered[1] if numbered else reference, suite)
    except ConfigError as error:
        if numbered is None:
            raise
        try:  # a label may end in a colon and a number
            (label, cells), numbered = find_side(runs, reference, suite), None
        except ConfigError:
            raise error from None
    groups = [
        Group(
            label,
            heading,
            tuple(column),
            tuple(episode for cell in column for episode in cell.episodes),
            view.rollouts_of(runs, column[0]),
        )
        for heading, column in _columns(label, cells, env).items()
    ]
    if numbered:
        return Shown([_one_episode(groups, reference, numbered[2])], is_episode=True)
    if failed_only:
        groups = [
            replace(group, cells=tuple(map(view.keep_failed, group.cells))) for group in groups
        ]
    return Shown(groups, is_episode=False)


def _columns(
    label: str, cells: Sequence[CellResult], env: str | None
) -> dict[str, list[CellResult]]:
    """Return heading -> cells of the columns that ``env`` chooses."""
    columns = group_cells(cells, column_namer(cells))
    headings = {name: name for name in columns}
    for only_one in (False, True):  # the shortest form that tells all columns apart
        shorts = {name: short_name(column[0], only_one) for name, column in columns.items()}
        headings = shorts if len(set(shorts.values())) == len(shorts) else headings
    # Beside other rows' columns, a table may have given a longer heading.
    exact = [
        name
        for name, column in columns.items()
        if env in (None, name, headings[name], short_name(column[0], only_one=False))
    ]
    chosen = exact or [
        name
        for name, column in columns.items()
        if fnmatch.filter((headings[name], column[0].column_label, column[0].spec.env), env or "")
    ]
    if not chosen:
        raise ConfigError(f"--env {env}: `{label}` played {'; '.join(sorted(headings.values()))}")
    return {headings[name]: columns[name] for name in sorted(chosen, key=headings.__getitem__)}


def _one_episode(groups: Sequence[Group], reference: str, number: str) -> Group:
    if len(groups) > 1:
        names = "; ".join(group.column for group in groups)
        raise ConfigError(f"{reference}: the row played several environments; add --env: {names}")
    return replace(groups[0], cells=(view.keep_episode(groups[0].cells[0], number, reference),))


def render(
    shown: Sequence[Shown], *, full: bool = False, training: bool = False, failed: bool = False
) -> Iterator[RenderableType]:
    """Yield what a terminal shows.

    Of two rows or cells, that is their results and the tasks that only one solves. Their episodes
    are listed only with ``full``, or if the ``failed`` ones were asked for.
    """
    if training:
        yield from (view.training_rollouts(g, full=full) for part in shown for g in part.groups)
        return
    if len(shown) == 2 and all(part.is_episode for part in shown):
        yield view.side_by_side(*(part.groups[0].cells[0] for part in shown), full=full)
        return
    is_brief = len(shown) == 2 and not (full or failed)
    for part in shown:
        for group in part.groups:
            if part.is_episode:
                yield view.turn_by_turn(group.cells[0], full=full)
            elif is_brief:
                yield view.count_results(group)
            else:
                yield view.summary(group, full=full)
    if len(shown) == 2:
        others = {group.column: group for group in shown[1].groups}
        for group in shown[0].groups:
            if group.column in others:
                yield view.differences(group, others[group.column], full=full)
    if is_brief:
        yield Text("The episodes of both: --full", "dim")


def is_view_file(path: Path) -> bool:
    """Return whether ``view`` wrote this page, animation or log."""
    with path.open("rb") as file:
        return _VIEW_FILE.match(file.read(_HEAD_BYTES)) is not None
