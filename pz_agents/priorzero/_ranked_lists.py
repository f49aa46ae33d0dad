"""Reads the ranked list of commands that a model writes for the prior ``generate``."""

from __future__ import annotations

import re
from collections.abc import Sequence

import numpy as np

from pz_agents.search.tree import Floats

_FLOOR = 1e-9
"""The share of a command that a ranked list leaves out."""

_RANKED = re.compile(r"^\s*(\d+)\s*[.):]\s*(\S.*?)\s*$", re.MULTILINE)

_REMARK = re.compile(r" [-\u2013\u2014] |[:(]")

_FILLERS = frozenset({"the", "a", "an", "go", "walk"})

_WORD = re.compile(r"\w+")


def read_ranking(text: str, commands: Sequence[str]) -> Floats | None:
    """Return log weights [A] of a ranked list such as ``1. north``; None where nothing is read.

    The k-th of n recognised commands (from 0) weighs n - k, all weights together 1; what is not
    named weighs next to nothing. Thoughts may be numbered too, so the last list that names a
    command counts.
    """
    lists: list[list[int]] = []
    previous = 0.0
    for number, line in _RANKED.findall(text):
        if not lists or float(number) <= previous:
            lists.append([])
        previous, place = float(number), _match_command(line, commands)
        if place is not None and place not in lists[-1]:
            lists[-1].append(place)
    ranked = next(filter(None, reversed(lists)), None)
    if not ranked:
        return None
    weights = np.zeros(len(commands))
    weights[ranked] = np.arange(len(ranked), 0, -1)
    return np.asarray(np.log(weights / weights.sum() + _FLOOR))


def _match_command(line: str, commands: Sequence[str]) -> int | None:
    """Return the index of the command that a line is, or shares over half of their words with."""
    names = [command.casefold() for command in commands]
    parts = [part.strip("\"'`*. ").casefold() for part in (line, *_REMARK.split(line)[:2])]
    for text in parts:
        if text in names:
            return names.index(text)
        words = _words(text)
        overlaps = [len(words & other) / max(len(words | other), 1) for other in map(_words, names)]
        if max(overlaps, default=0.0) > 0.5:
            return int(np.argmax(overlaps))
    return None


def _words(text: str) -> set[str]:
    return set(_WORD.findall(text)) - _FILLERS
