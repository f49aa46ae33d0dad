"""The base of the presets that keep a graph of each game beside a latent world model."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any

from pz_agents.acting.collector import Played, merge_means
from pz_agents.go_explore.graph import StateGraph, load_graphs, save_graphs
from pz_agents.latent.method import LatentMethod
from pz_agents.worldmodel.learner import WorldModelLearner
from pz_agents.worldmodel.texts import Texts
from pz_envs.catalog import find


class GraphMethod(LatentMethod):
    """Adds a graph of each game to the method ``search``; ``prior_power`` is that of the graphs."""

    def __init__(self, search: LatentMethod, prior_power: float = 0.0) -> None:
        super().__init__(search.settings)
        self._search, self._prior_power = search, prior_power

    @cached_property
    def graphs(self) -> dict[str, StateGraph]:
        """The graph of each game, by id."""
        section = self.settings.exploring or self.settings.frontier
        assert section is not None
        return {
            find(env).id: StateGraph(self._prior_power, section.undo_weight)
            for env in self.settings.games
        }

    def after_collection(
        self, episodes: Sequence[Played], learner: WorldModelLearner
    ) -> dict[str, float]:
        """Add the step's turns to the graphs."""
        for graph in self.graphs.values():
            graph.commit()
        return merge_means([graph.metrics() for graph in self.graphs.values()])

    def after_updates(self) -> None:
        """Let the search know of the new weights."""
        self._search.after_updates()

    def save(self, folder: Path, texts: Texts, count: int) -> dict[str, Any]:
        """Write the graphs."""
        save_graphs(self.graphs, folder)
        return {}

    def load(self, folder: Path, state: Mapping[str, Any], texts: Texts) -> None:
        """Also take over the graphs."""
        super().load(folder, state, texts)
        load_graphs(self.graphs, folder)
