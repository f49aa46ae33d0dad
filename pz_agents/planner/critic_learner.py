"""Trains the critic on new episodes, on old ones that it judges anew, and on what was imagined.

Without memory the game is taken as deterministic, and targets are the values backed up in an
episode's graph. With memory it may have chance, where a maximum over samples would be too high.
Then targets are the returns of Q*(lambda) (Harutyunyan et al. 2016), and regression averages them:

    G_t = r_t + discount (max_a Q(s_t+1, a) + lambda (G_t+1 - Q(s_t+1, a_t+1)))
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain
from typing import Any, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray
from torch.nn import functional

from pz_agents.algorithms.losses import Loss
from pz_agents.learner.batching import Step
from pz_agents.planner.fitting import AveragingUpdater, draw_batch
from pz_agents.planner.graph import Edge, Graph, Node, discount_for
from pz_agents.planner.policy import BATCH_TOKENS, Policy
from pz_agents.planner.replay import Episode
from pz_agents.planner.settings import PlannerSettings
from pz_agents.reader.encoding import encode
from pz_agents.reader.memory import State
from pz_agents.reader.tokens import Tokens

_TRACE = 0.85
"""Lambda to the power of the mean episode length, for values: a late reward reaches turn 1."""

_NOVELTY_DISCOUNT = 0.8
_FULL_SURPRISE = 0.15
"""Below this mean of the new episodes' largest errors, the critic takes fewer updates."""

_IMAGINED_STEPS = 4
"""Training steps for which the results of a search stay targets."""


class Example(NamedTuple):
    """A state with targets for some of its commands.

    values: discounted returns. novelties: from 0 to 1.
    is_real: whether ``commands`` were listed by the environment.
    error: the largest difference to the critic's opinion; for values, as a share of their range.
    weight: the importance weight of its episode.
    rewards: immediate ones, squashed to 0..1.
    """

    state: State
    commands: Sequence[str]
    values: Mapping[str, float]
    novelties: Mapping[str, float]
    is_real: bool
    error: float
    weight: float = 1.0
    rewards: Mapping[str, float] = {}


def lambda_returns(
    rewards: Sequence[float],
    commands: Sequence[str],
    values: Sequence[Mapping[str, float]],
    discount: float,
    lam: float = 0.9,
) -> list[float]:
    """Return [L] targets of Q*(lambda); ``values`` has L states, and one more if it was cut off."""
    best = ahead = max(values[len(rewards)].values()) if len(values) > len(rewards) else 0.0
    targets = [0.0] * len(rewards)
    for turn in reversed(range(len(rewards))):
        targets[turn] = rewards[turn] + discount_for(best, discount) * ahead
        best = max(values[turn].values())
        ahead = best + lam * (targets[turn] - values[turn][commands[turn]])
    return targets


def balance_decisions(
    examples: Sequence[Example], episodes: Iterable[Episode]
) -> NDArray[np.float64]:
    """Return for each example 1 / how often its list of commands occurs in an episode that has it.

    A choice that is made once then gets as many updates as a routine one that fills many turns.
    """
    lists = [[*map(frozenset, episode.lists[: len(episode.commands)])] for episode in episodes]
    turns = Counter(chain.from_iterable(lists))
    having = Counter(chain.from_iterable(map(set, lists)))
    keys = (frozenset(example.commands) for example in examples)
    return np.array([having[key] / turns[key] for key in keys])


class CriticLearner(AveragingUpdater):
    """Fits the critic to targets with cross-entropy, the surprising ones more often.

    Attributes:
        imagined: the examples that the searches of each recent step gave.
    """

    name = "critic"

    def __init__(self, policy: Policy, settings: PlannerSettings) -> None:
        super().__init__(policy.critic, settings)
        self._policy, self._settings = policy, settings
        self.imagined: list[list[Example]] = []

    def add_searches(self, graphs: Iterable[Graph]) -> None:
        """Keep the backed-up values of the nodes that have imagined edges."""
        profile, examples = self._policy.profile, []
        for graph in graphs:
            nodes = [
                node
                for node in graph.nodes.values()
                if any(not edge.is_real for edge in node.edges.values())
            ]
            if nodes:
                self._policy.judge(node for node in graph.nodes.values() if node.is_real)
                graph.back_up(profile.discount, profile.low)
                examples += [self._example(node, self._backed_up(node), {}) for node in nodes]
        self.imagined = [*self.imagined, examples][-_IMAGINED_STEPS:]

    def learn(
        self,
        episodes: Sequence[Episode],
        new: int,
        timeouts: set[Episode],
        random: np.random.Generator,
    ) -> dict[str, float]:
        """Take the updates of one training step and return their metrics.

        ``episodes`` is the whole replay, whose last ``new`` episodes were just played. The last
        step of each of ``timeouts`` is left out.
        """
        settings, profile = self._settings, self._policy.profile
        counts: Counter[Tokens] | None = None
        if profile.is_sparse:
            counts = Counter(chain.from_iterable(chain.from_iterable(e.news for e in episodes)))
        chosen = self._choose_episodes(episodes, new, random)
        paths = {episode: self._rebuild(episode, episode in timeouts) for episode in chosen}
        self._policy.judge(node for _, nodes in paths.values() for node in nodes)
        examples = [] if profile.remembers else list(chain.from_iterable(self.imagined))
        surprises = []
        for episode, (graph, nodes) in paths.items():
            own = self._reanalyse(episode, graph, nodes, counts, chosen[episode])
            surprises.append(max((example.error for example in own), default=0.0))
            examples += own
        surprise = sum(surprises[:new]) / new
        effort = 1.0 if profile.is_sparse else min(max(surprise / _FULL_SURPRISE, 0.2), 1.0)
        if not examples:
            return {}
        errors = np.array([example.error for example in examples])
        sizes = np.array([example.state.size + 3 * len(example.commands) for example in examples])
        # In a game of chance, only fully corrected priorities leave the mean unbiased.
        correction, losses = 1.0 if profile.remembers else 0.5, []
        emphasis = balance_decisions(examples, chosen) if profile.remembers else 1.0
        for _ in range(math.ceil(settings.updates * effort)):
            rows, weights = draw_batch(errors, sizes, settings.batch_size, random, emphasis)
            batch = [examples[row] for row in rows]
            weights = (weights * [example.weight for example in batch]) ** correction
            losses.append(self.update((batch, weights, random)))
        return {"train/critic_loss": sum(losses) / len(losses), "train/critic_error": surprise}

    def microbatch_loss(self, step: Step, indices: NDArray[np.intp]) -> Loss:
        """Return the weighted cross-entropy of values, novelties, lists and rewards."""
        examples, weights, random = step.rows[0]
        policy, profile = self._policy, self._policy.profile
        lists = [policy.widen(example.commands) for example in examples]
        rows = [
            (
                profile.normalize(example.values[command])
                if command in example.values
                else math.nan,
                example.novelties.get(command, math.nan),
                place < len(example.commands),
                example.is_real and bool(profile.candidates),
                example.rewards.get(command, math.nan),
            )
            for example, commands in zip(examples, lists, strict=True)
            for place, command in enumerate(commands)
        ]
        table = np.array(rows)
        batch = encode([example.state for example in examples], lists, policy.words, dropout=random)
        *logits, read = self.module(batch, table[:, 2])
        counts = np.column_stack([~np.isnan(table[:, :2]), table[:, 3]])
        shares = counts * weights[batch.owners, None] / np.maximum(counts.sum(0), 1) * [1, 0.5, 0.5]
        loss = functional.binary_cross_entropy_with_logits(
            torch.stack(logits, 1),
            torch.from_numpy(np.nan_to_num(table[:, :3])).float(),
            torch.from_numpy(shares).float(),
            reduction="sum",
        )
        if len(known := np.flatnonzero(~np.isnan(table[:, 4]))):
            guesses = self.module.rewards(read, batch)[known]
            rewards = torch.from_numpy(table[known, 4]).float()
            loss = loss + functional.binary_cross_entropy_with_logits(guesses, rewards)
        return Loss(loss, {})

    def plain_examples(self) -> list[Any]:
        """Return ``imagined`` as JSON can hold it."""
        return [[(row.state[:2], *row[1:]) for row in rows] for rows in self.imagined]

    def load_examples(self, plain: Sequence[Any]) -> None:
        """Take over what ``plain_examples`` returned."""
        self.imagined = [
            [Example(State(tuple(state[0]), tuple(state[1])), *rest) for state, *rest in rows]
            for rows in plain
        ]

    def _choose_episodes(
        self, episodes: Sequence[Episode], new: int, random: np.random.Generator
    ) -> dict[Episode, float]:
        """Return the new episodes and a sample of the old ones, each with its importance weight.

        The sample has about as many states as the updates take. Rare returns are drawn more often.
        """
        settings, profile = self._settings, self._policy.profile
        old, chosen = episodes[: len(episodes) - new], dict.fromkeys(episodes[-new:], 1.0)
        if not old:
            return chosen
        size = np.mean([state.size for episode in chosen for state in self._states(episode)])
        states = settings.updates * min(settings.batch_size, BATCH_TOKENS / float(size))
        returns = np.array([sum(episode.rewards) for episode in old])
        odds = np.abs(returns - returns.mean())
        odds = odds + odds.mean() + 1e-9 * (profile.high - profile.low)
        lengths = np.array([len(episode.commands) for episode in old])
        chances = np.minimum(odds * states / (odds @ lengths), 1.0)
        for row in np.flatnonzero(random.random(len(old)) < chances).tolist():
            chosen[old[row]] = chances.mean() / chances[row]
        return chosen

    def _states(self, episode: Episode) -> list[State]:
        profile = self._policy.profile
        return episode.states(profile.common, remembers=profile.remembers)

    def _rebuild(self, episode: Episode, is_timeout: bool) -> tuple[Graph, list[Node]]:
        """Return the graph of an episode's real steps, and its nodes turn by turn."""
        graph, count = Graph(), len(episode.observations) - episode.terminated
        nodes = []
        for state, listed in zip(self._states(episode)[:count], episode.lists, strict=False):
            earlier = graph.nodes[state].commands if state in graph.nodes else ()
            nodes.append(graph.visit(state, tuple(dict.fromkeys((*earlier, *listed)))))
        for turn in range(len(episode.commands) - is_timeout):
            child = nodes[turn + 1] if turn + 1 < count else None
            nodes[turn].edges[episode.commands[turn]] = Edge(episode.rewards[turn], child, True)
        return graph, nodes

    def _reanalyse(
        self,
        episode: Episode,
        graph: Graph,
        nodes: Sequence[Node],
        counts: Mapping[Tokens, int] | None,
        weight: float,
    ) -> list[Example]:
        """Return the examples of a judged episode; ``counts``: in how many episodes news occur."""
        profile, commands = self._policy.profile, episode.commands
        novelties: dict[Node, dict[str, float]] = {node: {} for node in nodes}
        if counts is not None:
            bonuses = [
                (1 - _NOVELTY_DISCOUNT) * max((counts[new] ** -0.5 for new in news), default=0.0)
                for news in episode.news
            ]
            guesses = [node.novelty for node in nodes]
            targets = lambda_returns(bonuses, commands, guesses, _NOVELTY_DISCOUNT)
            for node, command, target in zip(nodes, commands, targets, strict=False):
                novelties[node][command] = min(max(target, 0.0), 1.0)
        if profile.remembers:
            # A state holds its turn, so the one at the turn limit is never trained. Bootstrapping
            # from it would make waiting look valuable.
            guesses = [node.q for node in nodes[: len(commands)]]
            lam = _TRACE ** (1 / profile.turns)
            targets = lambda_returns(episode.rewards, commands, guesses, profile.discount, lam)
            turns = zip(nodes, commands, targets, strict=False)
            values = {node: {command: target} for node, command, target in turns}
        else:
            graph.back_up(profile.discount, profile.low)
            values = {node: self._backed_up(node) for node in nodes}
        return [
            self._example(node, known, novelties[node])._replace(
                weight=weight, rewards=self._squash_rewards(node)
            )
            for node, known in values.items()
            if known
        ]

    def _squash_rewards(self, node: Node) -> dict[str, float]:
        """Return the targets of the auxiliary reward loss, where returns add up noisy rewards."""
        profile = self._policy.profile
        if not (profile.remembers and profile.reward_scale):
            return {}
        return {
            command: (1 + math.tanh(2 * edge.reward / profile.reward_scale)) / 2
            for command, edge in node.edges.items()
        }

    def _backed_up(self, node: Node) -> dict[str, float]:
        discount = self._policy.profile.discount
        return {key: node.backed_up(key, discount) for key in node.edges if key in node.q}

    def _example(
        self, node: Node, values: Mapping[str, float], novelties: Mapping[str, float]
    ) -> Example:
        profile = self._policy.profile
        error = max((abs(value - node.q[key]) for key, value in values.items()), default=0.0)
        misses = (abs(novelty - node.novelty[key]) for key, novelty in novelties.items())
        error = max([error / (profile.high - profile.low), *misses])
        return Example(node.state, node.commands, values, novelties, node.is_real, error)
