"""The base of the presets that keep a graph of each game beside a latent world model."""

from collections.abc import Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any

from pz_agents.acting.actor import BaseActor
from pz_agents.acting.collector import Played, merge_means
from pz_agents.go_explore.extended_lists import (
    CommandsByPlace,
    find_needed_commands,
    offer_commands,
    read_needed_commands,
    save_needed_commands,
)
from pz_agents.go_explore.graph import StateGraph, load_graphs, save_graphs
from pz_agents.go_explore.stopping import (
    StoppingActor,
    find_stop_scores,
    read_stop_scores,
    save_stop_scores,
)
from pz_agents.unizero.base_method import LatentMethod
from pz_agents.worldmodel.learner import WorldModelLearner
from pz_agents.worldmodel.texts import Texts
from pz_envs.catalog import find


class GraphMethod(LatentMethod):
    """Adds a graph of each game to the method ``search``.

    Args:
        prior_power: that of the graphs.
        stops: a held-out episode ends at the best score of training, where the game allows it.
    """

    def __init__(self, search: LatentMethod, prior_power: float = 0.0, *, stops: bool) -> None:
        super().__init__(search.settings)
        self._search, self._prior_power, self._stops = search, prior_power, stops
        self._stored_stop_scores: Mapping[str, float] | None = None
        self._stored_commands: CommandsByPlace | None = None

    @cached_property
    def graphs(self) -> dict[str, StateGraph]:
        """The graph of each game, by id."""
        section = self.settings.exploring or self.settings.frontier
        assert section is not None
        return {find(env).id: StateGraph(self._prior_power, section) for env in self.settings.games}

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
        """Write the graphs, and the policy's stop scores and unlisted commands."""
        if self._stops:
            save_stop_scores(self.graphs, folder / "policy")
        save_needed_commands(self.graphs.values(), folder / "policy")
        save_graphs(self.graphs, folder)
        return {}

    def load(self, folder: Path, state: Mapping[str, Any], texts: Texts) -> None:
        """Also take over the graphs."""
        super().load(folder, state, texts)
        load_graphs(self.graphs, folder)

    def load_policy(self, policy: Path) -> None:
        """Read the stop scores and the unlisted commands."""
        self._stored_stop_scores = read_stop_scores(policy)
        self._stored_commands = read_needed_commands(policy)

    def _held_out_actor(self, player: BaseActor, **kwargs: Any) -> BaseActor:
        """Return ``player`` with the policy's stop scores and unlisted commands.

        A prior that plays ``alone`` is a control, and gets nothing that training has found.
        """
        if kwargs.get("alone"):
            return player
        needed = self._stored_commands
        if needed is None:
            section = self.settings.exploring or self.settings.frontier
            has_searched = section is not None and section.stall_turns > 0
            needed = find_needed_commands(self.graphs.values()) if has_searched else {}
        return offer_commands(self._stop_at_best(player, **kwargs), needed, self.settings)

    def _stop_at_best(self, player: BaseActor, **kwargs: Any) -> BaseActor:
        """Return an actor that lets ``player`` play until it has its stop score, if it has one."""
        scores = self._stored_stop_scores
        if scores is None and self._stops:
            scores = find_stop_scores(self.graphs)
        if not scores:
            return player
        return StoppingActor(player, scores, self.settings, kwargs["slots"], kwargs.get("prior"))
