"""The preset `frontier`: Go-Explore collects, and a world model imitates the best episodes."""

import itertools
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from pz_agents.acting.actor import BaseActor, Choice, Position, PriorActor, prior_metrics
from pz_agents.acting.root_prior import RootPrior
from pz_agents.go_explore.actor import GraphActor
from pz_agents.go_explore.graph import StateGraph
from pz_agents.go_explore.imitation import best_segments
from pz_agents.go_explore.method import GraphMethod
from pz_agents.search.mcts import softmax
from pz_agents.unizero.base_method import LatentMethod, SearchActor
from pz_agents.unizero.settings import LatentSettings
from pz_agents.worldmodel.network import WorldModel
from pz_agents.worldmodel.replay import Replay
from pz_agents.worldmodel.texts import Texts


class Frontier(GraphMethod):
    """Collects by the graphs, and lets the method ``search`` imitate their best episodes."""

    def __init__(self, search: LatentMethod) -> None:
        assert search.settings.frontier is not None
        self._frontier = search.settings.frontier
        super().__init__(search, self._frontier.prior_power, stops=True)

    def actor(self, model: WorldModel, texts: Texts, **kwargs: Any) -> BaseActor:
        """Return an actor that searches until it has the best score of training."""
        return self._held_out_actor(self._search.actor(model, texts, **kwargs), **kwargs)

    def collecting_actor(
        self, model: WorldModel, texts: Texts, env: str, **kwargs: Any
    ) -> BaseActor:
        """Return an actor that returns and explores."""
        search = self._search.collecting_actor(model, texts, env, **kwargs)
        assert isinstance(search, SearchActor)
        return FrontierActor(search, self.settings, env, self.graphs[env], kwargs.get("prior"))

    def before_updates(self, replay: Replay, texts: Texts) -> None:
        """Give the best episodes their share of every batch."""
        best = [best_segments(graph, texts) for graph in self.graphs.values()]
        replay.favour(list(itertools.chain(*best)), self._frontier.best_share)


class FrontierActor(GraphActor, PriorActor):
    """Lets the search play some episodes after their return, and a prior guide the exploration.

    Neither is asked on a recorded path.
    """

    def __init__(
        self,
        search: SearchActor,
        settings: LatentSettings,
        env: str,
        graph: StateGraph,
        prior: RootPrior | None,
    ) -> None:
        assert settings.frontier is not None
        PriorActor.__init__(self, search.texts, settings, settings.slots, prior)
        self.use_graph(graph, settings.frontier, env)
        self._search, self._frontier = search, settings.frontier
        self._searches = [False] * settings.slots

    @property
    def commands(self) -> tuple[int, ...]:
        """The commands that its searches know."""
        return self._search.commands

    def begin(self, position: Position, turns: int, rng: np.random.Generator) -> None:
        """Also decide whether the search plays this episode."""
        super().begin(position, turns, rng)
        is_drawn = rng.random() < self._frontier.search_share
        self._searches[position.slot] = is_drawn or self._explorers[position.slot].is_new

    def choose(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Return the next command of each return, or one that is searched or explores."""
        rng_of = {p.slot: rng for p, rng in zip(positions, rngs, strict=True)}
        choices: dict[int, Choice] = {}
        for position in positions:
            if command := self._explorers[position.slot].recorded_command:
                choices[position.slot] = self._choice(position, command)
        if returning := [p for p in positions if p.slot in choices and self._searches[p.slot]]:
            self._search.watch(returning)
        searched = [p for p in positions if p.slot not in choices and self._searches[p.slot]]
        found = self._search.choose(searched, [rng_of[p.slot] for p in searched])
        for position, choice in zip(searched, found, strict=True):
            if not self._explorers[position.slot].is_deadly(self._texts.string(choice.command)):
                choices[position.slot] = choice
        rest = [position for position in positions if position.slot not in choices]
        asked = [position for position in rest if self._explorers[position.slot].wants_advice()]
        answers = self.ask_prior(asked, [rng_of[position.slot] for position in asked])
        prior_outputs = {
            p.slot: prior_output for p, prior_output in zip(asked, answers, strict=True)
        }
        for position in rest:
            slot, prior_output = position.slot, prior_outputs.get(position.slot)
            if prior_output is not None and (scores := prior_output.scores) is not None:
                self._explorers[slot].advise((softmax(scores) * len(scores)).tolist())
            command = self._explorers[slot].explore(rng_of[slot])
            statistics = prior_metrics(prior_output, None) if prior_output else {}
            choices[slot] = replace(self._choice(position, command), statistics=statistics)
        return [choices[position.slot] for position in positions]
