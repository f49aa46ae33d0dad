"""Chooses commands for many episodes at once, with one batched search.

The actor asks the prior and the world model, and hands their numbers to the root policy
(``latent/root.py``). When the prior plays alone, nothing is searched.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np

from pz_agents.acting.actor import (
    Choice,
    Position,
    prior_metrics,
)
from pz_agents.acting.choice_notes import describe_parts
from pz_agents.acting.root_prior import ActionScores, RootPrior
from pz_agents.latent.method import GraphCounts, SearchActor
from pz_agents.latent.root import RootInput, SearchOutput, make_root_policy
from pz_agents.latent.settings import LatentSettings
from pz_agents.search.mcts import (
    Planner,
    Roots,
    SearchResult,
    root_statistics,
)
from pz_agents.search.tree import Floats
from pz_agents.worldmodel.imagination import Imagination
from pz_agents.worldmodel.network import WorldModel
from pz_agents.worldmodel.search_records import SearchRecord
from pz_agents.worldmodel.texts import Texts


class Actor(SearchActor):
    """Chooses the commands of many episodes, each in a slot, with one search over all of them.

    Args:
        slots: episodes alive at once.
        explore: noise and sampling.
        commands: the commands, by number, that may be offered below a root from the beginning.
        prior: the language model's; None: the world model plays alone.
        alone: the language model plays alone.
    """

    def __init__(
        self,
        model: WorldModel,
        texts: Texts,
        settings: LatentSettings,
        *,
        slots: int,
        explore: bool,
        commands: Sequence[int] = (),
        prior: RootPrior | None = None,
        alone: bool = False,
    ) -> None:
        super().__init__(texts, settings, slots, prior)
        self._settings, self._explore, self._alone = settings, explore, alone
        self._root_policy = make_root_policy(settings)
        self._planner = Planner(settings.search)
        self.imagination = Imagination(
            model,
            texts,
            slots=slots,
            nodes_per_tree=self._planner.nodes_per_tree,
            branching=settings.branching,
            discount=settings.learner.discount,
        )
        self.imagination.learn_commands(commands)

    @property
    def commands(self) -> tuple[int, ...]:
        """The commands that its searches know."""
        return self.imagination.commands

    def watch(self, positions: Sequence[Position]) -> None:
        """Add positions to the world model's context of their episodes; ``choose`` does so too."""
        imagination = self.imagination
        imagination.forget([position.slot for position in positions if position.before is None])
        imagination.observe(
            [position.slot for position in positions],
            [position.state for position in positions],
            [position.before for position in positions],
        )

    def choose(
        self, positions: Sequence[Position], streams: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Search from all positions at once; each has a slot and a random stream of its own."""
        if self._alone:
            return super().choose(positions, streams)
        return self.search(positions, streams)

    def search(
        self,
        positions: Sequence[Position],
        streams: Sequence[np.random.Generator],
        counts: Sequence[GraphCounts] = (),
    ) -> list[Choice]:
        """Search from all positions at once, with Go-Explore's ``counts`` for each, if any."""
        if not positions:
            return []
        answers = self.ask_prior(positions, streams)
        self.watch(positions)
        predicted, policies = self.imagination.roots(
            [position.slot for position in positions], [position.commands for position in positions]
        )
        counts = counts or [GraphCounts()] * len(positions)
        inputs = list(map(self._root_input, positions, answers, policies, predicted.values, counts))
        roots = list(map(self._root_policy.start, inputs, streams))
        self.imagination.add_bonuses([root.bonus for root in roots])
        is_noiseless = self._settings.search.rule == "gumbel" and not self._explore
        result = self._planner.search(
            Roots.join([root.prior for root in roots], predicted.values),
            self.imagination,
            None if is_noiseless else streams,
        )
        trees = zip(positions, answers, inputs, streams, strict=True)
        return [self._select(result, tree, *parts) for tree, parts in enumerate(trees)]

    def _root_input(
        self,
        position: Position,
        answer: ActionScores,
        policy: Floats,
        value: float,
        counts: GraphCounts,
    ) -> RootInput:
        return RootInput(policy, value, answer.scores, position.moment.idle, self._explore, *counts)

    def _select(
        self,
        result: SearchResult,
        tree: int,
        position: Position,
        answer: ActionScores,
        root: RootInput,
        rng: np.random.Generator,
    ) -> Choice:
        """Let the root policy select a command of one tree, and record what the search saw."""
        edges = result.at(tree)
        prior, visits, q, policy = (
            part[edges].copy() for part in (result.prior, result.visits, result.q, result.policy)
        )
        search = SearchOutput(prior, visits, q, policy, int(result.chosen[tree]))
        selection = self._root_policy.select(root, search, rng)
        notes: dict[str, Any] = {"values": _q_values(position, visits, q)}
        if not self._explore:
            line = self._planner.best_line(tree, selection.played)
            notes["best_line"] = self.imagination.name_commands(line)
            tried = np.flatnonzero(visits).tolist()
            notes |= describe_parts(position.moment, answer, selection.stages, tried)
        scores = np.zeros(0) if answer.scores is None else np.array(answer.scores, np.float64)
        return Choice(
            command=position.commands[selection.played],
            policy=selection.policy_target,
            value=float(result.values[tree]),
            search=SearchRecord(scores, root.policy, prior, visits, q),
            statistics=root_statistics(prior, visits) | prior_metrics(answer, visits),
            thoughts=self._thoughts(answer),
            notes=notes,
        )


def _q_values(position: Position, visits: Floats, q: Floats) -> dict[str, float]:
    """Return the Q-value of each command that the search visited."""
    commands = position.moment.commands
    return {commands[place]: round(float(q[place]), 4) for place in np.flatnonzero(visits).tolist()}
