"""Plays the training episodes of `frontier`: the graph returns and explores, the search helps."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from pz_agents.acting.actor import BaseActor, Choice, Position, prior_metrics
from pz_agents.go_explore.explorer import Explorer, has_rooms
from pz_agents.go_explore.graph import StateGraph
from pz_agents.go_explore.settings import ExploreSettings
from pz_agents.search.mcts import softmax
from pz_agents.unizero.actor import Actor
from pz_agents.unizero.settings import UniZeroSettings
from pz_agents.worldmodel.network import WorldModel
from pz_agents.worldmodel.texts import Texts


class GraphActor(BaseActor):
    """Plays by the graph alone, with an ``Explorer`` for each episode."""

    def use_graph(self, graph: StateGraph, settings: ExploreSettings, env: str) -> None:
        """Set the graph that episodes of the environment ``env`` read and add to."""
        self._graph, self._exploring, self._by_room = graph, settings, has_rooms(env)
        self._explorers: dict[int, Explorer] = {}

    def begin(self, position: Position, turns: int, stream: np.random.Generator) -> None:
        """Choose where the episode returns to."""
        explorer = Explorer(
            self._graph, self._exploring, position, turns, stream, by_room=self._by_room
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
        self, positions: Sequence[Position], streams: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Return the next command of each return, or one that explores."""
        explorers = [self._explorers[position.slot] for position in positions]
        return [
            self._choice(position, explorer.recorded_command or explorer.explore(stream))
            for position, explorer, stream in zip(positions, explorers, streams, strict=True)
        ]

    def _choice(self, position: Position, command: str) -> Choice:
        """Return a choice that gives the policy no target."""
        return Choice(self._texts.intern(command), np.zeros(len(position.commands)), 0.0)


class FrontierActor(GraphActor, Actor):
    """Lets the search play some episodes after their return, and a prior guide the exploration.

    Neither is asked on a recorded path. ``kwargs`` are those of ``Actor``.
    """

    def __init__(
        self,
        model: WorldModel,
        texts: Texts,
        settings: UniZeroSettings,
        env: str,
        graph: StateGraph,
        **kwargs: Any,
    ) -> None:
        assert settings.frontier is not None
        Actor.__init__(self, model, texts, settings, slots=settings.slots, **kwargs)
        self.use_graph(graph, settings.frontier, env)
        self._frontier = settings.frontier
        self._searches = [False] * settings.slots

    def begin(self, position: Position, turns: int, stream: np.random.Generator) -> None:
        """Also decide whether the search plays this episode."""
        super().begin(position, turns, stream)
        is_drawn = stream.random() < self._frontier.search_share
        self._searches[position.slot] = is_drawn or self._explorers[position.slot].is_new

    def choose(
        self, positions: Sequence[Position], streams: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Return the next command of each return, or one that is searched or explores."""
        stream_of = {p.slot: stream for p, stream in zip(positions, streams, strict=True)}
        choices: dict[int, Choice] = {}
        for position in positions:
            if command := self._explorers[position.slot].recorded_command:
                choices[position.slot] = self._choice(position, command)
        if returning := [p for p in positions if p.slot in choices and self._searches[p.slot]]:
            self.watch(returning)
        searched = [p for p in positions if p.slot not in choices and self._searches[p.slot]]
        found = Actor.choose(self, searched, [stream_of[p.slot] for p in searched])
        for position, choice in zip(searched, found, strict=True):
            if not self._explorers[position.slot].is_deadly(self._texts.string(choice.command)):
                choices[position.slot] = choice
        rest = [position for position in positions if position.slot not in choices]
        asked = [position for position in rest if self._explorers[position.slot].wants_advice()]
        answers = self.ask_prior(asked, [stream_of[position.slot] for position in asked])
        opinions = {p.slot: opinion for p, opinion in zip(asked, answers, strict=True)}
        for position in rest:
            slot, opinion = position.slot, opinions.get(position.slot)
            if opinion is not None and (scores := opinion.scores) is not None:
                self._explorers[slot].advise((softmax(scores) * len(scores)).tolist())
            command = self._explorers[slot].explore(stream_of[slot])
            statistics = prior_metrics(opinion, None) if opinion else {}
            choices[slot] = replace(self._choice(position, command), statistics=statistics)
        return [choices[position.slot] for position in positions]
