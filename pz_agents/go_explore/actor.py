"""Plays training episodes by the graph: return to a recorded state, then explore."""

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from pz_agents.acting.actor import BaseActor, Choice, Position
from pz_agents.go_explore.explorer import HORIZON, Explorer, has_rooms, state_of
from pz_agents.go_explore.extended_lists import extend_list
from pz_agents.go_explore.graph import StateGraph
from pz_agents.unizero.sections import ExploreSettings
from pz_envs.textenv import TextEnv


class GraphActor(BaseActor):
    """Plays by the graph alone, with an ``Explorer`` for each episode."""

    def use_graph(
        self, graph: StateGraph, settings: ExploreSettings, env: str, *, returns: bool = True
    ) -> None:
        """Set the graph that episodes of the environment ``env`` read and add to."""
        self._graph, self._exploring, self._by_room = graph, settings, has_rooms(env)
        self._returns = returns
        self._explorers: dict[int, Explorer] = {}
        self._envs: dict[int, TextEnv | None] = {}

    @property
    def turn_limit(self) -> int:
        """`max_turns` or, up to `grow_to`, what the best path needs with turns to spare."""
        first, most = super().turn_limit, self._exploring.grow_to
        return first if most <= first else min(max(first, self._graph.route_turns + HORIZON), most)

    @property
    def training_turns(self) -> int:
        """`max_turns`, or `grow_to` if that is more."""
        return max(super().turn_limit, self._exploring.grow_to)

    def note_step(self, slot: int, env: TextEnv | None, reward: float) -> None:
        """Keep the slot's environment, which is asked for missing commands."""
        self._envs[slot] = env

    def position(
        self, slot: int, observation: str, info: Mapping[str, Any], before: int | None
    ) -> Position:
        """Return where a slot is; with `stall_turns`, its list also has the missing commands."""
        position = super().position(slot, observation, info, before)
        env = self._envs.get(slot)
        if not self._exploring.stall_turns or env is None or position.prior_input.offer:
            return position
        if not (self._by_room and position.room and info["admissible_commands"]):
            return position
        missing = self._graph.missing.find(state_of(position, by_room=True), env)
        return extend_list(position, missing, self._texts)

    def begin(self, position: Position, turns: int, rng: np.random.Generator) -> None:
        """Choose where the episode returns to."""
        explorer = Explorer(
            self._graph,
            self._exploring,
            position,
            turns,
            rng,
            by_room=self._by_room,
            returns=self._returns,
        )
        self._explorers[position.slot] = explorer

    def arrive(self, position: Position, *, terminated: bool, won: bool) -> bool:
        """Record the turn in the graph; return whether the episode should go on."""
        assert position.before is not None
        command = self._texts.string(position.before)
        explorer = self._explorers[position.slot]
        explorer.arrive(position, command, terminated=terminated, won=won)
        return not explorer.is_spent

    def choose(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Return the next command of each return, or one that explores."""
        explorers = [self._explorers[position.slot] for position in positions]
        return [
            self._choice(position, explorer.recorded_command or explorer.explore(rng))
            for position, explorer, rng in zip(positions, explorers, rngs, strict=True)
        ]

    def _choice(self, position: Position, command: str) -> Choice:
        """Return a choice that gives the policy no target."""
        return Choice(self._texts.intern(command), np.zeros(len(position.commands)), 0.0)
