"""The values of commands under `adventure_rules`.

- A closed exit passes its value to the command that has opened it before.
- A place is worth another visit after a deed, such as reading a note or pulling a lever.
- A treasure is brought to where giving up a thing was paid.
- Where the load is limited, half of the episodes drop their ballast and look at the places again.
"""

from collections import Counter

import numpy as np

from pz_agents.go_explore.adventure_knowledge import AdventureExperience, infer_held, is_deed
from pz_agents.go_explore.novelty import gets_rid
from pz_agents.go_explore.states import State, is_dark, room_of
from pz_agents.go_explore.values import BRINGING, FLOOR, OPENING, REWARD, ActionValues

_AFTER_DEED = 0.03
"""Value of a place that no episode has seen after one of this episode's deeds."""
_IN_DESERT = 0.01
"""Value of bringing a new thing to one of the equal rooms of a desert."""
_LIGHT_SHARE = 0.5
_LIGHTER_BY = 2
"""With so many things fewer than any episode before, a place may have more to take."""
_MOST_OPENINGS = 5
"""Tries of an opener in one episode; a foe may need several blows."""
_RIDDING_FLOOR = 0.3 * FLOOR


class AdventureValues(ActionValues):
    """The values of commands to one episode; ``random`` decides whether it drops its ballast."""

    _known: AdventureExperience

    def __init__(
        self,
        known: AdventureExperience,
        start: State,
        random: np.random.Generator,
        *,
        seeks_known: bool = True,
    ) -> None:
        super().__init__(known, start, seeks_known=seeks_known)
        is_light = known.has_load_limit and random.random() < _LIGHT_SHARE
        self._ballast = known.find_ballast() if is_light else set()
        self._takings = {f"take {thing}" for thing in self._ballast}
        self._takings |= {"take all"} if self._ballast else set()
        self._droppings = {f"drop {thing}" for thing in self._ballast}
        self._held = start.held
        self._deeds: set[str] = set()
        self._entries: Counter[str] = Counter()

    def arrive(self, command: str, state: State) -> None:
        """Note where a command led."""
        self._entries[state.place] += state.place != self._state.place
        self._deeds.update(filter(is_deed, [command]))
        self._held = infer_held(self._held, command, state)
        super().arrive(command, state)

    def _share(self, command: str) -> float:
        return 1.0 if self._known.outcomes(self._state, command).offers else super()._share(command)

    def _left_lying(self) -> str | None:
        return next((c for c in self._list_takings() if c not in self._takings), None)

    def _of(self, place: str, command: str) -> float:
        if command in self._takings:
            return _RIDDING_FLOOR
        if command in self._droppings and place == self._state.place and not is_dark(place):
            return OPENING / (1 + self._played[place, command]) ** 2
        value = super()._of(place, command)
        return _RIDDING_FLOOR if value == FLOOR and gets_rid(command) else value

    def _of_visit(self, name: str) -> float:
        if self._has_deposit(name):
            return REWARD / (1 + self._entries[name])
        notes, value = self._known.notes[name], self._of_bringing(name, self._held)
        if room_of(name) != name:  # the many rooms of a desert would outweigh all others
            value = min(value, _IN_DESERT)
        elif self._ballast and len(self._held) + _LIGHTER_BY <= notes.lightest:
            value = 2 * BRINGING
        elif not (value or self._deeds <= notes.seen_after):
            value = _AFTER_DEED
        return value / max(self._entries[name], 1)

    def _has_deposit(self, name: str) -> bool:
        """Return whether a place may pay for a treasure that the player holds."""
        outcomes = self._known.places[name].outcomes
        commands = (
            before + thing + after
            for before, after in self._known.notes[name].deposits
            for thing in self._state.held & self._known.treasures
        )
        return any(
            command not in outcomes or not outcomes[command].tries or outcomes[command].rewards
            for command in commands
            if not self._played[name, command]
        )

    def _open(self, state: State, command: str) -> str | None:
        opener = self._known.find_opener(state.place, command, state.commands)
        return opener if opener and self._played[state.place, opener] < _MOST_OPENINGS else None
