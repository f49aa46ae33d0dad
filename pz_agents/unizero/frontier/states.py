"""A state of a game, and what its list of commands tells about the player and the place."""

from __future__ import annotations

import functools
from typing import NamedTuple

from pz_agents.unizero._rooms import DARKNESS

_ALL = "all"


class State(NamedTuple):
    """Where the player is.

    A place is the task's number and a room or, in a game without rooms, the whole text.
    """

    place: str
    score: float
    commands: tuple[str, ...]

    @property
    def held(self) -> frozenset[str]:
        """The things that can be dropped."""
        return _objects("drop", self.commands)

    @property
    def lying(self) -> frozenset[str]:
        """The things that can be taken."""
        return _objects("take", self.commands)


def is_dark(place: str) -> bool:
    """Return whether a place stands for darkness, where the player moves without knowing where."""
    return place.partition(" ")[2].startswith(DARKNESS)


class News:
    """The lists that were seen so far. Moving known things about is no news, nor is darkness."""

    def __init__(self) -> None:
        self._states: set[State] = set()
        self._listed: set[tuple[str, str]] = set()
        self._words: set[str] = set()
        self._things = {_ALL}

    def read(self, state: State) -> bool:
        """Note a state; return whether it has a new word, held thing, or command of its place."""
        if state in self._states or is_dark(state.place):
            return False
        self._states.add(state)
        is_news = not self._things >= state.held
        self._things |= state.held
        for command in state.commands:
            if (state.place, command) not in self._listed:
                self._listed.add((state.place, command))
                words = command.split(" ")
                is_news |= self._things.isdisjoint(words) or not self._words.issuperset(words)
                self._words.update(words)
        return is_news


@functools.lru_cache(maxsize=4096)
def _objects(verb: str, commands: tuple[str, ...]) -> frozenset[str]:
    """Return the word after ``verb`` in each command that begins with it."""
    return frozenset(c.split(" ")[1] for c in commands if c.startswith(f"{verb} ")) - {_ALL}
