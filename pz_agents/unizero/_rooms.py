"""Tells from the text alone which room of a text adventure the player is in.

A game prints a room's heading when the player enters it. Several rooms may share a heading, so the
first words of the description belong to a room's name. Many games leave the description out on a
second visit; the room is then one of those that the episode has seen under that heading.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

DARKNESS = "Darkness"

_HEADING = re.compile(r"(?!(An?|Some) [a-z])[<=\- ]*[A-Z0-9][^\n:/]{0,58}[A-Za-z0-9)>=\-]")
_DARK = re.compile(r"pitch[ -](black|dark)", re.IGNORECASE)
_OBJECT_LINE = re.compile(r"[^.]{0,80}\bhere\b[^.]{0,30}\.")
_DESCRIPTION = re.compile(r"You are|You're|You stand|This ")
_EXIT = re.compile(r"(north|south)?(east|west)?|up|down")
_NAME_CHARS, _MAZE_CHARS = 120, 50


class _Room(NamedTuple):
    name: str
    text: str
    exits: frozenset[str]


class Rooms:
    """Follows one episode.

    Attributes:
        current: the room's name, empty until a heading was printed.
        place: the same, with the exits where rooms of that name adjoin, as in a maze.
    """

    def __init__(self) -> None:
        self.current = self.place = ""
        self._mazes: set[str] = set()
        self._exits: frozenset[str] = frozenset()
        self._seen: dict[str, list[_Room]] = {}

    def read(self, observation: str, commands: Sequence[str]) -> None:
        """Update ``current`` from what the game said and the commands that it now admits."""
        lines = [line.strip() for line in observation.splitlines()]
        headings = [n for n, line in enumerate(lines) if _HEADING.fullmatch(line)]
        # After a colon come the contents of something.
        at = max((n for n in headings if not (n and lines[n - 1].endswith(":"))), default=None)
        exits = frozenset(filter(_EXIT.fullmatch, commands))
        if at is not None and lines[at] != DARKNESS:
            name = self._name(lines[at].partition(" (")[0], lines[at + 1 :], exits)
            short = name[:_MAZE_CHARS]
            if self.current.startswith(short) and exits != self._exits:
                self._mazes.add(short)
            self.current = name
            self.place = " ".join([short, *sorted(exits)]) if short in self._mazes else name
        elif _DARK.search(observation) and not self.current.startswith(DARKNESS):
            self.current = self.place = f"{DARKNESS} near {self.current}"
        self._exits = exits

    def _name(self, heading: str, lines: Sequence[str], exits: frozenset[str]) -> str:
        first = lines[0] if lines else ""
        known = self._seen.setdefault(heading, [])
        same = [room for room in known if first in room.text]
        if not same and _OBJECT_LINE.fullmatch(first):
            same = known
        elif not same and not _DESCRIPTION.match(first):
            same = [room for room in known if room.exits == exits]
        if same:
            return max(reversed(same), key=lambda room: room.exits == exits).name
        known.append(_Room(f"{heading}: {first}"[:_NAME_CHARS], "\n".join(lines), exits))
        return known[-1].name
