"""Plays one training episode by the graph: back to a promising state, and on from there.

While exploring, a command is worth playing if it is untried in its place, if it has paid or opened
something in other episodes and not yet in this one, or if it leads towards such a command. Commands
that have killed the player are avoided.
"""

from __future__ import annotations

import zlib
from collections import Counter, deque

import numpy as np

from pz_agents.search.tree import Floats
from pz_agents.unizero.actor import Position
from pz_agents.unizero.frontier.graph import Outcomes, StateGraph
from pz_agents.unizero.frontier.settings import ExploreSettings
from pz_agents.unizero.frontier.visits import Ending, State, Visit
from pz_agents.unizero.frontier.ways import Follower, moves_of, without_loops
from pz_envs.catalog import find

_FAMILIES_WITH_ROOMS = ("jericho", "textworld")
_FEWEST_TURNS = 10
"""Turns to explore that a return must leave."""
_REWARD = 2.0
"""Worth of a known reward that the episode has not taken; an untried command has at most 1."""
_OPENING = 0.5
_FLOOR = 0.003
_DOUBT = 0.3
"""Counts as so many harmless tries of a command: a death may be luck, or for want of a tool."""
_DISCOUNT = 0.8
"""Factor on a command's worth for each move that it is away."""
_GREED = 3.0
"""Commands are drawn by their worth to this power."""


def has_rooms(env: str) -> bool:
    """Return whether an environment is a text adventure, which prints headings of rooms."""
    return find(env).family in _FAMILIES_WITH_ROOMS


def state_of(position: Position, *, by_room: bool) -> State:
    """Return a position's state. Places of tasks with different instructions are different."""
    moment = position.moment
    place = (by_room and position.room) or moment.observation
    task = zlib.crc32(moment.instruction.encode())
    return State(f"{task:08x} {place}", position.score, moment.commands)


class Explorer:
    """One episode, which it records in the graph.

    Args:
        turns: the most that the episode may take.
        by_room: the game's places are its rooms.

    Attributes:
        turns: how many of them it takes.
        recorded_command: the next command of the return; None once that is over.
        is_new: no episode has begun in this state before.
    """

    def __init__(
        self,
        graph: StateGraph,
        settings: ExploreSettings,
        position: Position,
        turns: int,
        random: np.random.Generator,
        *,
        by_room: bool,
    ) -> None:
        self._graph, self._settings, self._by_room = graph, settings, by_room
        start = state_of(position, by_room=by_room)
        self.is_new = start not in graph.goals
        self._visit = Visit(None, "", start, position.state)
        graph.add(self._visit)
        self._seen = set(start.commands)
        self._listed = {start.place: start.commands}
        self._played: Counter[tuple[str, str]] = Counter()
        self._taken: set[str] = set()
        self._prior: dict[tuple[str, str], float] = {}
        self._place_worth: dict[str, float] = {}
        goal = self._choose_goal(turns - _FEWEST_TURNS, random)
        self._way = goal.way()
        moves = moves_of(self._way)
        shorter = without_loops(moves, goal.state)
        # Where the shorter way works, it replaces the recorded one. Else that one is not to blame.
        if len(shorter) < len(moves) and random.random() < 0.5:
            moves, self._way = shorter, []
        self._follower = Follower(moves)
        self.recorded_command = self._follower.command(start)
        self.turns = turns if self.is_new else min(turns, len(moves) + settings.explore_turns)

    def arrive(self, position: Position, command: str, *, terminated: bool, won: bool) -> None:
        """Record where ``command`` led."""
        origin, state = self._visit.state, state_of(position, by_room=self._by_room)
        ending: Ending = ""
        if terminated:
            ending = "end" if won or state.score > origin.score else "death"
        stayed = state.place == origin.place
        opened = stayed and not ending and not self._seen.issuperset(state.commands)
        missed = self._follow(state, ending) if self.recorded_command else None
        self._visit = Visit(self._visit, command, state, position.state, ending, opened, missed)
        self._graph.add(self._visit)
        self._seen.update(state.commands)
        self._listed[state.place] = state.commands
        self._played[origin.place, command] += 1
        self._taken.add(command if stayed else state.place)
        self._place_worth.pop(origin.place, None)

    def has_choice(self) -> bool:
        """Return whether a command here is untried and has others beside it."""
        state = self._visit.state
        outcomes = self._graph.outcomes[state.place]
        return len(state.commands) > 1 and not all(outcomes[c].tries for c in state.commands)

    def is_deadly(self, command: str) -> bool:
        """Return whether a command has killed the player here every time."""
        outcomes = self._graph.outcomes[self._visit.state.place][command]
        return 0 < outcomes.deaths == outcomes.tries

    def explore(self, random: np.random.Generator, factors: Floats | None = None) -> str:
        """Draw a command; ``factors`` scale the worth of the untried ones, in this episode."""
        place, _, commands = self._visit.state
        if factors is not None:
            self._prior |= {(place, c): float(f) for c, f in zip(commands, factors, strict=True)}
        outcomes, beyond = self._graph.outcomes[place], self._worth_beyond()
        worth = np.array(
            [
                max(self._worth(place, command), beyond.get(command, 0.0))
                / (1 + self._played[place, command]) ** 0.5
                * _safety(outcomes[command])
                for command in commands
            ]
        )
        return commands[_draw(worth**_GREED, random)]

    def _follow(self, state: State, ending: Ending) -> Visit | None:
        """Go on with the return; where it fails, return the recorded visit that it missed."""
        follower = self._follower
        self.recorded_command = None if ending else follower.command(state)
        has_failed = ending == "death" or follower.is_lost
        return self._way[follower.played] if has_failed and self._way else None

    def _choose_goal(self, most_turns: int, random: np.random.Generator) -> Visit:
        """Draw a score, high ones more often, and then a place that has much left to try."""
        graph = self._graph
        levels = [
            {visit: visit.chance() for visit in goals.values() if visit.depth <= most_turns}
            for _, goals in sorted(graph.goals[self._visit.start].items(), reverse=True)
        ]
        levels = [visits for visits in levels if visits]
        if not levels:
            return self._visit
        chances = np.array([max(visits.values()) for visits in levels])
        left = np.cumprod([1.0, *(1 - self._settings.top_share * chances[:-1])])
        visits = levels[_draw(left * chances, random)]
        weights = [
            self._untried_worth(visit.state)
            * chance
            / graph.arrivals[visit.state.score, visit.state.place] ** 0.5
            / (_FEWEST_TURNS + visit.depth)
            for visit, chance in visits.items()
        ]
        return list(visits)[_draw(np.array(weights), random)]

    def _untried_worth(self, state: State) -> float:
        outcomes = self._graph.outcomes[state.place]
        return 0.1 + sum(self._graph.promise(c) for c in state.commands if not outcomes[c].tries)

    def _worth(self, place: str, command: str) -> float:
        """Return what it is worth to play a command in a place, apart from where it leads."""
        outcomes = self._graph.outcomes[place][command]
        worth = self._graph.promise(command) / (1 + outcomes.tries) ** 2
        if not outcomes.tries:
            return max(worth * self._prior.get((place, command), 1.0), _FLOOR)
        if not self._played[place, command] and (outcomes.target or command) not in self._taken:
            worth += (
                _REWARD * bool(outcomes.rewards) + _OPENING * outcomes.openings / outcomes.tries
            )
        return max(worth, _FLOOR)

    def _worth_in(self, place: str) -> float:
        """Return the worth of the best command of another place."""
        if place not in self._place_worth:
            outcomes = self._graph.outcomes[place]
            self._place_worth[place] = max(
                self._worth(place, command) * _safety(outcomes[command])
                for command in self._listed.get(place, outcomes)
            )
        return self._place_worth[place]

    def _worth_beyond(self) -> dict[str, float]:
        """Return, for each exit of this place, the worth of the best place behind it."""
        here = self._visit.state.place
        reached = {here}
        queue = deque([(here, "", 1.0)])
        worth: dict[str, float] = {}
        while queue:
            place, first, factor = queue.popleft()
            listed = self._listed.get(place)
            for command, outcomes in self._graph.exits[place].items():
                target = outcomes.target
                if target is None or target in reached or (listed and command not in listed):
                    continue
                reached.add(target)
                exit_, further = first or command, factor * _DISCOUNT * _safety(outcomes)
                worth[exit_] = max(worth.get(exit_, 0.0), further * self._worth_in(target))
                queue.append((target, exit_, further))
        return worth


def _safety(outcomes: Outcomes) -> float:
    """Return a factor that is 1 for a command that never killed, and near 0 if it always did."""
    return (outcomes.tries - outcomes.deaths + _DOUBT) / (outcomes.tries + _DOUBT)


def _draw(weights: Floats, random: np.random.Generator) -> int:
    return int(random.choice(len(weights), p=weights / weights.sum()))
