"""The preset `exploring`: MCTS for one fixed game with rare rewards.

In training, a graph of the recorded turns gives start states, the novelty at the search's root,
value and policy targets, and the best episodes to imitate. The graph is no part of the policy: in
evaluation, the search in the learned model chooses every command, or every one up to a stop score.
"""

import logging
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

from pz_agents.acting.actor import BaseActor
from pz_agents.acting.collector import Played
from pz_agents.go_explore.backups import Backups
from pz_agents.go_explore.exploring_actors import ExploringActor, LoopAvoidingActor
from pz_agents.go_explore.fitting import ImitationErrors
from pz_agents.go_explore.imitation import best_commands, best_segments
from pz_agents.go_explore.method import GraphMethod
from pz_agents.go_explore.safe_loops import SafeLoops
from pz_agents.go_explore.states import State
from pz_agents.go_explore.visits import Visit
from pz_agents.unizero.base_method import LatentMethod, SearchActor
from pz_agents.worldmodel.learner import WorldModelLearner
from pz_agents.worldmodel.network import WorldModel
from pz_agents.worldmodel.replay import Replay, Segment
from pz_agents.worldmodel.texts import Texts

_MANY_STARTS = 32
_CHECK_EVERY = 5
"""Updates between two measurements of the errors on the best episodes."""
_LEAST_PRIORITY = 0.5
"""Added to a turn's error, so that the learned turns are still rehearsed."""

_logger = logging.getLogger(__name__)


class Exploring(GraphMethod):
    """Trains the method ``search`` with a graph of each game."""

    def __init__(self, search: LatentMethod) -> None:
        assert search.settings.exploring is not None
        self._exploring = search.settings.exploring
        super().__init__(search, stops=self._exploring.stops_at_best)
        self._backups: dict[str, Backups] = {}
        self._best: dict[str, dict[State, str]] = {}
        self._imitated: list[Segment] = []
        self._has_new_best = False
        self._warned: set[str] = set()

    def actor(self, model: WorldModel, texts: Texts, **kwargs: Any) -> BaseActor:
        """Return an actor that searches, without a graph."""
        search = self._search.actor(model, texts, **kwargs)
        if not kwargs.get("alone"):
            assert isinstance(search, SearchActor)
            search = LoopAvoidingActor(search, self.settings, kwargs["slots"], kwargs.get("prior"))
        return self._held_out_actor(search, **kwargs)

    def collecting_actor(
        self, model: WorldModel, texts: Texts, env: str, **kwargs: Any
    ) -> BaseActor:
        """Return an actor that returns to a recorded state, and searches from there."""
        settings, graph = self.settings, self.graphs[env]
        search = self._search.collecting_actor(model, texts, env, **kwargs)
        assert isinstance(search, SearchActor)
        horizon = max(settings.max_turns, self._exploring.grow_to)
        self._backups[env] = Backups(graph, settings.learner.discount, horizon)
        self._best[env] = best_commands(graph)
        return ExploringActor(search, settings, env, graph, kwargs.get("prior"))

    def after_collection(
        self, episodes: Sequence[Played], learner: WorldModelLearner
    ) -> dict[str, float]:
        """Also note the best episodes, and warn of a game whose first state seldom repeats."""
        best = {env: best_commands(graph) for env, graph in self.graphs.items()}
        self._has_new_best, self._best = best != self._best, best
        for env, graph in self.graphs.items():
            starts, played = len(graph.goals), graph.edits.total()
            if starts >= max(_MANY_STARTS, played / 2) and env not in self._warned:
                self._warned.add(env)
                _logger.warning(
                    "%s began in %d different states in %d episodes. The preset `exploring` can "
                    "return only from a first state that repeats. For new tasks in every episode, "
                    "leave the preset out",
                    *(env, starts, played),
                )
        return super().after_collection(episodes, learner)

    def before_updates(self, replay: Replay, texts: Texts) -> None:
        """Renew the targets of all stored turns, and favour the best episodes."""
        section, self._imitated = self._exploring, []
        for env, graph in self.graphs.items():
            backups = self._backups[env]
            if section.backups:
                backups.update(self._best[env] if section.best_share else {})
            ending = partial(self._safe_ending, env) if section.safe_ending else None
            best = best_segments(graph, texts, ending) if section.best_share else []
            if section.backups and (section.fit_updates or section.safe_ending):
                backups.defer_to(best)
            self._imitated += map(backups.with_values, best) if section.backups else best
        replay.favour(self._imitated, section.best_share)
        if section.backups:
            replay.renew_targets(self._with_targets)

    def plan_updates(self, due: int, model: WorldModel, replay: Replay) -> Iterator[int]:
        """Add updates where a best episode has changed, and until the network plays it."""
        settings, section = self.settings, self._exploring
        fewest = due + self._has_new_best * section.new_best_updates
        most, fit = fewest, None
        if section.fit_updates and self._imitated:
            most += section.fit_updates
            fit = ImitationErrors(model, replay, self._imitated, settings.search.value_floor)
        for done in range(min(most, settings.max_updates * settings.wm_every or most)):
            if fit and (done - fewest) % _CHECK_EVERY == 0:
                errors = fit.measure()
                if done >= fewest and all(row.max() < 1 for row in errors):
                    return
                replay.prioritise_favoured([row + _LEAST_PRIORITY for row in errors])
            yield done

    def _safe_ending(self, env: str, end: Visit) -> list[Visit]:
        """Return the turns after a best episode, if it has points to lose and none to gain."""
        graph = self.graphs[env]
        if end.ending or not graph.death_cost:
            return []
        if self._exploring.backups and self._backups[env].has_reward_ahead(end.state):
            return []
        return SafeLoops(graph, end.state.score).ending(end.state)

    def _with_targets(self, segment: Segment) -> Segment:
        backups = self._backups[segment.origin.env]
        return backups.with_policies(backups.with_values(segment))
