"""Edited paths under `adventure_rules`: they change less, and are planned anew where they fail."""

from collections.abc import Sequence
from functools import partial

from pz_agents.go_explore.adventure_knowledge import AdventureExperience
from pz_agents.go_explore.edits import Editor, find_walks, plan_move
from pz_agents.go_explore.paths import Follower, Move, moves_of
from pz_agents.go_explore.states import State, is_dark
from pz_agents.go_explore.visits import Visit

_WHOLE_SHARE = 0.15
"""Of the first tries to shorten a path, those that edit all of it."""
_SPARE_TURNS, _SPARE_FACTOR = 4, 1.15
"""A path's beginning stays as it is while it is at most so much longer than its edit."""
_MOST_PLANS = 12


class AdventureEditor(Editor):
    """Mostly edits only the end of a path. With a fixed seed, any change alters all later luck."""

    _known: AdventureExperience

    def shortened(self, goal: Visit, fixed: int) -> list[Move]:
        """Return a path to a visit without idle moves after the first ``fixed`` ones, or more."""
        if fixed or self._random.random() < _WHOLE_SHARE:
            return super().shortened(goal, fixed)
        keys, place, turns, kept, depth = self._trimmed(goal, 0), self._start, 0, 0, 0
        for count, key in enumerate(keys, 1):
            if key.depth:
                place, turns = key.target, turns + len(self._walk(place, key) or ()) + 1
                if key.depth <= _SPARE_TURNS + _SPARE_FACTOR * turns:
                    kept, depth = count, key.depth
        path = goal.path()[: depth + 1]
        return moves_of(path) + self._moves(keys[kept:], path[-1].state.place)

    def _may_help(self, path: Sequence[Visit], turn: int) -> bool:
        """Also keep the dropping of a thing for good, which may have made room for another."""
        lost = path[turn - 1].state.held - path[turn].state.held - path[-1].state.held
        makes_room = self._known.has_load_limit and path[turn].command.startswith("drop ")
        return bool(makes_room and lost) or super()._may_help(path, turn)


class ReplanningFollower(Follower):
    """Plays an edited path. Where that fails, it opens the way or walks to a later key move."""

    def __init__(self, moves: Sequence[Move], known: AdventureExperience) -> None:
        super().__init__(moves)
        self._known, self._plans = known, 0

    def command(self, state: State) -> str | None:
        """Return the next command; None from the path's end on, and once no plan helps."""
        command = super().command(state)
        if self.is_lost and self._plans < _MOST_PLANS and (plan := self._plan(state)):
            self._plans += 1
            self._moves, self.is_lost = [*self._moves[: self.played], *plan], False
            return super().command(state)
        return command

    def _plan(self, state: State) -> list[Move] | None:
        """Return moves from a state on, with the remaining key moves that it can reach."""
        rest = self._moves[self.played :]
        wanted, command = rest[0]
        if wanted.place == state.place:
            opener = self._known.find_opener(state.place, command, state.commands)
            if opener and all(opener != last for _, last in self._moves[: self.played][-2:]):
                return [plan_move(state.place, opener), *rest]
        walks = find_walks(state.place, partial(self._safe_exits, state))
        for number, (at, command) in enumerate(rest):
            is_here = at.place == state.place and command in state.commands
            if at.commands and (is_here or walks.get(at.place)):
                return [*walks[at.place], *rest[number:]]
        return None

    def _safe_exits(self, state: State, place: str) -> dict[str, str]:
        """Return the targets of a place's exits that are usually safe, and open if it is here."""
        known = self._known.places
        return {
            command: outcomes.target
            for command, outcomes in (known[place].exits.items() if place in known else ())
            if place != state.place or command in state.commands
            if outcomes.safety > 0.5 and not is_dark(outcomes.target)
        }
