"""Chooses commands for many episodes at once, with one batched search.

While exploring, the root's policy gets Dirichlet noise and the command is drawn from the visits.
Otherwise the most visited command is played. The Gumbel rule has its own noise and its own choice.
A prior's scores are mixed into the root's policy before the noise. With the preset `exploring` they
also shape the noise and a bonus: see ``go_explore/exploring_actors.py``. When the prior plays
alone, nothing is searched.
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
from pz_agents.acting.root_prior import RootPrior
from pz_agents.latent.method import Root, SearchActor, ShapeRoot
from pz_agents.latent.settings import LatentSettings
from pz_agents.search.mcts import (
    Planner,
    Roots,
    add_noise,
    mix_prior,
    root_statistics,
    softmax,
    visit_policy,
)
from pz_agents.search.tree import Floats
from pz_agents.worldmodel.imagination import Imagination
from pz_agents.worldmodel.network import WorldModel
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
        shape: ShapeRoot | None = None,
    ) -> list[Choice]:
        """Search from all positions at once; ``shape`` changes each root in place of the noise."""
        if not positions:
            return []
        opinions = self.ask_prior(positions, streams)
        slots = [position.slot for position in positions]
        imagination = self.imagination
        self.watch(positions)
        lists = [position.commands for position in positions]
        roots, policies = imagination.roots(slots, lists)
        mixed = [
            Root(mix_prior(policy, opinion.scores, self._settings.root), value, opinion.scores)
            for policy, value, opinion in zip(policies, roots.values, opinions, strict=True)
        ]
        shaped = list(map(shape or self._add_noise, positions, mixed, streams))
        imagination.add_bonuses([root.bonus for root in shaped])
        gumbel = self._settings.search.rule == "gumbel"
        result = self._planner.search(
            Roots.join([root.prior for root in shaped], roots.values),
            imagination,
            streams if self._explore or not gumbel else None,
        )
        choices = []
        for number, (stream, opinion) in enumerate(zip(streams, opinions, strict=True)):
            at = result.at(number)
            visits, prior = result.visits[at], result.prior[at]
            place = int(result.chosen[number])
            if self._explore and not gumbel:
                shares = visit_policy(visits, self._settings.temperature)
                place = int(stream.choice(len(shares), p=shares))
            notes: dict[str, Any] = {"values": _q_values(positions[number], visits, result.q[at])}
            if not self._explore:
                line = self._planner.best_line(number, place)
                notes["best_line"] = imagination.name_commands(line)
                parts = {}
                if opinion.scores is not None:
                    liking = softmax(opinion.scores, self._settings.root.temperature)
                    parts = {"llm_prior": liking, "policy": policies[number], "mixed_prior": prior}
                tried = np.flatnonzero(visits).tolist()
                notes |= describe_parts(positions[number].moment, opinion, parts, tried)
            choices.append(
                Choice(
                    command=lists[number][place],
                    policy=result.policy[at].copy(),
                    value=float(result.values[number]),
                    visits=visits.copy(),
                    prior=prior.copy(),
                    statistics=root_statistics(prior, visits) | prior_metrics(opinion, visits),
                    thoughts=self._thoughts(opinion),
                    notes=notes,
                )
            )
        return choices

    def _add_noise(self, position: Position, root: Root, stream: np.random.Generator) -> Root:
        if not self._explore or self._settings.search.rule == "gumbel":
            return root
        return root._replace(prior=add_noise(root.prior, stream, self._settings.root))


def _q_values(position: Position, visits: Floats, q: Floats) -> dict[str, float]:
    """Return the Q-value of each command that the search visited."""
    commands = position.moment.commands
    return {commands[place]: round(float(q[place]), 4) for place in np.flatnonzero(visits).tolist()}
