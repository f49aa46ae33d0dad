"""The root policy: which prior a search starts with, and which command is played after it.

A root policy is two pure functions of a ``RootInput`` and a generator. ``start`` runs before the
search, and ``select`` after it. Actors only supply the numbers.

``RootPolicy`` is the papers' root. ``ImprovedRoot`` is that of `root.mode=improve`.
"""

from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from pz_agents.search.mcts import add_noise, check_scores, mix_prior, softmax, visit_policy
from pz_agents.search.tree import Floats
from pz_agents.unizero.settings import LatentSettings
from pz_envs.catalog import load_object
from pz_envs.errors import ConfigError

# The numbers of directed exploration were tuned on Zork I.
UNIFORM_MIX = 0.1
"""Share of the uniform distribution in the prior that weighs novelty."""
IDLE_FACTOR = 0.01
"""The factor on the novelty of a proposal that has changed nothing in this state."""
BONUS_POWER = 1 / 3
"""Flattens the bonus, so that the second most novel command is searched too."""
VALUE_SHARE = 0.2
"""A bonus grows with this share of the root's value, as the errors of its Q-values do."""
NATS_PER_LOOP = 3.0
"""The penalty on a command's logit for each loop that it has begun."""

TIE_NATS = 1e-4
"""The scale of the noise that breaks ties."""


class Trust(NamedTuple):
    """The weights, from 0 to 1, that the root's parts have earned in fresh episodes.

    ``spread`` is the standard deviation of the observed advantages.
    """

    prior: float = 1.0
    head: float = 0.0
    tree: float = 0.0
    spread: float = 1.0


NO_EVIDENCE = Trust()


@dataclass(frozen=True, slots=True, eq=False)
class RootInput:
    """A state with A commands, before its search.

    policy: [A] the world model's probabilities. value: its value of the state.
    scores: [A] the language model's log-probs; None without a model, or where it failed.
    idle: [A] 1 for each proposal that has changed nothing in this state.
    explore: whether the episode is one of training.
    novelty: [A] Go-Explore's weights of the commands; None: it has none.
    loops: [A] Go-Explore's count of the loops that each command has begun; None likewise.
    repeats: [A] how often the episode has played each after this observation, without a gain.
        All 0 with `exploring` or `frontier`.
    advantages: [A] the advantage head's, in units of reward and up to a constant.
    trust: how far each part counts under `root.mode=improve`.
    """

    policy: Floats
    value: float
    scores: Floats | None
    idle: Floats
    explore: bool
    novelty: Floats | None = None
    loops: Floats | None = None
    repeats: Floats | float = 0.0
    advantages: Floats | float = 0.0
    trust: Trust = NO_EVIDENCE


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

    @property
    def advantages(self) -> Floats:
        """[A] the Q-values less their mean under the prior; 0 for a command without a visit."""
        is_visited = self.visits > 0
        baseline = np.average(self.q, weights=self.prior * is_visited + 1e-30)
        return np.where(is_visited, self.q - baseline, 0.0)


class Selection(NamedTuple):
    """The command to play, by its index.

    policy_target: [A] the distribution that the policy is to learn.
    stages: for the viewer, the probabilities [A] at each stage of the choice, by a note's name.
    reason: why the language model's favourite is not played; empty if it is.
    behaviour: [A] the distribution that ``played`` was drawn from; None: the target.
    """

    played: int
    policy_target: Floats
    stages: dict[str, Floats]
    reason: str = ""
    behaviour: Floats | None = None

    @property
    def drawn_from(self) -> Floats:
        """[A] the behaviour policy."""
        return self.policy_target if self.behaviour is None else self.behaviour


class RootPolicy:
    """MuZero's root with PriorZero's mix: noise on the prior, and a command by the visits.

        p = (1 - w) p_world + w softmax(scores / t)     PriorZero, arXiv 2605.12289
        prior = (1 - e) p + e Dirichlet(alpha)          MuZero, arXiv 1911.08265; in training
        played ~ visits^(1 / T)                         likewise; else the most visited

    The section `root` has w, t, e and alpha, and T is `temperature`. The loop penalty and the bonus
    for novelty are pz's own, and off in the papers' methods.

    To change it, write a subclass, and name that as `root_policy=path/file.py:Name`.
    """

    def __init__(self, settings: LatentSettings) -> None:
        self.settings = settings

    def start(self, root: RootInput, rng: np.random.Generator) -> Root:
        """Return the prior and the bonus that the search starts with."""
        prior = mix_prior(root.policy, root.scores, self.settings.root)
        if self.settings.loop_penalty:
            prior = softmax(self._guard(root, prior, rng))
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
        played, visits = search.best, search.visits
        if self.settings.loop_penalty:  # else a high Q-value would keep the player in its loop
            visits = visits.sum() * softmax(self._guard(root, visits + search.prior, rng))
            played = int(visits.argmax())
        if self._samples(root):
            shares = visit_policy(visits, self.settings.temperature)
            played = int(rng.choice(len(shares), p=shares))
        if root.scores is None:
            return Selection(played, search.policy, {})
        llm_probs = softmax(root.scores, self.settings.root.temperature)
        stages = {"llm_prior": llm_probs, "policy": root.policy, "mixed_prior": search.prior}
        reason = ""
        if llm_probs[played] < llm_probs.max():
            is_by_mix = search.prior[played] > search.prior[llm_probs.argmax()]
            reason = "the mixed prior" if is_by_mix else "the tree's Q-values"
        return Selection(played, search.policy, stages, reason)

    def _guard(self, root: RootInput, weights: Floats, rng: np.random.Generator) -> Floats:
        """Return the logits of ``weights`` less the loop penalty, with ties broken."""
        logits = np.log(weights + 1e-30) - self.settings.loop_penalty * root.repeats
        return _break_ties(logits, rng)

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


class ImprovedRoot(RootPolicy):
    """Regularized policy improvement. Without trust and outside loops it plays the prior.

        pi'(a) ~ p(a)^(w b_prior) exp((b_head A_head(a) + b_tree A_tree(a)) / (T s) - c n(a))

    p is the prior, b and s are the ``Trust``, T is `improve.temperature`, c the `loop_penalty`
    and n the repeats. The world model's policy acts only below the root. The form is that of
    Gumbel MuZero's improved policy (Danihelka et al., 2022); b and c are pz's own.
    """

    def start(self, root: RootInput, rng: np.random.Generator) -> Root:
        """Return the improved policy without the tree's term."""
        logits = np.sum(list(self._logit_terms(root, 0.0).values()), axis=0)
        return Root(softmax(_break_ties(logits, rng)))

    def select(self, root: RootInput, search: SearchOutput, rng: np.random.Generator) -> Selection:
        """Draw a command with a share of the advantages in training, and else take the best."""
        terms = self._logit_terms(root, search.advantages)
        logits = np.sum(list(terms.values()), axis=0)
        policy = softmax(logits)
        if root.explore:
            gains = terms["advantage head"] + terms["tree"]
            behaviour = softmax(logits - (1 - self.settings.improve.collect_power) * gains)
            return Selection(int(rng.choice(len(policy), p=behaviour)), policy, {}, "", behaviour)
        played = int(_break_ties(logits, rng).argmax())
        if root.scores is None:
            return Selection(played, policy, {"search_policy": policy})
        llm_probs = softmax(root.scores, self.settings.root.temperature)
        stages = {"llm_prior": llm_probs, "head_policy": search.prior, "search_policy": policy}
        favourite = int(llm_probs.argmax())
        if terms["prior"].any() and logits[favourite] == logits.max():
            played = favourite  # of equals, the one that the model plays alone
        reason = "" if played == favourite else _list_gaps(terms, played, favourite)
        return Selection(played, policy, stages, reason)

    def _logit_terms(self, root: RootInput, tree: Floats | float) -> dict[str, Floats]:
        """Return the terms [A] of the improved policy's logits, given the ``tree``'s advantages."""
        settings, trust = self.settings, root.trust
        ones = np.ones(len(root.policy))
        nats_per_reward = ones / (settings.improve.temperature * trust.spread)
        return {
            "prior": trust.prior * log_prior(root, settings),
            "advantage head": trust.head * root.advantages * nats_per_reward,
            "tree": trust.tree * tree * nats_per_reward,
            "loop penalty": -settings.loop_penalty * root.repeats * ones,
        }


def log_prior(root: RootInput, settings: LatentSettings) -> Floats:
    """Return w log p [A] with the prior's floor; zeros without a prior."""
    if root.scores is None:
        return np.zeros(len(root.policy))
    check_scores(root.scores, len(root.policy))
    llm_probs = softmax(root.scores, settings.root.temperature)
    floored: Floats = np.log(np.maximum(llm_probs, settings.improve.prior_floor))
    return settings.root.llm_prior_weight * floored


def _break_ties(logits: Floats, rng: np.random.Generator) -> Floats:
    return logits + TIE_NATS * rng.random(len(logits))


def _list_gaps(terms: dict[str, Floats], played: int, favourite: int) -> str:
    """Return by how many nats each term prefers ``played`` to the prior's ``favourite``."""
    gaps = {name: term[played] - term[favourite] for name, term in terms.items()}
    listed = [f"{name} {gap:+.1f}" for name, gap in gaps.items() if abs(gap) >= 0.05]
    return f"{', '.join(listed)} nats" if listed else "a near tie"


def make_root_policy(settings: LatentSettings) -> RootPolicy:
    """Build the root policy that the settings name."""
    if not settings.root_policy:
        return ImprovedRoot(settings) if settings.improves else RootPolicy(settings)
    return load_root_class(settings.root_policy)(settings)


def load_root_class(name: str) -> type[RootPolicy]:
    """Return the user's class that the setting `root_policy` names."""
    kind = load_object(name)
    if not (isinstance(kind, type) and issubclass(kind, RootPolicy)):
        raise ConfigError(
            f"`root_policy` is {name}, which is no subclass of pz_agents.priorzero.RootPolicy"
        )
    return kind
