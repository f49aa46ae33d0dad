"""Ends an evaluation episode at the best score that training found.

A text adventure can take points away, as Zork does at a death, and a list of commands offers no way
to stop. So the actor ends the episode. Its last command is the family's ``stop_command``, which
keeps the score also in a user's own loop that sends every action's text.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np

from pz_agents.acting.actor import BaseActor, Choice, Position, PriorActor
from pz_agents.acting.root_prior import RootPrior
from pz_agents.acting.settings import PlaySettings
from pz_agents.go_explore.explorer import state_of
from pz_agents.go_explore.graph import StateGraph
from pz_agents.training._run_files import read_json, write_json
from pz_envs.catalog import find, find_family

_FILE = "stop_scores.json"


def find_stop_command(env: str) -> str | None:
    """Return the command that leaves an environment's game as it is, if its family has one."""
    return find_family(find(env).family).stop_command


def find_stop_scores(graphs: Mapping[str, StateGraph]) -> dict[str, float]:
    """Return the best path's score by its first place, from the graphs of a run's games."""
    stoppable = [graph for env, graph in graphs.items() if find_stop_command(env)]
    return {place: score for graph in stoppable for place, score in graph.best_scores.items()}


def save_stop_scores(graphs: Mapping[str, StateGraph], policy: Path) -> None:
    """Write a run's stop scores into its policy's folder, if it has any."""
    if scores := find_stop_scores(graphs):
        write_json(policy / _FILE, {"scores": scores})


def read_stop_scores(policy: Path) -> dict[str, float]:
    """Return what ``save_stop_scores`` wrote; a policy without them never stops."""
    return dict(read_json(policy / _FILE)["scores"]) if (policy / _FILE).exists() else {}


class StoppingActor(PriorActor):
    """Lets ``search`` play until an episode has the score that is given for its first place."""

    def __init__(
        self,
        search: BaseActor,
        stop_scores: Mapping[str, float],
        settings: PlaySettings,
        slots: int,
        prior: RootPrior | None,
    ) -> None:
        super().__init__(search.texts, settings, slots, prior)
        self._search, self._stop_scores = search, stop_scores
        self._targets: dict[int, float] = {}
        self._stop = next(filter(None, map(find_stop_command, settings.games)))

    def choose(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Search from the positions that are below their stop score."""
        for position in positions:
            if position.before is None:
                place = state_of(position, by_room=True).place
                self._targets[position.slot] = self._stop_scores.get(place, np.inf)
        playing = [n for n, p in enumerate(positions) if p.score < self._targets[p.slot]]
        searched = self._search.choose([positions[n] for n in playing], [rngs[n] for n in playing])
        choices = dict(zip(playing, searched, strict=True))
        stop = Choice(self._texts.intern(self._stop), np.zeros(0), 0.0, stop=True)
        return [choices.get(number, stop) for number in range(len(positions))]
