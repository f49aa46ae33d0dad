"""Tells from the text, the commands played and the exits which room the player is in.

Most games print a heading when the player enters a room: a title, or a few words in brackets. In a
game without headings, a sentence after a move names the room. Several rooms may share a
heading, so the first line of the description belongs to a room's name. Many games leave that out on
a second visit, and may print a message in its place. The room is then the one that the same move
led to before, or the known one with the most similar exits. Where a listed move leads to the
same name and exits, as in a desert, the steps are counted.
"""

import re
from collections.abc import Sequence
from typing import NamedTuple

DARKNESS = "Darkness"
STEPS = re.compile(r" \(-?\d+ east, -?\d+ north of .*")
"""How the name of a place ends that only the steps tell from others."""

_TITLE = re.compile(
    r"(?!(An?|Some) [a-z]|\d+\. )[<=\- ]*[A-Z0-9](?:[^\n:/]|(?<=[NSEW])/){0,58}[A-Za-z0-9)>=\-]"
    r'|[A-Z]\w* "\w+"'
)
_BRACKETED = re.compile(r"[(\[*](?!first |\w+ing )[^.!?:]{2,40}[)\]*]")
_NO_TITLE = re.compile(r"(?i)[^<]*>|you (?:are|can|have)\b.*|.*\b(?:any key|y(?:es)? or no?)\b.*")
"""Prompts, and the first half of a sentence that goes on in the next line."""
_ENDS_SENTENCE = re.compile(r""".*[.!?)\]]["']?""")
_WORD = re.compile(r"[a-z]{3,}")
_COMMON_WORDS = frozenset(("you", "are", "the", "back", "again", "now", "standing"))
_DARK = re.compile(r"pitch[ -](black|dark)", re.IGNORECASE)
_OBJECT_LINE = re.compile(r"[^.]{0,80}\bhere\b[^.]{0,30}\.")
_DESCRIPTION = re.compile(
    r"This |You(?: are|'re| stand| have come| have entered)\b[^.]{0,40}"
    r"\b(?:in|into|on|at|by|of|to|inside|outside|near|behind|facing|atop|under|the|an?)\b"
)
_COMPASS = re.compile(r"(?:north|south)(?:east|west)?|east|west")
_EXIT = re.compile(rf"{_COMPASS.pattern}|up|down")
_MOVE = re.compile(rf"(?:{_EXIT.pattern}|[ns]?[ew]|[nsud]|in|out)$|(?:go|enter|exit|leave|climb)\b")
NAME_CHARS, _MAZE_CHARS = 120, 50
_MOST_STEPS = 5
"""Greater distances count as this one in a place, so that the places of a desert are finite."""


class _Room(NamedTuple):
    name: str
    text: str
    exits: frozenset[str]


class Rooms:
    """Follows one episode.

    Attributes:
        current: the room's name, empty until one was read.
        place: the same, with the exits where rooms of that name adjoin, as in a maze, and with
            the steps where they have the same exits too.
    """

    def __init__(self) -> None:
        self.current = self.place = ""
        self._mazes: set[str] = set()
        self._exits: frozenset[str] = frozenset()
        self._seen: dict[str, list[_Room]] = {}
        self._described: list[_Room] = []
        self._came_from, self._steps = "", (0, 0)
        self._map: dict[tuple[str, str], str] = {}
        self._has_compass = self._has_headings = self._is_brief = False

    def read(self, observation: str, commands: Sequence[str], played: str = "") -> None:
        """Update ``current`` from the game's reply to ``played`` and the commands it now admits."""
        lines = [line.strip() for line in observation.splitlines()]
        exits = frozenset(filter(_EXIT.fullmatch, commands))
        self._has_compass |= any(map(_COMPASS.fullmatch, exits))
        has_moved = self._has_compass and _MOVE.match(played) is not None
        at = self._find_heading(lines, played, has_moved=has_moved)
        if at is not None and lines[at] != DARKNESS:
            self._has_headings |= has_moved
            heading = lines[at].partition(" (")[0]
            name = self._name(heading, lines[at + 1 :], exits, (self.place, played))
            self._enter(name, exits, played)
        elif _DARK.search(observation):
            if not self.current.startswith(DARKNESS):
                self.current = self.place = f"{DARKNESS} near {self.current}"
        elif has_moved and not self._has_headings:
            self._enter_without_heading(observation, exits, played)
        self._exits = exits

    def walk_on(self, observation: str, played: str) -> bool:
        """Follow a turn that changed no object; return whether it was a step, as in a desert.

        The reply to such a step begins with the room's heading. A refusal begins otherwise.
        """
        heading = observation.lstrip().partition("\n")[0].strip()
        if not (_COMPASS.fullmatch(played) and self.current.startswith(f"{heading}:")):
            return False
        self._steps = _walk(self._steps, played)
        self._name_place()
        return True

    def _find_heading(self, lines: Sequence[str], played: str, *, has_moved: bool) -> int | None:
        """Return the number of the last title or, after a move, of a first line in brackets."""
        titles = [
            number
            for number, (before, line, after) in enumerate(
                zip(["", *lines], lines, [*lines[1:], ""], strict=False)
            )
            if self._is_heading(before, line, after, played)
            and not _NO_TITLE.fullmatch(line)
            and not before.endswith(":")  # the contents of something
        ]
        is_bracketed = has_moved and lines and _BRACKETED.fullmatch(lines[0])
        return max(titles, default=0 if is_bracketed else None)

    def _is_heading(self, before: str, line: str, after: str, played: str) -> bool:
        """Return whether a line between two others is the title of a room.

        Letters, signs and menus have titles too. So after another command than a move, a new title
        must begin a paragraph that goes on with a sentence.
        """
        is_wrapped = self._described and after[:1].islower()  # a sentence in two lines
        if not _TITLE.fullmatch(line) or is_wrapped:
            return False
        if not played or _MOVE.match(played) or line.partition(" (")[0] in self._seen:
            return True
        return all(map(_ENDS_SENTENCE.fullmatch, (before or ".", after)))

    def _enter_without_heading(self, observation: str, exits: frozenset[str], played: str) -> None:
        """Enter the room that a sentence describes, which may be a short form of a known one."""
        text = " ".join(observation.split())
        sentences = [sentence.strip() for sentence in text.split(".")]
        described = next(filter(_DESCRIPTION.match, sentences), None)
        if described is None and self._seen and not self._described:
            return  # the game began with a title, so this may be a move that failed
        name = (described or sentences[0])[:NAME_CHARS]
        words = _read_words(name)
        same = [room for room in self._described if room.name == name] or [
            room
            for room in self._described
            if words and room.exits == exits and words <= _read_words(room.text)
        ]
        if same:
            expected = self._map.get((self.place, played))
            name = max(same, key=lambda room: room.name == expected).name
        else:
            self._described.append(_Room(name, text, exits))
        self._enter(name, exits, played)

    def _enter(self, name: str, exits: frozenset[str], played: str) -> None:
        short = name[:_MAZE_CHARS]
        is_walk = not played or _EXIT.fullmatch(played)
        if is_walk and self.current.startswith(short) and exits != self._exits:
            self._mazes.add(short)
        if played and is_walk:
            self._map[self.place, played] = name
        if name != self.current or exits != self._exits:
            self._came_from, self._steps = self.current[:_MAZE_CHARS], (0, 0)
        elif played in exits and _COMPASS.fullmatch(played):
            self._steps = _walk(self._steps, played)
        self.current, self._exits = name, exits
        self._name_place()

    def _name_place(self) -> None:
        short, exits = self.current[:_MAZE_CHARS], sorted(self._exits)
        self.place = " ".join([short, *exits]) if short in self._mazes else self.current
        if any(self._steps):
            east, north = (min(max(steps, -_MOST_STEPS), _MOST_STEPS) for steps in self._steps)
            self.place += f" ({east} east, {north} north of {self._came_from})"

    def _name(
        self, heading: str, lines: Sequence[str], exits: frozenset[str], move: tuple[str, str]
    ) -> str:
        """Return the name of the room with this heading, which ``move`` has led to."""
        first = lines[0] if lines else ""
        known = self._seen.setdefault(heading, [])
        same = [room for room in known if first in room.text]
        self._is_brief |= bool(known) and not first
        describes = _DESCRIPTION.match(first) or heading.split()[-1].lower() in first.split()
        if not same and _OBJECT_LINE.fullmatch(first):
            same = known
        elif not same and not describes:
            same = [room for room in known if self._is_brief or room.exits == exits]
        if same:
            expected = self._map.get(move)
            return max(
                reversed(same),
                key=lambda room: (
                    room.exits == exits,
                    room.name == expected,
                    -len(room.exits ^ exits),
                ),
            ).name
        known.append(_Room(f"{heading}: {first}"[:NAME_CHARS], "\n".join(lines), exits))
        return known[-1].name


def _read_words(text: str) -> set[str]:
    """Return the words that may tell a room, without a plural's s."""
    return {word.removesuffix("s") for word in _WORD.findall(text.lower())} - _COMMON_WORDS


def _walk(steps: tuple[int, int], way: str) -> tuple[int, int]:
    """Return the steps to the east and to the north after one more in a compass direction."""
    east = steps[0] + way.endswith("east") - way.endswith("west")
    north = steps[1] + way.startswith("north") - way.startswith("south")
    return east, north
