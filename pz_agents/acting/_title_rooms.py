"""Names rooms by every title, for a policy with `old_rooms`, which knows them by those names."""

import re
from collections.abc import Sequence

from pz_agents.acting import _rooms

_TITLE = re.compile(r"(?!(An?|Some) [a-z])[<=\- ]*[A-Z0-9][^\n:/]{0,58}[A-Za-z0-9)>=\-]")


class TitleRooms(_rooms.Rooms):
    """Takes every title for a heading, and counts no steps.

    Until it has met a title, the first sentence after a move names the room.
    """

    def _find_heading(self, lines: Sequence[str], played: str, *, has_moved: bool) -> int | None:
        at = super()._find_heading(lines, played, has_moved=has_moved)
        self._has_headings |= at is not None and lines[at] != _rooms.DARKNESS
        return at

    def _is_heading(self, before: str, line: str, after: str, played: str) -> bool:
        return _TITLE.fullmatch(line) is not None

    def _enter_without_heading(self, observation: str, exits: frozenset[str], played: str) -> None:
        self._enter(observation.strip().partition(".")[0][: _rooms.NAME_CHARS], exits, played)

    def _enter(self, name: str, exits: frozenset[str], played: str) -> None:
        super()._enter(name, exits, played)
        self.place = _rooms.STEPS.sub("", self.place)
