"""A state of a game, and what its list of commands tells about the player and the place."""

import functools
import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple, Self

from pz_agents.acting._rooms import DARKNESS, STEPS

_ALL = "all"
_THING = r"(?:the |an? |my )?(.+?)"
_PLACE = r"(?: (?:in|into|on|onto|from|off|out of) .+)?"
_DROP = re.compile(
    rf"(?:drop|discard|(?:put|set|lay) down) {_THING}{_PLACE}|(?:put|set|lay) {_THING} down"
)
_TAKE = re.compile(
    rf"(?:take|get|grab|pick up) (?!(?:off|on|in|out|up|down)\b){_THING}{_PLACE}|pick {_THING} up"
)


class State(NamedTuple):
    """Where the player is.

    A place is the task's number and a room or, in a game without rooms, the whole text.
    """

    place: str
    score: float
    commands: tuple[str, ...]

    @property
    def listed(self) -> tuple[str, ...]:
        """The commands that the game itself has listed."""
        return self.commands

    @property
    def unlisted(self) -> tuple[str, ...]:
        """The commands that a full search has added to the game's list."""
        return ()

    @property
    def held(self) -> frozenset[str]:
        """The things that a command drops, in any wording."""
        return _read_list(self.listed).held

    @property
    def lying(self) -> Mapping[str, str]:
        """The things that can be taken, each with the first command that takes it."""
        return _read_list(self.listed).lying

    @property
    def shares(self) -> Mapping[str, float]:
        """Each command's weight. Those that use a held thing with the same verb share 1.

        Their number grows with the square of the things in reach, and would drown the rest.
        """
        return _read_list(self.commands).shares


class KeyedState(State):
    """A state with a language model's proposals behind the first ``own`` of its commands.

    It is known by its ``key``, so it stays the same state when more is proposed. Its commands then
    begin with those that it had before.
    """

    key: str
    own: int

    def __new__(
        cls, place: str, score: float, commands: tuple[str, ...], key: str = "", own: int = 0
    ) -> Self:
        """Return the state; the tuple itself has only the fields of ``State``."""
        state = super().__new__(cls, place, score, commands)
        state.key, state.own = key, own
        return state

    def __eq__(self, other: object) -> bool:
        return isinstance(other, KeyedState) and (self.key, self.place) == (other.key, other.place)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(self.key)

    @property
    def listed(self) -> tuple[str, ...]:
        """The commands that the game itself has listed."""
        return self.commands[: self.own]


class ExtendedState(State):
    """A state with the finds of a full search behind the first ``own`` of its commands.

    It equals the state without them, so the paths that were recorded before still pass it.
    """

    own: int

    def __new__(cls, place: str, score: float, commands: tuple[str, ...], own: int = 0) -> Self:
        """Return the state; the tuple itself has only the fields of ``State``."""
        state = super().__new__(cls, place, score, commands)
        state.own = own
        return state

    def __eq__(self, other: object) -> bool:
        return other == State(self.place, self.score, self.listed)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash((self.place, self.score, self.listed))

    @property
    def listed(self) -> tuple[str, ...]:
        """The commands that the game itself has listed."""
        return self.commands[: self.own]

    @property
    def unlisted(self) -> tuple[str, ...]:
        """The commands that a full search has added to the game's list."""
        return self.commands[self.own :]


def write_state(state: State) -> tuple[Any, ...]:
    """Return all of a state as a row of plain values."""
    if isinstance(state, ExtendedState):
        return (*state, state.own)
    return (*state, state.key, state.own) if isinstance(state, KeyedState) else tuple(state)


def read_state(row: Sequence[Any]) -> State:
    """Return the state of a stored row."""
    place, score, commands, *rest = row
    kind: type[State] = (State, ExtendedState, KeyedState)[len(rest)]
    return kind(place, score, tuple(commands), *rest)


class _Reading(NamedTuple):
    held: frozenset[str]
    lying: Mapping[str, str]
    shares: Mapping[str, float]


def is_dark(place: str) -> bool:
    """Return whether a place stands for darkness, where the player moves without knowing where."""
    return place.partition(" ")[2].startswith(DARKNESS)


def room_of(place: str) -> str:
    """Return a place without the steps that tell it from others like it, as in a desert."""
    return STEPS.sub("", place)


def words_of(things: Iterable[str]) -> set[str]:
    """Return the words in the names of things."""
    return {word for thing in things for word in thing.split(" ")}


class News:
    """The lists that were seen so far. Moving known things about is no news, nor is darkness.

    Args:
        area_of: places for which it returns the same name count as one.

    Attributes:
        things: the words of all that was held.
    """

    def __init__(self, area_of: Callable[[str], str] = str) -> None:
        self._area_of = area_of
        self._states: set[State] = set()
        self._listed: set[tuple[str, str]] = set()
        self._words: set[str] = set()
        self.things = {_ALL}

    def read(self, state: State) -> bool:
        """Note a state; return whether it has a new word, held thing, or command of its place.

        Proposals say nothing of the game. So where it lists no command, every new state is news.
        """
        if state in self._states or is_dark(state.place):
            return False
        self._states.add(state)
        held = words_of(state.held)
        is_news = not (self.things >= held and state.listed)
        self.things |= held
        area = self._area_of(state.place)
        for command in state.listed:
            if (area, command) not in self._listed:
                self._listed.add((area, command))
                words = command.split(" ")
                is_news |= self.things.isdisjoint(words) or not self._words.issuperset(words)
                self._words.update(words)
        return is_news


@functools.lru_cache(maxsize=16384)
def _read_list(commands: tuple[str, ...]) -> _Reading:
    held = frozenset(_things(_DROP, commands))
    lying = {x: command for x, command in _things(_TAKE, commands).items() if x not in held}
    words = words_of(held) | {_ALL}
    verbs = {
        command: command.partition(" ")[0]
        for command in commands
        if command.count(" ") > 2 and not words.isdisjoint(command.split(" "))
    }
    sizes = Counter(verbs.values())
    shares = {command: 1 / sizes[verbs[command]] if command in verbs else 1 for command in commands}
    return _Reading(held, lying, shares)


def _things(pattern: re.Pattern[str], commands: tuple[str, ...]) -> dict[str, str]:
    """Return the things that commands of this pattern name, each with the first such command."""
    things: dict[str, str] = {}
    for command in commands:
        if (match := pattern.fullmatch(command)) and (thing := match[1] or match[2]) != _ALL:
            things.setdefault(thing, command)
    return things
