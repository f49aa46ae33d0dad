"""The values of commands, by which an episode explores after its return.

A command has value if it is untried in its place, if it has earned a reward or opened something in
other episodes and not yet in this one, or if it leads towards such a command. It is drawn in
proportion to ``share * (value * safety / sqrt(1 + repeats)) ** 3``.
"""

from collections import Counter, deque
from collections.abc import Iterator

import numpy as np

from pz_agents.go_explore.experience import Experience
from pz_agents.go_explore.states import State, is_dark
from pz_agents.search.tree import Floats

REWARD = 1.0
"""Value of a known reward that the episode has not taken; an untried command has at most 1."""
OPENING = 0.5
"""Value of a known opening, and of taking back a thing that was put down."""
_STALE = 4
"""After so many episodes have made an opening, its value is half."""
BRINGING = 0.08
"""Value of a place for a held thing that was never there, for up to two things."""
FLOOR = 0.003
_IDLE_TRY = 0.2
"""Weight of a try that changed nothing in sight: a blow may need repeating."""
_MOVE = 0.6
"""A distant place has ``value / (1 + _MOVE * distance)``."""
_GREED = 3.0
"""Commands are drawn by their value to this power."""
_TAKING = 0.8
"""Chance of taking a thing along before leaving its place."""
_MAX_DROPS = 3
"""Things that an episode drops to make room for one that a found command may have uncovered."""


class ActionValues:
    """The values of commands to one episode, which begins in ``start``.

    Without ``seeks_known``, known rewards and openings have no value.
    """

    def __init__(self, known: Experience, start: State, *, seeks_known: bool = True) -> None:
        self._seeks_known = seeks_known
        self._known, self._state = known, start
        self._last_in = {start.place: start}
        self._played: Counter[tuple[str, str]] = Counter()
        self._done: set[str] = set()
        self._put_down: set[str] = set()
        self._drops_left = 0
        self._of_places: dict[str, float] = {}

    def arrive(self, command: str, state: State) -> None:
        """Note where a command led."""
        origin, stayed = self._state, state.place == self._state.place
        self._state = self._last_in[state.place] = state
        self._played[origin.place, command] += 1
        if state != origin:
            self._done.add(command if stayed else state.place)
        if stayed and state.score == origin.score and not self._drops_left:
            self._put_down |= origin.held
        self._put_down -= state.held
        self._of_places.pop(origin.place, None)
        self._drops_left = self._count_drops(origin, command)

    def _count_drops(self, origin: State, command: str) -> int:
        """Return how many things to drop at most, after ``command`` was played in ``origin``.

        A found command has an effect. If the list shows none, it may have uncovered a thing that
        a player with full hands cannot take.
        """
        state = self._state
        if state.lying or state.place != origin.place:
            return 0
        is_first = self._played[origin.place, command] == 1
        if is_first and command in origin.unlisted and state == origin:
            return _MAX_DROPS
        return max(self._drops_left - 1, 0)

    def draw(self, random: np.random.Generator) -> str:
        """Draw a command of the present state."""
        drawn, left = self._state.commands[draw(self._weights(), random)], self._left_lying()
        leaves = self._known.outcomes(self._state, drawn).target
        return left if left and leaves and random.random() < _TAKING else drawn

    def novelty(self) -> Floats:
        """Return the weights [A] by which ``draw`` draws a command."""
        weights, commands = self._weights(), self._state.commands
        if left := self._left_lying():
            leaves = [bool(self._known.outcomes(self._state, c).target) for c in commands]
            moved = _TAKING * weights * leaves
            weights -= moved
            weights[commands.index(left)] += moved.sum()
        return weights

    def _weights(self) -> Floats:
        place, _, commands = self._state
        outcomes, beyond = self._known.places[place].outcomes, self._beyond()
        values = [
            max(self._of(place, command), beyond.get(command, 0.0))
            / (1 + self._played[place, command]) ** 0.5
            * self._known.novelty.safety(outcomes[command])
            for command in commands
        ]
        shares = np.array([self._share(command) for command in commands])
        return np.asarray(shares * np.array(values) ** _GREED)

    def _share(self, command: str) -> float:
        return self._state.shares[command]

    def _left_lying(self) -> str | None:
        """Return a command that takes a thing along before the player leaves."""
        return next(self._list_takings(), None)

    def _list_takings(self) -> Iterator[str]:
        """Yield the commands that usually get a new thing here, and that the episode has left."""
        place, _, commands = self._state
        outcomes = self._known.places[place].outcomes
        takings = (c for c in commands if 2 * outcomes[c].takings > outcomes[c].tries)
        return (c for c in takings if c not in self._done and not self._played[place, c])

    def _of(self, place: str, command: str) -> float:
        """Return the value of playing a command in a place, apart from where it leads."""
        known, state = self._known, self._last_in.get(place)
        outcomes, repeats = known.places[place].outcomes[command], 1 + self._played[place, command]
        value = known.novelty(outcomes)
        if outcomes.tries and not (state and known.is_untried(state, command)):
            tries = outcomes.tries - (1 - _IDLE_TRY) * outcomes.idles - outcomes.deaths / 2
            # What has only led into darkness may lead further with a light.
            value /= (1 + tries) ** (1 if is_dark(outcomes.target) and not outcomes.strays else 2)
        if self._seeks_known and outcomes.tries and (outcomes.target or command) not in self._done:
            opening = OPENING / (1 + outcomes.openings / _STALE) if outcomes.openings else 0.0
            value += (REWARD * outcomes.rewards / len(outcomes.episodes) + opening) / repeats
        if state and any(state.lying.get(thing) == command for thing in self._put_down):
            value += OPENING / repeats**2
        if outcomes.is_unlisted and repeats == 1:
            value += OPENING / (1 + len(outcomes.episodes))
        if self._drops_left and place == self._state.place:
            verb, _, thing = command.partition(" ")
            if verb == "drop" and thing in self._state.held:
                value += REWARD
        return max(value, FLOOR)

    def _of_place(self, name: str) -> float:
        """Return the value of going to another place: mostly that of its best command."""
        place, state = self._known.places[name], self._last_in.get(name)
        if name not in self._of_places:
            self._of_places[name] = max(
                self._of(name, command)
                * self._known.novelty.safety(outcomes)
                * (1.0 if state else outcomes.presence)
                for command, outcomes in place.outcomes.items()
                if state is None or command in state.commands
            )
        return max(self._of_places[name], self._of_visit(name))

    def _of_visit(self, name: str) -> float:
        """Return the value of going to another place for commands that it has not admitted yet."""
        return self._of_bringing(name, self._state.held)

    def _of_bringing(self, name: str, held: frozenset[str]) -> float:
        return BRINGING * min(len(held - self._known.places[name].brought), 2)

    def _open(self, state: State, command: str) -> str | None:
        """Return what to play for an exit that a state does not admit; None to leave it alone."""
        return None

    def _beyond(self) -> dict[str, float]:
        """Return, for each exit of this place, the value of the best place behind it."""
        reached = {self._state.place}
        queue = deque([(self._state.place, "", 1.0, 1)])
        values: dict[str, float] = {}
        while queue:
            place, first, safety, moves = queue.popleft()
            state = self._last_in.get(place)
            for command, outcomes in self._known.places[place].exits.items():
                target = outcomes.target
                if target in reached or is_dark(target):
                    continue
                way: str | None = command
                if state and command not in state.commands:
                    way = self._open(state, command)
                if way is None:
                    continue
                reached.add(target)
                exit_, further = first or way, safety * outcomes.safety
                there = further * self._of_place(target) / (1 + _MOVE * moves)
                values[exit_] = max(values.get(exit_, 0.0), there)
                queue.append((target, exit_, further, moves + 1))
        return values


def draw(weights: Floats, random: np.random.Generator) -> int:
    """Return an index, with a chance in proportion to its weight."""
    return int(random.choice(len(weights), p=weights / weights.sum()))
