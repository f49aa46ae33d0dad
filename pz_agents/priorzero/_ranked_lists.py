"""Reads the ranked list of commands that a model writes for the prior ``generate``."""

from __future__ import annotations

import re
from collections.abc import Sequence

import numpy as np

from pz_agents.search.tree import Floats

_FLOOR = 1e-9
"""The share of a command that a ranked list leaves out."""

_RANKED = re.compile(r"^\s*(\d+)\s*[.):]\s*(\S.*?)\s*$", re.MULTILINE)

_WORD = re.compile(r"\w+")


def read_ranking(text: str, commands: Sequence[str]) -> Floats | None:
    """Return log weights [A] of a ranked list such as ``1. north``; None where nothing is read.

    The k-th of n recognised commands (from 0) weighs n - k, all weights together 1; what is not
    named weighs next to nothing. A line means the command that it is, letter for letter but for
    case and what stands around it, or else the one with the greatest share of words in common.
    """
    ranked: list[int] = []
    for _, line in _RANKED.findall(text):
        place = _match_command(line, commands)
        if place is not None and place not in ranked:
            ranked.append(place)
    if not ranked:
        return None
    weights = np.zeros(len(commands))
    weights[ranked] = np.arange(len(ranked), 0, -1)
    return np.asarray(np.log(weights / weights.sum() + _FLOOR))


def _match_command(line: str, commands: Sequence[str]) -> int | None:
    """Return the place of the command that a line of a ranked list means."""
    text = line.strip("\"'`*. ").casefold()
    words = set(_WORD.findall(text))
    best, most = None, 0.0
    for place, command in enumerate(commands):
        if command.casefold() == text:
            return place
        others = set(_WORD.findall(command.casefold()))
        overlap = len(words & others) / max(len(words | others), 1)
        if overlap > most:
            best, most = place, overlap
    return best
