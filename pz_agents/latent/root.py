"""The root policy: which prior a search starts with, and which command is played after it.

A root policy is two pure functions of a ``RootInput`` and a generator. ``start`` runs before the
search, and ``select`` after it. Actors only supply the numbers.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from pz_agents.latent.settings import LatentSettings
from pz_agents.search.mcts import add_noise, mix_prior, softmax, visit_policy
from pz_agents.search.tree import Floats
from pz_envs.catalog import load_object
from pz_envs.errors import ConfigError

# The numbers of directed exploration were tuned on Zork I.
UNIFORM_MIX = 0.1
"""Share of the uniform distribution in the prior that weighs novelty."""
IDLE_FACTOR = 0.01
"""On the novelty of a proposal that has changed nothing in this state."""
BONUS_POWER = 1 / 3
"""Flattens the bonus, so that the second most novel command is searched too."""
VALUE_SHARE = 0.2
"""A bonus grows with this share of the root's value, as the errors of its Q-values do."""
NATS_PER_LOOP = 3.0


@dataclass(frozen=True, slots=True, eq=False)
class RootInput:
    """A state with A commands, before its search.

    policy: [A] the world model's probabilities. value: its value of the state.
    scores: [A] the language model's log-probs; None without a model, or where it failed.
    idle: [A] 1 for each proposal that has changed nothing in this state.
    explore: whether the episode is one of training.
    novelty: [A] Go-Explore's weights of the commands; None: it has none.
    loops: [A] Go-Explore's count of the loops that each command has begun; None likewise.
    """

    policy: Floats
    value: float
    scores: Floats | None
    idle: Floats
    explore: bool
    novelty: Floats | None = None
    loops: Floats | None = None


class Root(NamedTuple):
    """The prior [A] that a search starts with, and a bonus [A] on the predicted rewards or None."""

    prior: Floats
    bonus: Floats | None = None


class SearchOutput(NamedTuple):
    """A searched root: its prior, visits, Q-values and policy, all [A], and the best command."""

    prior: Floats
    visits: Floats
    q: Floats
    policy: Floats
    best: int


class Selection(NamedTuple):
    """The command to play, by its index.

    policy_target: [A] the distribution that the policy is to learn.
    stages: for the viewer, the probabilities [A] at each stage of the choice, by a note's name.
    """

    played: int
    policy_target: Floats
    stages: dict[str, Floats]


class RootPolicy:
    """MuZero's root with PriorZero's mix: noise on the prior, and a command by the visits.

    To change it, write a subclass, and name that as `root_policy=path/file.py:Name`.
    """

    def __init__(self, settings: LatentSettings) -> None:
        self.settings = settings

    def start(self, root: RootInput, rng: np.random.Generator) -> Root:
        """Return the prior and the bonus that the search starts with."""
        prior = mix_prior(root.policy, root.scores, self.settings.root)
        if root.novelty is not None:
            return self._add_novelty(root, prior, root.novelty, rng)
        # Where no reward is expected, a loop is safer than the unknown.
        if root.loops is not None and root.value >= self.settings.search.value_floor / 2:
            return self._penalize_loops(root, prior, root.loops)
        if self._samples(root):
            prior = add_noise(prior, rng, self.settings.root)
        return Root(prior)

    def select(self, root: RootInput, search: SearchOutput, rng: np.random.Generator) -> Selection:
        """Draw a command from the visits in training, and else take the search's best."""
        played = search.best
        if self._samples(root):
            shares = visit_policy(search.visits, self.settings.temperature)
            played = int(rng.choice(len(shares), p=shares))
        stages = {}
        if root.scores is not None:
            llm_probs = softmax(root.scores, self.settings.root.temperature)
            stages = {"llm_prior": llm_probs, "policy": root.policy, "mixed_prior": search.prior}
        return Selection(played, search.policy, stages)

    def _samples(self, root: RootInput) -> bool:
        """Return whether the root explores by itself. The Gumbel search has its own noise."""
        return root.explore and self.settings.search.rule != "gumbel"

    def _add_novelty(
        self, root: RootInput, prior: Floats, novelty: Floats, rng: np.random.Generator
    ) -> Root:
        """Add noise and a bonus for novel commands that the language model finds likely."""
        settings = self.settings
        assert settings.exploring is not None
        prior_ratio = np.ones(len(prior))
        if root.scores is not None:
            llm_probs = softmax(root.scores, settings.root.temperature)
            prior_ratio = UNIFORM_MIX + (1 - UNIFORM_MIX) * (llm_probs * len(prior))
        novelty = novelty * (IDLE_FACTOR**root.idle * prior_ratio**settings.exploring.prior_power)
        novelty /= novelty.sum()
        noise = rng.dirichlet(novelty + 1e-6)
        scale = settings.exploring.bonus * self._bonus_unit(root)
        return Root(
            prior=prior + settings.root.noise_weight * (noise - prior),
            bonus=scale * (novelty / novelty.max()) ** BONUS_POWER,
        )

    def _penalize_loops(self, root: RootInput, prior: Floats, loops: Floats) -> Root:
        return Root(
            prior=softmax(np.log(prior + 1e-4) - NATS_PER_LOOP * loops),
            bonus=-self._bonus_unit(root) * loops / 2,
        )

    def _bonus_unit(self, root: RootInput) -> float:
        """Return the scale of a bonus at this root, in units of reward."""
        return self.settings.search.value_floor + VALUE_SHARE * abs(root.value)


def make_root_policy(settings: LatentSettings) -> RootPolicy:
    """Build the root policy that the settings name."""
    if not settings.root_policy:
        return RootPolicy(settings)
    kind = load_object(settings.root_policy)
    if not (isinstance(kind, type) and issubclass(kind, RootPolicy)):
        raise ConfigError(
            f"`root_policy` is {settings.root_policy}, which is no subclass of "
            "pz_agents.latent.root.RootPolicy"
        )
    return kind(settings)
