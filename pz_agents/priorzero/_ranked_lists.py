"""Reads the ranked list of commands that a model writes for ``RankingPrior``."""

from __future__ import annotations

import re
from collections.abc import Sequence

import numpy as np

from pz_agents.search.tree import Floats
from pz_envs._thoughts import drop_thoughts

_FLOOR = 1e-9
"""The share of a command that a ranked list leaves out."""

_DOUBT = 0.3
"""The share of the uniform distribution in a steep ranking."""

_RANKED = re.compile(r"^[\s#]*(\*\*)?(\d+)\s*[.):](\*\*(?=\s))?\s*(\S.*?)\s*$", re.MULTILINE)
"""A numbered line. Its number may be bold, alone or with the text behind it."""

_BULLETED = re.compile(r"^\s*[-*\u2022] +(\S.*?)\s*$", re.MULTILINE)

_TAGGED = re.compile(r"<(?:action|answer)>(.+?)</")

_BARE = re.compile(r"(?:Action: |> )?((?:\S+ ){0,4}\S*[^\s.:!?])")
"""A line that may be a command as it stands: it is short, and no sentence."""

_REMARK = re.compile(r" [-\u2013\u2014] |[:(]")

_DASH = re.compile(r" [\u2013\u2014] | - (?=[A-Za-z]{2,} [A-Za-z]{2})")
"""Begins a remark behind a proposal. A minus, a colon or a bracket may be part of an answer."""

_MARKED = re.compile(r'(?:\*\*)?`(.+?)`|\*\*(.+?)\*\*|"(.+?)"|<(?:action|answer)>(.+?)</')

_FILLERS = frozenset({"the", "a", "an", "go", "walk"})

_WORD = re.compile(r"\w+")


def read_ranking(text: str, commands: Sequence[str], *, steep: bool = False) -> Floats | None:
    """Return log weights [A] of a ranked list such as ``1. north``; None where nothing is read.

    The k-th of n recognised commands (from 0) weighs n - k, all weights together 1; what is not
    named weighs next to nothing. Thoughts may be numbered too, so the last list that names a
    command counts.

    ``steep`` trusts the first place more and rules out nothing: the k-th weighs 1 / (k + 1)^2, and
    all commands share ``_DOUBT`` evenly.
    """
    for lines in reversed(_split_lists(text)):
        places = dict.fromkeys(_match_command(line, commands) for line in lines)
        if ranked := [place for place in places if place is not None]:
            weights = np.zeros(len(commands))
            ranks = np.arange(1, len(ranked) + 1)
            weights[ranked] = 1 / ranks**2 if steep else ranks[::-1]
            shares = weights / weights.sum()
            if steep:
                return np.asarray(np.log((1 - _DOUBT) * shares + _DOUBT / len(commands)))
            return np.asarray(np.log(shares + _FLOOR))
    return None


def read_listed_commands(text: str) -> list[str]:
    """Return the commands in the last list of a reply, without marks and remarks.

    A reply without a list may have its commands in tags, or consist of nothing else.
    """
    text = drop_thoughts(text)[0]
    if lists := _split_lists(text):
        return list(map(_bare_command, lists[-1]))
    lines = [line for part in text.splitlines() if (line := part.strip().strip("`"))]
    bare = [match[1] for match in map(_BARE.fullmatch, lines) if match]
    return _TAGGED.findall(text) or (bare if len(bare) == len(lines) else [])


def _bare_command(line: str) -> str:
    if marked := _MARKED.match(line):
        return "".join(marked.groups(""))
    return _DASH.split(line)[0].removesuffix(".")


def _split_lists(text: str) -> list[list[str]]:
    """Return the lines of each numbered list in a text; if it has none, those with a bullet."""
    lists: list[list[str]] = []
    previous = 0.0
    for opening, number, closing, line in _RANKED.findall(text):
        if not lists or float(number) <= previous:
            lists.append([])
        previous = float(number)
        lists[-1].append(line if closing else opening + line)
    bulleted = _BULLETED.findall(text)
    return lists or ([bulleted] if bulleted else [])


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
