"""``Offers``: which listed commands were never given, and which only ever kill."""

from collections import defaultdict
from collections.abc import Callable, Iterable

from pz_agents.baselines.explore._position import Position

_FEW_PLACES = 3
"""A command that is listed at more places is about what is held, and does the same everywhere."""
_DEADLY_PLACES = 3
"""Places at which a kind of command must have killed before it is given no more."""


class Offers:
    """Keeps account of the commands that were listed and given.

    Args:
        merit: of a position; the greater, the better to go on from.

    Attributes:
        untried: by place and command, the best kept position that lists it. The command was never
            given at this place.
    """

    def __init__(self, merit: Callable[[Position], tuple[float, float]]) -> None:
        self.untried: dict[tuple[int, str], Position] = {}
        self._merit = merit
        self._given: set[tuple[int, str]] = set()
        self._listed_at: defaultdict[str, set[int]] = defaultdict(set)
        self._killed_at: defaultdict[tuple[str, str], set[int]] = defaultdict(set)
        self._survived: set[tuple[str, str]] = set()

    def note_list(self, position: Position, commands: Iterable[str]) -> None:
        """Record the commands that are listed at a position."""
        place = position.state.place
        for command in commands:
            self._listed_at[command].add(place)
            key = (place, command)
            if position.saved and key not in self._given and self._is_local(command):
                self.untried[key] = max(self.untried.get(key, position), position, key=self._merit)

    def note_step(self, at: Position, command: str, *, killed: bool) -> None:
        """Record that a command was given at a position."""
        place = at.state.place
        if at.commands and command in at.commands:  # else its thing may have been gone
            self._given.add((place, command))
            self.untried.pop((place, command), None)
        if killed:
            self._killed_at[_kind(command)].add(place)
        else:
            self._survived.add(_kind(command))

    def is_deadly(self, command: str) -> bool:
        """Return whether its verb with its last word has always killed, as "throw ... self" has."""
        kind = _kind(command)
        places = self._killed_at.get(kind, ())
        return " " in command and len(places) >= _DEADLY_PLACES and kind not in self._survived

    def _is_local(self, command: str) -> bool:
        """Return whether a command may do something here that it does nowhere else."""
        if command == "wait" or command.startswith("drop"):
            return False
        is_rare = len(self._listed_at[command]) <= _FEW_PLACES
        return is_rare or " " not in command or command.startswith("take")


def _kind(command: str) -> tuple[str, str]:
    return command.partition(" ")[0], command.rpartition(" ")[2]
