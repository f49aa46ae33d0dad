"""The actors of the preset `exploring`. Both change only the root of the tree search."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

import numpy as np

from pz_agents.acting.actor import Choice, Position, PriorActor, find_idle
from pz_agents.acting.root_prior import RootPrior
from pz_agents.go_explore.actor import GraphActor
from pz_agents.go_explore.explorer import state_of
from pz_agents.go_explore.graph import StateGraph
from pz_agents.go_explore.states import State
from pz_agents.latent.method import Root, SearchActor
from pz_agents.latent.settings import LatentSettings
from pz_agents.search.mcts import add_noise, softmax
from pz_envs.catalog import find_family

_CONCENTRATION = 1.0
"""Sum of the parameters of the Dirichlet noise."""
_VALUE_SHARE = 0.2
"""A bonus grows with this share of the root's value, as the errors of its Q-values do."""
_DOUBT = 0.1
"""Share of the uniform distribution in a prior, so that it rules out no command."""
_IDLE_FACTOR = 0.01
"""On the chance of a proposal that has changed nothing in this state."""
_NATS_PER_LOOP = 3.0
_MOVE, _STAY = 0.5, 0.125
"""What a command counts towards a loop: if it changed the state, and if not, as a missed blow."""


class ExploringActor(GraphActor, PriorActor):
    """Returns to a recorded state. From there the search plays, with novelty at its root."""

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
        self._search, self._settings, self._section = search, settings, settings.exploring

    @property
    def commands(self) -> tuple[int, ...]:
        """The commands that its searches know."""
        return self._search.commands

    def choose(
        self, positions: Sequence[Position], streams: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Return the next command of each return, and search for the others."""
        choices = {
            number: self._choice(position, command)
            for number, position in enumerate(positions)
            if (command := self._explorers[position.slot].recorded_command)
        }
        if choices:
            self._search.watch([positions[number] for number in choices])
        rest = [number for number in range(len(positions)) if number not in choices]
        searched = self._search.search(
            [positions[number] for number in rest],
            [streams[number] for number in rest],
            self._add_novelty if self._section.novelty else None,
        )
        choices.update(zip(rest, searched, strict=True))
        return [choices[number] for number in range(len(positions))]

    def _add_novelty(self, position: Position, root: Root, stream: np.random.Generator) -> Root:
        """Return the root with noise and a bonus for novel commands that the prior likes."""
        settings, explorer = self._settings, self._explorers[position.slot]
        if explorer.is_new and len(self._graph.goals) > 1:
            # In a new task every command is novel, and a bonus would only overrule the network.
            return root._replace(prior=add_noise(root.prior, stream, settings.root))
        advice = np.ones(len(root.prior))
        if root.scores is not None:
            liking = softmax(root.scores, settings.root.temperature) * len(advice)
            advice = _DOUBT + (1 - _DOUBT) * liking
        damping = _IDLE_FACTOR ** find_idle(position.moment)
        novelty = explorer.chances(damping * advice**self._section.prior_power)
        noise = stream.dirichlet(_CONCENTRATION * novelty + 1e-6)
        return root._replace(
            prior=root.prior + settings.root.noise_weight * (noise - root.prior),
            bonus=self._section.bonus
            * _unit(root, settings)
            * (novelty / novelty.max()) ** (1 / 3),
        )


class LoopAvoidingActor(PriorActor):
    """Plays by the search, with a penalty on commands that the episode has repeated in a state.

    It remembers nothing of other episodes.
    """

    def __init__(
        self, search: SearchActor, settings: LatentSettings, slots: int, prior: RootPrior | None
    ) -> None:
        super().__init__(search.texts, settings, slots, prior)
        self._search, self._settings = search, settings
        self._states: dict[int, State] = {}
        self._loops: dict[int, defaultdict[tuple[State, int], float]] = {}

    def choose(
        self, positions: Sequence[Position], streams: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Count the commands that led here, and search from all positions."""
        for position in positions:
            by_room = find_family(position.moment.game.family).has_rooms
            slot, state = position.slot, state_of(position, by_room=by_room)
            if position.before is None:
                self._loops[slot] = defaultdict(float)
            else:
                origin = self._states[slot]
                self._loops[slot][origin, position.before] += _STAY if state == origin else _MOVE
            self._states[slot] = state
        return self._search.search(positions, streams, self._penalise_loops)

    def _penalise_loops(self, position: Position, root: Root, stream: np.random.Generator) -> Root:
        if root.value < self._settings.search.value_floor / 2:
            return root  # no reward is expected, and a loop is safer than the unknown
        counts, state = self._loops[position.slot], self._states[position.slot]
        loops = np.floor([counts.get((state, command), 0) for command in position.commands])
        return root._replace(
            prior=softmax(np.log(root.prior + 1e-4) - _NATS_PER_LOOP * loops),
            bonus=-_unit(root, self._settings) * loops / 2,
        )


def _unit(root: Root, settings: LatentSettings) -> float:
    """Return the scale of a bonus at this root, in units of reward."""
    return settings.search.value_floor + _VALUE_SHARE * abs(root.value)
