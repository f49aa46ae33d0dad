"""`graph`: the exploration of `frontier` without a network.

It plays held-out episodes by following the best recorded episode, and stops where that ends or
fails; in games that cannot be stopped it goes on at random. So it shows how much of a score is
memory alone.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

import numpy as np

from pz_agents.acting.actor import ActorAgent, BaseActor, Choice, Position
from pz_agents.acting.collector import Played
from pz_agents.acting.policy_files import policy_folder, read_settings
from pz_agents.acting.settings import PlaySettings
from pz_agents.acting.trainer import ActingTrainer
from pz_agents.go_explore.actor import GraphActor
from pz_agents.go_explore.explorer import has_rooms, state_of
from pz_agents.go_explore.extended_lists import (
    find_needed_commands,
    offer_commands,
    read_needed_commands,
    save_needed_commands,
)
from pz_agents.go_explore.graph import StateGraph, load_graphs, save_graphs
from pz_agents.go_explore.imitation import shown_path
from pz_agents.go_explore.paths import Follower, Move, moves_of
from pz_agents.go_explore.states import State
from pz_agents.go_explore.stopping import find_stop_command
from pz_agents.training._run_files import read_json, write_json
from pz_agents.unizero.sections import ExploreSettings
from pz_agents.worldmodel.texts import Texts

_PATHS = "ways.json"


class GraphSettings(PlaySettings):
    """Settings of the graph without a network."""

    own_algorithm: ClassVar[str] = "graph"

    frontier: ExploreSettings = ExploreSettings()
    """How episodes go back to recorded states and explore."""


class PathActor(BaseActor):
    """Follows the path that begins in an episode's first state; its places ignore ``counters``."""

    def __init__(
        self,
        texts: Texts,
        settings: PlaySettings,
        slots: int,
        paths: Sequence[Sequence[Move]],
        counters: Sequence[str] = (),
    ) -> None:
        super().__init__(texts, settings, slots)
        self._counters = counters
        self._paths: Mapping[State, Sequence[Move]] = {path[0][0]: path for path in paths}
        # The same task may be played with another kind of list than in training.
        self._by_place = {path[0][0].place: path for path in paths}
        self._by_room = has_rooms(settings.env)
        self._stop = find_stop_command(settings.env)
        self._followers: dict[int, Follower] = {}

    def choose(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Return each path's next command; without one, stop or play at random."""
        choices = []
        for position, rng in zip(positions, rngs, strict=True):
            state = state_of(position, by_room=self._by_room, counters=self._counters)
            if position.before is None:
                path = self._paths.get(state) or self._by_place.get(state.place, ())
                self._followers[position.slot] = Follower(path)
            command = self._followers[position.slot].command(state)
            stop = not command and self._stop is not None
            command = command or self._stop or state.commands[rng.integers(len(state.commands))]
            choices.append(Choice(self._texts.intern(command), np.zeros(0), 0.0, stop=stop))
        return choices


class GraphTrainer(ActingTrainer):
    """Explores a game and remembers its best episodes."""

    Settings: ClassVar[Any] = GraphSettings

    settings: GraphSettings

    def __init__(self, settings: GraphSettings, folder: Path, resumed: Path | None) -> None:
        self.graph = StateGraph(settings=settings.frontier)
        if resumed:
            load_graphs({"": self.graph}, resumed)
        self._keep_best_paths()
        super().__init__(settings, folder, resumed, Texts())

    @staticmethod
    def player(folder: Path, slots: int = 64) -> ActorAgent:  # type: ignore[override]
        """Return the agent that follows the paths in a run's or a policy's folder."""
        policy = policy_folder(folder, _PATHS)
        settings, texts = read_settings(policy), Texts()
        stored = read_json(policy / _PATHS)
        paths = [
            [
                (State(place, score, tuple(listed)), command)
                for (place, score, listed), command in path
            ]
            for path in stored["ways"]
        ]
        counters = stored.get("counters", ())
        needed = read_needed_commands(policy)

        def make_actor(texts: Texts, env: str) -> BaseActor:
            follower = PathActor(texts, settings, slots, paths, counters)
            return offer_commands(follower, needed, settings)

        return ActorAgent(texts, partial(make_actor, texts), slots=slots)

    def save(self, folder: Path) -> None:
        """Also write the graph, and its best paths as the policy."""
        super().save(folder)
        save_graphs({"": self.graph}, folder)
        save_needed_commands([self.graph], folder / "policy")
        write_json(folder / "policy" / _PATHS, {"ways": self._paths, "counters": self._counters})

    def _actor(self, *, explore: bool, **unused: Any) -> BaseActor:
        settings = self.settings
        if not explore:
            follower = PathActor(self.texts, settings, settings.slots, self._paths, self._counters)
            return offer_commands(follower, find_needed_commands([self.graph]), settings)
        actor = GraphActor(self.texts, settings, settings.slots)
        actor.use_graph(self.graph, settings.frontier, settings.env)
        return actor

    def _learn_from(self, episodes: list[Played], step: int) -> dict[str, float]:
        self.graph.commit()
        self._keep_best_paths()
        return self.graph.metrics()

    def _keep_best_paths(self) -> None:
        """Note each start's best path, and the counters that its places ignore."""
        graph = self.graph
        paths = (moves_of(shown_path(graph, ends[0])) for ends in graph.best_ends())
        self._paths = [[(graph.counters.hide(at), move) for at, move in path] for path in paths]
        self._counters = graph.counters.found
