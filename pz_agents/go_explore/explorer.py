"""Plays one training episode by the graph: back to a goal, and on from there."""

import zlib
from collections.abc import Sequence

import numpy as np

from pz_agents.acting.actor import Position
from pz_agents.go_explore.adventure_edits import ReplanningFollower
from pz_agents.go_explore.adventure_knowledge import AdventureExperience
from pz_agents.go_explore.adventure_values import AdventureValues
from pz_agents.go_explore.counters import hide_counters
from pz_agents.go_explore.goal_selection import Return, choose_return
from pz_agents.go_explore.graph import StateGraph
from pz_agents.go_explore.novelty import NOVEL
from pz_agents.go_explore.paths import Follower
from pz_agents.go_explore.states import ExtendedState, KeyedState, News, State
from pz_agents.go_explore.values import ActionValues
from pz_agents.go_explore.visits import Ending, Visit
from pz_agents.search.tree import Floats
from pz_agents.unizero.sections import ExploreSettings
from pz_envs.catalog import find, find_family

HORIZON = 50
"""Turns by which an episode may be longer than the best path, as in XTX (Tuyls et al., 2022)."""


def has_rooms(env: str) -> bool:
    """Return whether an environment is a text adventure, which prints headings of rooms."""
    return find_family(find(env).family).has_rooms


def state_of(position: Position, *, by_room: bool, counters: Sequence[str] = ()) -> State:
    """Return a position's state. Places of tasks with different instructions are different.

    A place that is the whole text ignores the numbers that ``counters`` names.
    """
    prior_input = position.prior_input
    task = zlib.crc32(prior_input.instruction.encode())
    if offer := prior_input.offer:
        place = f"{task:08x} {offer.place}"
        return KeyedState(place, position.score, prior_input.commands, offer.key, offer.listed)
    place = (by_room and position.room) or hide_counters(prior_input.observation, counters)
    if position.unlisted:
        listed = len(prior_input.commands) - position.unlisted
        return ExtendedState(f"{task:08x} {place}", position.score, prior_input.commands, listed)
    return State(f"{task:08x} {place}", position.score, prior_input.commands)


class Explorer:
    """One episode, which it records in the graph.

    Args:
        turns: the most that the episode may take.
        by_room: the game's places are its rooms.
        returns: False explores from the first state.

    Attributes:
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
        returns: bool = True,
    ) -> None:
        self._graph, self._known = graph, graph.known
        self._patience, self._by_room = settings.patience, by_room
        self._counters = graph.counters.found
        start = state_of(position, by_room=by_room, counters=self._counters)
        self.is_new = start not in graph.goals
        chosen = choose_return(graph, settings, start, turns, random) if returns else Return([], [])
        moves, self._path, edit = chosen
        self._visit = Visit(None, "", start, position.state, edit=edit)
        graph.add(self._visit)
        self._values: ActionValues
        if isinstance(known := graph.known, AdventureExperience):
            self._values = AdventureValues(known, start, random, seeks_known=not chosen.is_direct)
            self._follower = ReplanningFollower(moves, known) if edit else Follower(moves)
        else:
            self._values = ActionValues(known, start, seeks_known=not chosen.is_direct)
            self._follower = Follower(moves)
        self._news = News()
        self._news.read(start)
        best = graph.last_reward(start)
        self._limit = max(best.depth if best else 0, len(moves)) + HORIZON
        self._limit = max(self._limit, turns if settings.adventure_rules else settings.grow_to)
        self._dull_turns = 0
        self.recorded_command = self._follower.command(start)

    @property
    def is_spent(self) -> bool:
        """Whether the episode has long had no reward and no novel try, or is past its horizon."""
        is_long = self._visit.depth >= self._limit and self._dull_turns > self._patience // 4
        return not self.is_new and (self._dull_turns >= self._patience or is_long)

    def arrive(self, position: Position, command: str, *, terminated: bool, won: bool) -> None:
        """Record where ``command`` led."""
        origin = self._visit.state
        state = state_of(position, by_room=self._by_room, counters=self._counters)
        ending: Ending = ""
        if terminated:
            ending = "end" if won or state.score > origin.score else "death"
        opened = not ending and self._news.read(state) and state.place == origin.place
        is_useful = (
            self.recorded_command is not None
            or state.score > self._visit.peak
            or self._known.untried_novelty(origin, command) >= NOVEL
        )
        self._dull_turns = 0 if is_useful else self._dull_turns + 1
        missed = self._follow(state, ending) if self.recorded_command else None
        self._visit = Visit(self._visit, command, state, position.state, ending, opened, missed)
        self._graph.add(self._visit)
        if self._visit.reward:
            self._limit = max(self._limit, self._visit.depth + HORIZON)
        self._values.arrive(command, state)

    def wants_advice(self) -> bool:
        """Return whether a command here has others beside it, and neither a try nor advice."""
        state = self._visit.state
        listed = [self._known.outcomes(state, command) for command in state.commands]
        return len(listed) > 1 and any(not x.tries and x.advice is None for x in listed)

    def advise(self, advice: Sequence[float]) -> None:
        """Record each command's probability under the language model, relative to uniform."""
        self._graph.advise(self._visit, advice)

    def is_deadly(self, command: str) -> bool:
        """Return whether a command has killed the player here every time."""
        outcomes = self._known.outcomes(self._visit.state, command)
        return 0 < outcomes.deaths == outcomes.tries

    def explore(self, random: np.random.Generator) -> str:
        """Draw a command that explores."""
        return self._values.draw(random)

    def novelty(self) -> Floats:
        """Return the weights [A] by which ``explore`` draws a command."""
        return self._values.novelty()

    def _follow(self, state: State, ending: Ending) -> Visit | None:
        """Go on with the return; where it fails, return the recorded visit that it missed."""
        follower = self._follower
        self.recorded_command = None if ending else follower.command(state)
        is_cut_short = ending and follower.played < len(self._path) - 1
        has_failed = ending == "death" or is_cut_short or follower.is_lost
        return self._path[follower.played] if has_failed and self._path else None
