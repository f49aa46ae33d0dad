"""What the reader is told about boards: runs of equal cells, and the column that a command names.

Runs are n-tuple features that the four directions share. A cell learns from one embedding that it
would complete a line, which messages between neighbours would take many layers to tell it. As in an
n-tuple network, a command also reads the sum of all patterns, and the sum of those in its column.
"""

from typing import NamedTuple

import numpy as np

from pz_agents.planner.reader.kernels import Ints
from pz_agents.planner.reader.layout import Layout, expand_ranges
from pz_agents.planner.reader.sparse import Entries, Sparse
from pz_agents.planner.reader.tokens import Kind

PATTERNS = 1021
"""Rows of the embedding table that runs are hashed into."""

_REACH = 3
_DIRECTIONS = ((0, 1), (1, 0), (1, 1), (1, -1))


class Board(NamedTuple):
    """The features of B boards with T tokens and C commands.

    runs: [T, PATTERNS]. cells: [B, T], from all cells of each board.
    columns: [C, T], from the cells in line with a word of each command.
    """

    runs: Sparse
    cells: Sparse
    columns: Sparse


def describe_boards(layout: Layout) -> Board | None:
    """Return the features of a batch's boards; None if it has none."""
    lines = layout.lines
    is_row = (layout.kind[lines.starts + lines.sizes - 1] == Kind.ROW_END)[lines.of]
    cells = np.flatnonzero(is_row & layout.is_present & (layout.kind != Kind.ROW_END))
    if not len(cells):
        return None
    runs = Sparse.join(_find_runs(layout, cells), layout.size)
    whole = Sparse.join([(layout.text[cells], cells, 1.0)], layout.texts)
    return Board(runs, whole, Sparse.join([_find_columns(layout, cells)], len(layout.commands)))


def _find_runs(layout: Layout, cells: Ints) -> list[Entries]:
    """Return for each cell and direction the runs that touch it; equal ones on both sides add.

    A pattern is the cell, the run's word and its length. A second one adds whether the cell below
    is of the same kind, which matters where pieces fall.
    """
    row, column = layout.lines.of[cells] + _REACH, layout.lines.place[cells] + _REACH
    grid = np.zeros((len(layout.lines) + 2 * _REACH, column.max() + 1 + _REACH), np.int64)
    grid[row, column] = own = layout.word[cells]

    def measure(down: int, right: int) -> tuple[Ints, Ints]:
        words = [grid[row + n * down, column + n * right] for n in range(1, _REACH + 1)]
        return words[0], np.cumprod(words == words[0], 0).sum(0)

    entries: list[Entries] = []
    is_like_below = grid[row + 1, column] == own
    for down, right in _DIRECTIONS:
        (ahead, length), (behind, other) = measure(down, right), measure(-down, -right)
        joins = ahead == behind
        for word, run in ((ahead, length + joins * other), (behind, ~joins * other)):
            is_run = (word > 0) & (run > 0) & (run + (word == own) >= 2)
            pattern = ((word * 31 + own) * 5 + np.minimum(run, 4)) * 3
            for variant in (0, 1 + is_like_below):
                entries.append((cells[is_run], (pattern + variant)[is_run] % PATTERNS, 1.0))
    return entries


def _find_columns(layout: Layout, cells: Ints) -> Entries:
    """Link each command to the cells of the column in which one of its words stands once."""
    column = layout.text[cells] * (layout.lines.place.max() + 1) + layout.lines.place[cells]
    column_of = np.full(layout.stems, -1)
    is_label = np.bincount(layout.stem[cells])[layout.stem[cells]] == 1
    column_of[layout.stem[cells[is_label]]] = column[is_label]
    words = np.flatnonzero(layout.is_command & (column_of[layout.stem] >= 0))
    order = np.argsort(column, kind="stable")
    named = column_of[layout.stem[words]]
    first, last = np.searchsorted(column[order], named), np.searchsorted(column[order], named + 1)
    word, members = expand_ranges(first, last - first)
    return np.searchsorted(layout.commands, words, "right")[word] - 1, cells[order[members]], 1.0
