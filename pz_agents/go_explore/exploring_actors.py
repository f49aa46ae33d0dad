"""The actors of the preset `exploring`. Both only supply numbers to the search's root."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from pz_agents.acting.actor import Choice, Position, PriorActor
from pz_agents.acting.root_prior import RootPrior
from pz_agents.go_explore.actor import GraphActor
from pz_agents.go_explore.explorer import HORIZON, state_of
from pz_agents.go_explore.graph import StateGraph
from pz_agents.go_explore.states import State
from pz_agents.unizero.base_method import GraphCounts, SearchActor
from pz_agents.unizero.settings import LatentSettings
from pz_envs.catalog import find_family

_MOVE, _STAY = 0.5, 0.125
"""What a command counts towards a loop: if it changed the state, and if not, as a missed blow."""


class ExploringActor(GraphActor, PriorActor):
    """Returns to a recorded state. From there the search plays, with novelty at its root.

    A prior begins the first episode alone, so the graph has its route.
    """

    def __init__(
        self,
        search: SearchActor,
        settings: LatentSettings,
        env: str,
        graph: StateGraph,
        prior: RootPrior | None,
    ) -> None:
        assert settings.exploring is not None
        PriorActor.__init__(self, search.texts, settings, settings.slots, prior)
        self.use_graph(graph, settings.exploring, env, returns=settings.exploring.returns)
        self._search, self._section = search, settings.exploring
        self._prior_turns: dict[int, int] = {}  # by slot, the turn up to which the prior plays

    @property
    def commands(self) -> tuple[int, ...]:
        """The commands that its searches know."""
        return self._search.commands

    def begin(self, position: Position, turns: int, rng: np.random.Generator) -> None:
        """Choose where the episode returns to, or give it to the prior."""
        super().begin(position, turns, rng)
        is_first = self._explorers[position.slot].is_new and len(self._graph.goals) == 1
        is_by_prior = is_first and self._prior is not None
        self._prior_turns[position.slot] = self.turn_limit if is_by_prior else 0

    def choose(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Return the next command of the prior and of each return, and search for the others."""
        choices = self._follow_prior(positions, rngs) | {
            number: self._choice(position, command)
            for number, position in enumerate(positions)
            if (command := self._explorers[position.slot].recorded_command)
        }
        if choices:
            self._search.watch([positions[number] for number in choices])
        rest = [number for number in range(len(positions)) if number not in choices]
        searched = self._search.search(
            [positions[number] for number in rest],
            [rngs[number] for number in rest],
            [self._measure_novelty(positions[number]) for number in rest],
        )
        choices.update(zip(rest, searched, strict=True))
        return [choices[number] for number in range(len(positions))]

    def _follow_prior(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> dict[int, Choice]:
        """Return the prior's favourite by the index of each position in which it plays alone."""
        choices = {}
        for number, (position, rng) in enumerate(zip(positions, rngs, strict=True)):
            turn, limit = position.prior_input.turn, self._prior_turns[position.slot]
            if 0 < turn <= limit:
                *_, gain = self._past[position.slot][-1]
                if gain > 0:  # it extends the prior's turns, as it does those of an evaluation
                    limit = self._prior_turns[position.slot] = max(limit, turn + HORIZON)
            if turn < limit:
                [choice] = PriorActor.choose(self, [position], [rng])
                choices[number] = replace(choice, policy=np.zeros(len(position.commands)))
        return choices

    def _measure_novelty(self, position: Position) -> GraphCounts:
        explorer = self._explorers[position.slot]
        # In a new task every command is novel, and a bonus would only overrule the network.
        is_new_task = explorer.is_new and len(self._graph.goals) > 1
        if is_new_task or not self._section.novelty:
            return GraphCounts()
        return GraphCounts(novelty=explorer.novelty())


class LoopAvoidingActor(PriorActor):
    """Plays by the search, with a penalty on commands that the episode has repeated in a state.

    It remembers nothing of other episodes.
    """

    def __init__(
        self, search: SearchActor, settings: LatentSettings, slots: int, prior: RootPrior | None
    ) -> None:
        super().__init__(search.texts, settings, slots, prior)
        self._search = search
        self._states: dict[int, State] = {}
        self._loops: dict[int, defaultdict[tuple[State, int], float]] = {}

    def choose(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Count the commands that led here, and search from all positions."""
        for position in positions:
            by_room = find_family(position.prior_input.game.family).has_rooms
            slot, state = position.slot, state_of(position, by_room=by_room)
            if position.before is None:
                self._loops[slot] = defaultdict(float)
            else:
                origin = self._states[slot]
                self._loops[slot][origin, position.before] += _STAY if state == origin else _MOVE
            self._states[slot] = state
        return self._search.search(positions, rngs, list(map(self._count_loops, positions)))

    def _count_loops(self, position: Position) -> GraphCounts:
        counts, state = self._loops[position.slot], self._states[position.slot]
        loops = [counts.get((state, command), 0) for command in position.commands]
        return GraphCounts(loops=np.floor(loops))
