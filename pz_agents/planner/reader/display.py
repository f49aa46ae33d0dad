"""Separates what an observation displays from its messages.

The display is the board and the lines of the form ``label: value``. Every other line is a message,
and so is a line that only lists the commands. A board that is drawn with bars, rules or padding
becomes a grid of one token for each cell.
"""

import re
from collections.abc import Sequence
from functools import lru_cache
from itertools import chain, groupby
from typing import NamedTuple

from pz_agents.planner.reader.tokens import ROW_END, Tokens, tokenize

_WORD = re.compile(r"[^\W\d_]{3}")
_LABELLED = re.compile(r"\s*\w[^:.]{0,24}: +(\S.*)")
_RULE = re.compile(r"[-+=|\u2500-\u257f]{3,}")
_BAR = re.compile(r"[|│]")


class Display(NamedTuple):
    """An observation in two parts; ``lines`` counts those of the display."""

    tokens: Tokens
    messages: tuple[str, ...]
    lines: int

    @property
    def has_board(self) -> bool:
        """Whether it has at least three rows of a board."""
        return self.tokens.count(ROW_END) >= 3


@lru_cache(2**15)
def split_display(text: str, commands: tuple[str, ...]) -> Display:
    """Return the display and the messages of an observation that lists ``commands``."""
    lines = [line for line in text.splitlines() if line.strip()]
    tokens: list[str] = []
    messages: list[str] = []
    for is_board, group in groupby(lines, _may_be_row):
        block = list(group)
        if is_board:
            tokens += _read_grid(block) or tokenize("\n".join(block))
            continue
        for line in block:
            labelled = _LABELLED.fullmatch(line)
            if labelled and not _only_lists(labelled[1], commands):
                tokens += tokenize(line)
            else:
                messages.append(line)
    return Display(tuple(tokens), tuple(messages), len(lines) - len(messages))


def _may_be_row(line: str) -> bool:
    """Return whether a line has no words; letters without a blank between them are cells."""
    if _LABELLED.fullmatch(line):
        return False
    has_sign = re.search(r"[.:!)。]\s*$", line) is not None
    return not _WORD.search(line) or not (
        " " in line.strip() or (has_sign and line[-2:-1].islower())
    )


def _only_lists(value: str, commands: Sequence[str]) -> bool:
    for command in commands:
        if command not in value:
            return False
        value = value.replace(command, "", 1)
    return bool(commands) and not re.search(r"\w", value)


def _read_grid(block: Sequence[str]) -> Tokens:
    """Return the cells of rows that bars or blanks divide alike; nothing if they do not."""
    rows = [line for line in block if not _RULE.fullmatch(line.strip())]
    if all(_BAR.fullmatch(row.strip()[0]) and _BAR.fullmatch(row.strip()[-1]) for row in rows):
        rows = [row.strip()[1:-1] for row in rows]
    by_bars = [[cell.strip() or " " for cell in _BAR.split(row)] for row in rows]
    for grid in (by_bars, [row.split() for row in rows]):
        is_regular = len(grid) >= 3 and {len(cells) for cells in grid} == {max(len(grid[0]), 3)}
        if is_regular and not any(" " in cell.strip() for cell in chain.from_iterable(grid)):
            return tuple(chain.from_iterable((*cells, ROW_END) for cells in grid))
    return ()
