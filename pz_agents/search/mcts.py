"""MCTS from many roots at once, over any model that can be stepped in batches.

A descent follows MuZero's PUCT rule (Schrittwieser et al., arXiv 1911.08265), or Gumbel MuZero's
(Danihelka et al., 2022). ``SearchSettings.rule`` has the formulas.

``Mcts`` owns the tree and knows no environment: a model is asked, once a wave, about one new
leaf a root, each named by integer handles under which it may keep what it likes. A root's prior is
used as it is given. Nothing here is random but ties by LightZero's rule and Gumbel noise, and both
come from generators that the caller gives.

``mix_prior`` and ``add_noise`` make a root's prior before the search. Mixing is done in probability
space: the world model's policy and a language model's prior are both probabilities over the root's
real list of commands, and the mix is what the search gets, bit for bit. Inside the tree the world
model's policy stays alone.
"""

from __future__ import annotations

import math
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple, Protocol

import numpy as np
from numpy.typing import NDArray
from pydantic import Field

from pz_agents.config import Settings
from pz_agents.errors import ModelError
from pz_agents.search import tree as kernels
from pz_agents.search.tree import Floats, Integers
from pz_envs.errors import ConfigError

_RULES = {"puct": kernels.PUCT, "lightzero": kernels.LIGHTZERO, "gumbel": kernels.GUMBEL}

_LEAST_SHARE = 0.1
"""In a product, so much of the uniform distribution is added to a prior: it has no veto."""


class SearchSettings(Settings):
    """The selection rule of MCTS, and the size of a search."""

    simulations: int = Field(default=25, ge=1, le=100_000)
    """Simulations per root; each ends at one new leaf, or at a node without actions."""
    rule: Literal["puct", "lightzero", "gumbel"] = "puct"
    """How the search selects actions. ``puct``: q' + (c_init + log((N + c_base + 1) / c_base))
    sqrt(N + 1) p / (1 + n), where N counts the visits of a node's actions and n those of one; q' is
    q scaled to 0..1 by the tree's lowest and highest value, an unvisited action's q the mean of its
    node's value and its visited siblings' q; ties go to the first. ``lightzero``: sqrt(N) instead
    and random ties, by which the first visit of every node ignores the prior. ``gumbel``:
    sequential halving at the root and the improved policy inside (Danihelka et al., 2022, as in
    mctx's ``gumbel_muzero_policy``)."""
    c_init: float = Field(default=1.25, ge=0.0)
    """Weight of the prior."""
    value_floor: float = Field(default=0.01, gt=0.0)
    """The least range of values that is scaled to 0..1."""
    considered: int = Field(default=16, ge=1)
    """Gumbel: the most root actions that take part in sequential halving."""
    c_base: float = Field(default=19652.0, gt=0.0)
    """Number of visits after which the prior's weight grows noticeably (MuZero, 2020)."""
    gumbel_scale: float = Field(default=1.0, ge=0.0)
    """Gumbel: factor on the root's noise while collecting. Evaluation has no noise."""
    seconds: float | None = Field(default=None, gt=0.0)
    """Time limit of one search; None: none. With a limit, results depend on the machine."""


@dataclass(frozen=True, slots=True, eq=False)
class Roots:
    """The roots of a batch of trees; the actions of all roots lie one after another.

    prior: [E] probabilities, each root's summing to 1; they are searched with unchanged.
    counts: [B] how many actions each root has; a root with none is not searched.
    values: [B] the model's values.
    """

    prior: Floats
    counts: Integers
    values: Floats

    @classmethod
    def join(cls, priors: Sequence[Floats], values: Sequence[float] | Floats) -> Roots:
        """Join the priors of single roots."""
        counts = np.array([len(prior) for prior in priors], np.int64)
        flat = np.concatenate([np.zeros(0), *priors])
        return cls(flat, counts, np.asarray(values, np.float64))


class Leaves(NamedTuple):
    """One wave's new leaves, at most one a tree, all [M]; valid until ``step`` returns.

    Handles number the nodes of all trees: tree b's root is b * nodes_per_tree, and every handle of
    a tree is below (b + 1) * nodes_per_tree. ``action`` counts in the parent's own list.
    """

    tree: Integers
    parent: Integers
    action: Integers
    node: Integers


class Expansion(NamedTuple):
    """A model's predictions for the leaves of one wave.

    reward: [M] of the step into the leaf.
    discount: [M] of the leaf's value; 0 where the episode ended.
    value: [M] of the leaf.
    logits: [sum of counts] policy logits, finite, the leaves' lists one after another.
    counts: [M] how many actions each leaf has; 0 where nothing follows or is known; -1 likewise,
        and by PUCT (both rules) no descent comes here again.
    """

    reward: Floats
    discount: Floats
    value: Floats
    logits: Floats
    counts: Integers


_NOTHING = Expansion(np.zeros(0), np.zeros(0), np.zeros(0), np.zeros(0), np.zeros(0, np.int64))


class SearchModel(Protocol):
    """A model that MCTS can search: it predicts the result of an action in a node."""

    def step(self, leaves: Leaves) -> Expansion | None:
        """Take each leaf's action in its parent; remember what is needed under its handle.

        None ends the search without these leaves.
        """
        ...


@dataclass(frozen=True, slots=True, eq=False)
class SearchResult:
    """The statistics of the searched roots. ``at`` finds one root's actions in the flat arrays.

    offsets: [B + 1].
    prior: [E] as it was given and as the tree holds it.
    visits: [E] of each action.
    q: [E] each visited action's value, 0 where there was no visit.
    policy: [E] visits / sum (the prior where there was none); by ``gumbel`` the improved policy.
    chosen: [B] the action to play without sampling; -1 where there is none.
    values: [B] means over all descents.
    simulations: waves done.
    """

    offsets: Integers
    prior: Floats
    visits: Floats
    q: Floats
    policy: Floats
    chosen: Integers
    values: Floats
    simulations: int

    def at(self, root: int) -> slice:
        """Return the slice of the flat arrays that has a root's actions."""
        return slice(int(self.offsets[root]), int(self.offsets[root + 1]))


class Mcts:
    """Monte Carlo tree search. It reuses its arrays between searches, so use one in each thread.

    Args:
        settings: the selection rule, and the number of simulations.
        seconds: wall clock after which no wave begins; None: ``settings.seconds``.
    """

    def __init__(
        self, settings: SearchSettings | None = None, seconds: float | None = None
    ) -> None:
        self.settings = settings or SearchSettings()
        seconds = self.settings.seconds if seconds is None else seconds
        self._seconds = math.inf if seconds is None else seconds
        self._rule = _RULES[self.settings.rule]
        done = np.arange(self.settings.simulations + 1, dtype=np.float64)
        under_root = done if self._rule == kernels.LIGHTZERO else done + 1.0
        c_base = self.settings.c_base
        growth = np.log((done + c_base + 1.0) / c_base) + self.settings.c_init
        self._factor = growth * np.sqrt(under_root)
        self._considered = np.zeros((1, 1))
        if self._rule == kernels.GUMBEL:
            self._considered = halving_table(self.settings.considered, self.settings.simulations)
        self._nodes: NDArray[np.void] = np.zeros(0, kernels.NODE)
        self._trees: NDArray[np.void] = np.zeros(0, kernels.TREE)
        self._leaves = np.zeros((4, 0), np.int64)
        self._pool = np.zeros(0)
        self._child = np.zeros(0, np.int64)
        self._scores = np.zeros(0)

    @property
    def nodes_per_tree(self) -> int:
        """How many handles each tree has: its root and one a simulation."""
        return self.settings.simulations + 1

    def search(
        self,
        roots: Roots,
        model: SearchModel,
        generators: Sequence[np.random.Generator] | None = None,
    ) -> SearchResult:
        """Search from all roots.

        Args:
            roots: the priors and values that the trees begin with.
            model: is stepped once a wave, with a batch of leaves.
            generators: one a root; ``lightzero`` needs them, and ``gumbel`` searches without noise
                where there are none.

        Raises:
            ConfigError: generators are needed and there are not as many as roots.
            ModelError: priors, counts or a model's answer are not what they must be.
        """
        _check_roots(roots)
        n_trees, per_tree = len(roots.counts), self.nodes_per_tree
        perturbed = self._prepare(roots, generators)
        nodes, trees, leaves = self._nodes, self._trees, self._leaves
        rule, floor, factor = self._rule, self.settings.value_floor, self._factor
        kernels.plant(
            nodes, trees, per_tree, self._pool, self._child, roots.prior, roots.counts,
            roots.values,
        )  # fmt: skip
        simulations, deadline = self.settings.simulations, time.monotonic() + self._seconds
        used, n_leaves, done = len(roots.prior), 0, 0
        answer = _NOTHING
        while True:
            descend = done < simulations and time.monotonic() < deadline
            needed = used + len(answer.logits)
            if needed > len(self._child):
                self._grow(needed)
            asked = n_leaves
            n_leaves = kernels.advance(
                nodes, trees, n_trees, per_tree, self._pool, self._child, used, asked, leaves,
                *answer, rule, factor, floor, perturbed, self._considered, self._scores, descend,
            )  # fmt: skip
            if n_leaves < 0:
                raise _broken_answer(n_leaves, answer, asked)
            used = needed
            if not descend:
                break
            answer = _NOTHING
            if n_leaves > 0:
                expansion = model.step(Leaves(*leaves[:, :n_leaves]))
                if expansion is None:
                    break
                answer = expansion
                reward, discount, value, _, counts = answer
                if not len(reward) == len(discount) == len(value) == len(counts) == n_leaves:
                    raise _broken_answer(kernels.MISMATCH, answer, n_leaves)
            done += 1
        return self._conclude(roots, perturbed, done)

    def best_line(self, tree: int, first: int) -> list[tuple[int, int]]:
        """Return the last search's most visited path in ``tree`` that begins with action ``first``.

        Each step is the handle of a node, and the action that is taken there.
        """
        node = tree * self.nodes_per_tree
        below = self._nodes[node + 1 : node + int(self._trees[tree]["size"])]
        line: list[tuple[int, int]] = []
        children = (below["parent"] == node) & (below["action"] == first)
        while children.any():
            best = int(np.argmax(below["visits"] * children))
            line.append((node, int(below["action"][best])))
            node = tree * self.nodes_per_tree + 1 + best
            children = below["parent"] == node
        return line

    def _prepare(
        self, roots: Roots, generators: Sequence[np.random.Generator] | None
    ) -> Floats | None:
        """Make room and seed the trees. For the Gumbel rule, return the roots' noisy log priors."""
        n_trees, n_edges = len(roots.counts), len(roots.prior)
        if len(self._trees) < n_trees:
            self._nodes = np.zeros(n_trees * self.nodes_per_tree, kernels.NODE)
            self._trees = np.zeros(n_trees, kernels.TREE)
            self._leaves = np.zeros((4, n_trees), np.int64)
        if len(self._child) < n_edges:
            self._grow(n_edges)
        if self._rule == kernels.PUCT:
            return None
        rngs = generators or ()
        if len(rngs) != n_trees and (generators or self._rule == kernels.LIGHTZERO):
            raise ConfigError(
                f"the rule {self.settings.rule} draws from one generator a root: {n_trees} "
                f"needed, {len(rngs)} given; pass search(..., generators=...)"
            )
        if self._rule == kernels.LIGHTZERO:
            for number, rng in enumerate(rngs):
                self._trees[number]["random"] = rng.integers(2**63)
            return None
        perturbed = np.log(np.maximum(roots.prior, 1e-300))
        if rngs:
            pairs = zip(roots.counts.tolist(), rngs, strict=True)
            noise = np.concatenate([rng.gumbel(size=count) for count, rng in pairs])
            perturbed += self.settings.gumbel_scale * noise
        return perturbed

    def _grow(self, needed: int) -> None:
        size = max(needed, 2 * len(self._child), 4096)
        pool, child = np.zeros(4 * size), np.zeros(size, np.int64)
        pool[: len(self._pool)], child[: len(self._child)] = self._pool, self._child
        self._pool, self._child, self._scores = pool, child, np.zeros(size)

    def _conclude(self, roots: Roots, perturbed: Floats | None, done: int) -> SearchResult:
        n_trees, n_edges = len(roots.counts), len(roots.prior)
        edges, chosen = np.zeros((4, n_edges)), np.zeros(n_trees, np.int64)
        kernels.conclude(
            self._nodes, self.nodes_per_tree, self._pool, perturbed, self._scores, edges, chosen
        )
        starts = self._nodes[: n_trees * self.nodes_per_tree : self.nodes_per_tree]
        return SearchResult(
            offsets=np.concatenate([np.zeros(1, np.int64), np.cumsum(roots.counts)]),
            prior=edges[kernels.PRIOR],
            visits=edges[kernels.VISITS],
            q=edges[kernels.Q],
            policy=edges[kernels.SHARE],
            chosen=chosen,
            values=starts["value_sum"] / starts["visits"],
            simulations=done,
        )


def halving_table(considered: int, simulations: int) -> Floats:
    """Return how often an action must have been visited to be considered next.

    Row m is for m actions that take part; column s for the (s + 1)-th simulation. Every round
    gives each surviving action the same number of visits and then halves the survivors, to no
    fewer than two (mctx's ``seq_halving.py``, after Karnin et al., 2013).

    Returns:
        [considered + 1, simulations]; row 0 is unused.
    """
    table = np.zeros((considered + 1, simulations))
    for taking_part in range(1, considered + 1):
        if taking_part == 1:
            table[1] = np.arange(simulations)
            continue
        rounds = math.ceil(math.log2(taking_part))
        visits = [0] * taking_part
        sequence: list[int] = []
        survivors = taking_part
        while len(sequence) < simulations:
            for _ in range(max(1, simulations // (rounds * survivors))):
                sequence += visits[:survivors]
                visits[:survivors] = [count + 1 for count in visits[:survivors]]
            survivors = max(2, survivors // 2)
        table[taking_part] = sequence[:simulations]
    return table


def _check_roots(roots: Roots) -> None:
    counts = roots.counts
    if len(roots.values) != len(counts) or int(counts.sum()) != len(roots.prior):
        raise ModelError(
            f"{len(counts)} roots with {int(counts.sum())} actions in all were given "
            f"{len(roots.values)} values and {len(roots.prior)} priors; see Roots"
        )
    if not np.isfinite(roots.values).all():
        raise ModelError(f"root values must be finite; got {roots.values}")
    if len(roots.prior) == 0:
        return
    filled = counts > 0
    starts = (np.cumsum(counts) - counts)[filled]
    sums = np.add.reduceat(roots.prior, starts)
    if not (roots.prior.min() >= 0.0 and np.abs(sums - 1.0).max() < 1e-6):
        worst = float(sums[np.argmax(np.abs(sums - 1.0))])
        raise ModelError(
            f"each root's prior must be probabilities that sum to 1; one sums to {worst:g}, and "
            f"the smallest is {roots.prior.min():g}"
        )


def _broken_answer(code: int, answer: Expansion, leaves: int) -> ModelError:
    if code == kernels.MISMATCH:
        lengths = [len(answer.reward), len(answer.discount), len(answer.value), len(answer.counts)]
        return ModelError(
            f"the model was asked about {leaves} leaves and gave {lengths} rewards, discounts, "
            f"values and counts, with {len(answer.logits)} logits for "
            f"{int(answer.counts.sum())} actions"
        )
    if code == kernels.BAD_LOGITS:
        what = "a leaf logits"
    else:
        what = f"leaf {-code - 1} of {leaves} a reward, discount or value"
    return ModelError(
        f"the model gave {what} that is not finite; its weights have diverged, or a head is broken"
    )


class PriorSettings(Settings):
    """How a language model's prior enters at the root."""

    mode: Literal["mix", "adaptive", "replace", "off", "product", "improve"] = "mix"
    """How the language model's prior is mixed with the world model's policy. ``mix``: (1 - w) world
    model + w language model with w = ``llm_prior_weight``; ``adaptive``: w = adaptive_base +
    adaptive_gain (1 - H / log n), at most 1, H the entropy of the world model's policy over n
    actions, so that the surer the world model, the larger w (PriorZero, 2026); ``replace``: w = 1;
    ``off``: w = 0. ``product``: in proportion to world model x language model^w, so that a policy
    that has learned a state overrules a wrong prior. ``improve``: the root starts at language
    model^w alone, and follows learned advantages; see the section `improve`."""
    llm_prior_weight: float = Field(default=0.5, ge=0.0, le=1.0)
    """The language model's share in ``mix``, and its exponent in ``product`` and ``improve``."""
    temperature: float = Field(default=1.0, gt=0.0)
    """The language model's scores are divided by it before the softmax."""
    noise_weight: float = Field(default=0.25, ge=0.0, le=1.0)
    """Share of the noise while collecting; 0 when evaluating."""
    noise_alpha: float = Field(default=0.3, gt=0.0)
    """Concentration of the Dirichlet noise at the root (MuZero, 2020)."""
    adaptive_base: float = Field(default=0.3, ge=0.0, le=1.0)
    """The language model's smallest share in mode ``adaptive``."""
    adaptive_gain: float = Field(default=0.4, ge=0.0, le=1.0)
    """What a fully certain world model adds to that share in mode ``adaptive``."""


def softmax(scores: NDArray[np.floating], temperature: float = 1.0) -> Floats:
    """Return the softmax of scores / temperature in double precision; an empty list stays empty."""
    scaled = np.asarray(scores, np.float64) / temperature
    if scaled.size == 0:
        return scaled
    weights = np.exp(scaled - scaled.max())
    return np.asarray(weights / weights.sum())


def mix_prior(
    world: Floats, language: NDArray[np.floating] | None, settings: PriorSettings
) -> Floats:
    """Return the root's prior, (1 - w) world + w softmax(language) (PriorZero, arXiv 2605.12289).

    Args:
        world: [A] the world model's policy, probabilities.
        language: [A] the language model's scores of the same commands (log-probs, mean or sum, or
            log weights of a ranking), -inf allowed; None where it failed, which leaves the
            world model alone.
        settings: mode, weight and temperature.

    Returns:
        [A] probabilities. A mix is exactly ``world`` at weight 0, the language model's at 1.

    Raises:
        ModelError: the two are of different length, or ``language`` holds NaN or no finite score.
    """
    if language is None or settings.mode == "off" or len(world) == 0:
        return world
    check_scores(language, len(world))
    other = softmax(language, settings.temperature)
    if settings.mode == "product":
        product = world * (other + _LEAST_SHARE / len(other)) ** settings.llm_prior_weight
        return np.asarray(product / product.sum())
    weight = 1.0 if settings.mode == "replace" else settings.llm_prior_weight
    if settings.mode == "adaptive":
        certainty = 1.0 - entropy(world) / np.log(len(world)) if len(world) > 1 else 1.0
        weight = min(settings.adaptive_base + settings.adaptive_gain * float(certainty), 1.0)
    return np.asarray((1.0 - weight) * world + weight * other)


def check_scores(scores: NDArray[np.floating], commands: int) -> None:
    """Raise a ``ModelError`` unless each command has a score, none is NaN, and one is finite."""
    if len(scores) != commands or not np.isfinite(np.max(scores)):
        raise ModelError(
            f"the language model scored {len(scores)} of {commands} commands, the best with "
            f"{np.max(scores, initial=-np.inf)}; give one score a command, or None on failure"
        )


def add_noise(prior: Floats, generator: np.random.Generator, settings: PriorSettings) -> Floats:
    """Return MuZero's noisy prior, (1 - w) prior + w Dirichlet(alpha); one action gets no noise."""
    weight = settings.noise_weight
    if weight == 0.0 or len(prior) < 2:
        return prior
    noise = generator.dirichlet(np.full(len(prior), settings.noise_alpha))
    return np.asarray((1.0 - weight) * prior + weight * noise)


def visit_policy(visits: Floats, temperature: float) -> Floats:
    """Return MuZero's policy of play: visits^(1 / temperature), normalised.

    Temperature 0 shares 1 among the most visited. Where nothing was visited it is uniform.
    """
    if len(visits) == 0:
        return np.zeros(0)
    shares = visits / max(float(visits.max()), 1.0)
    if temperature > 0.0:
        with np.errstate(divide="ignore"):
            weights = np.exp(np.log(shares) / temperature)
    else:
        weights = (shares == 1.0).astype(np.float64)
    if not weights.any():
        weights = np.ones(len(visits))
    return np.asarray(weights / weights.sum())


def entropy(policy: Floats) -> float:
    """Return the entropy of a policy, in nats."""
    positive = policy[policy > 0.0]
    return max(0.0, float(-(positive * np.log(positive)).sum()))


def root_statistics(prior: Floats, visits: Floats) -> dict[str, float]:
    """Return the metrics of one searched root; none for a root without visits.

    ``prior_entropy`` and ``visit_entropy`` in nats; ``agreement`` 1 where the prior's favourite is
    among the most visited; ``overlap`` the probability mass that prior and visits share (0..1).
    """
    total = float(visits.sum())
    if total == 0.0:
        return {}
    policy = visits / total
    return {
        "prior_entropy": entropy(prior),
        "visit_entropy": entropy(policy),
        "agreement": float(visits[int(np.argmax(prior))] == visits.max()),
        "overlap": float(np.minimum(prior, policy).sum()),
    }


def root_notes(
    commands: Sequence[str], visits: Floats, prior: Floats
) -> dict[str, dict[str, float]]:
    """Return a root's notes for the viewer: ``visits`` and ``prior`` of each visited command."""
    tried = [place for place in range(len(commands)) if visits[place] > 0]
    return {
        "visits": {commands[place]: int(visits[place]) for place in tried},
        "prior": {commands[place]: round(float(prior[place]), 4) for place in tried},
    }
