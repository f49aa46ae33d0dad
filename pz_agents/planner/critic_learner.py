"""Trains the critic and the policy head on new episodes, reanalysed old ones and imagined states.

In a deterministic game, targets are the Q-values backed up in an episode's graph. With memory or
chance, a maximum over samples would be too high. Then targets are the returns of Q*(lambda)
(Harutyunyan et al. 2016), and regression averages them:

    G_t = r_t + discount (V + lambda (G_t+1 - V + gap))

V is max_a Q(s_t+1, a), and gap is V - Q(s_t+1, a_t+1). Small gaps are mostly noise, and their sum
over an episode would inflate the values. They count as 0, as all do in Peng's Q(lambda). Where V is
negative they stay: if every episode ends in the same defeat, only they show a way around it.
Costs may count less in these returns; see ``looks.py``.
"""

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain
from typing import Any, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor
from torch.nn import functional

from pz_agents.algorithms.losses import Loss
from pz_agents.learner.batching import Step
from pz_agents.planner.fitting import AveragingUpdater, draw_batch
from pz_agents.planner.graph import Edge, Graph, Node, discount_for
from pz_agents.planner.kept_graph import is_fixed
from pz_agents.planner.lessons import SelfImitation, do_wins_pay, measure_merit
from pz_agents.planner.looks import has_costly_wins
from pz_agents.planner.policy import BATCH_TOKENS, Policy
from pz_agents.planner.profile import Profile
from pz_agents.planner.reader.memory import State
from pz_agents.planner.replay import Episode
from pz_agents.planner.settings import PlannerSettings

_LIST_LOSS = 0.5
"""The scale of the loss of the predicted lists; that of the Q-values is 1."""

_POLICY_ERROR = 0.3
"""What a wrong policy counts for in an example's priority; a wrong value counts for up to 1."""

_FULL_ERROR = 0.15
"""Below this mean of the new episodes' largest errors, the critic takes fewer updates."""


class Example(NamedTuple):
    """A state with targets for some of its commands.

    values: discounted returns.
    is_real: whether ``commands`` were listed by the environment.
    error: its priority, the largest error of the critic; for values, as a share of their range.
    weight: the importance weight of its episode.
    rewards: immediate ones, squashed to 0..1.
    best: the command that the policy head imitates, if any.
    """

    state: State
    commands: Sequence[str]
    values: Mapping[str, float]
    is_real: bool
    error: float
    weight: float = 1.0
    rewards: Mapping[str, float] = {}
    best: str | None = None


def lambda_returns(
    rewards: Sequence[float],
    commands: Sequence[str],
    values: Sequence[Mapping[str, float]],
    discount: float,
    lam: float = 0.9,
    least_gap: float = 0.0,
) -> list[float]:
    """Return [L] targets of Q*(lambda); ``values`` has L states, and one more if it was cut off."""
    best = ahead = max(values[len(rewards)].values()) if len(values) > len(rewards) else 0.0
    targets = [0.0] * len(rewards)
    for turn in reversed(range(len(rewards))):
        targets[turn] = rewards[turn] + discount_for(best, discount) * ahead
        best = max(values[turn].values())
        gap = best - values[turn][commands[turn]]
        is_noise = gap < least_gap and best > 0
        ahead = best + lam * (targets[turn] - best + (0.0 if is_noise else gap))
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
    """Fits the critic to targets with cross-entropy and prioritized replay.

    Attributes:
        imagined: the examples that the searches of each recent step gave.
    """

    name = "critic"

    def __init__(self, policy: Policy, settings: PlannerSettings) -> None:
        super().__init__(policy.critic, settings)
        self._policy, self._settings = policy, settings
        self.imagined: list[list[Example]] = []

    def add_searches(self, graphs: Iterable[Graph]) -> None:
        """Keep the backed-up values and the best command of the nodes that have imagined edges."""
        profile, examples = self._policy.profile, []
        for graph in graphs:
            nodes = [
                node
                for node in graph.nodes.values()
                if any(not edge.is_real for edge in node.edges.values())
            ]
            if nodes:
                self._policy.evaluate(node for node in graph.nodes.values() if node.is_real)
                graph.back_up(profile.discount, profile.low)
            for node in nodes:
                values = self._backed_up(node)
                best = max(values, key=values.__getitem__, default=None)
                is_best = len(values) > 1 and max(values.values()) >= node.value
                example = self._example(node, values)
                examples.append(example._replace(best=best) if is_best else example)
        steps = self._policy.tuning.imagined_steps
        self.imagined = [*self.imagined, examples][-steps:] if steps else []

    def learn(
        self,
        episodes: Sequence[Episode],
        played: Mapping[Episode, Graph],
        played_with: Profile,
        timeouts: set[Episode],
        random: np.random.Generator,
    ) -> dict[str, float]:
        """Take the updates of one training step and return their metrics.

        Args:
            episodes: the whole replay, which ends with those just played.
            played: the graphs of these; the critic is not asked again about their states.
            played_with: the profile that their values are in.
            timeouts: the episodes whose last step is left out.
            random: draws episodes, batches and dropout.
        """
        settings, profile = self._settings, self._policy.profile
        only_wins = self._seeks_wins(episodes)
        chosen = self._choose_episodes(episodes, len(played), random, only_wins)
        paths = {episode: self._rebuild(episode, episode in timeouts) for episode in chosen}
        if played_with.has_chance == profile.has_chance:
            for episode, graph in played.items():
                _copy_outputs(graph, played_with, paths[episode][0], profile)
        self._policy.evaluate(node for _, nodes in paths.values() for node in nodes)
        examples = [] if profile.remembers else list(chain.from_iterable(self.imagined))
        imitation = SelfImitation(
            episodes,
            remembers=profile.remembers,
            only_wins=only_wins,
            above_mean=not (profile.is_deterministic or is_fixed(episodes)),
        )
        largest, cost_weight = [], self._weigh_costs(episodes)
        for episode, (graph, nodes) in paths.items():
            own = self._reanalyse(episode, graph, nodes, chosen[episode], cost_weight)
            largest.append(max((example.error for example in own.values()), default=0.0))
            if self._policy.tuning.policy_loss:
                _add_lessons(imitation.select_targets(episode), nodes, own)
            examples += own.values()
        if not examples:
            return {}
        error = sum(largest[: len(played)]) / len(played)
        effort = 1.0 if profile.is_sparse else min(max(error / _FULL_ERROR, 0.2), 1.0)
        balances = profile.remembers and self._policy.tuning.balance_decisions
        emphasis = balance_decisions(examples, chosen) if balances else 1.0
        loss = self._fit(examples, emphasis, math.ceil(settings.updates * effort), random)
        return {"train/critic_loss": loss, "train/critic_error": error}

    def microbatch_loss(self, step: Step, indices: NDArray[np.intp]) -> Loss:
        """Return the sum of the losses of values, lists, the policy and rewards."""
        examples, weights, random = step.rows[0]
        policy, profile, tuning = self._policy, self._policy.profile, self._policy.tuning
        lists = [policy.add_candidates(example.state, example.commands) for example in examples]
        rows = [
            (example, place, command)
            for example, commands in zip(examples, lists, strict=True)
            for place, command in enumerate(commands)
        ]
        listed = np.array([place < len(example.commands) for example, place, _ in rows], float)
        inputs = policy.read([example.state for example in examples], lists, listed, random)
        out, weights = self.module(inputs), weights[inputs.batch.owners]

        def gather(name: str) -> np.ndarray:
            return np.array([getattr(row, name).get(command, np.nan) for row, _, command in rows])

        values = np.clip((gather("values") - profile.low) / (profile.high - profile.low), 0, 1)
        loss = _cross_entropy(out.value, values, weights)
        if profile.candidates:
            known = np.where([example.is_real for example, _, _ in rows], listed, np.nan)
            loss = loss + _LIST_LOSS * _cross_entropy(out.listed, known, weights)
        best = [row for row, (example, _, command) in enumerate(rows) if command == example.best]
        if tuning.policy_loss and best:
            loss = loss - tuning.policy_loss * out.log_prior[best].sum() / len(examples)
        if tuning.reward_loss and any(example.rewards for example in examples):
            guesses = self.module.rewards(out.read, inputs.batch)
            loss = loss + tuning.reward_loss * _cross_entropy(guesses, gather("rewards"), 1.0)
        return Loss(loss, {})

    def plain_examples(self) -> list[Any]:
        """Return ``imagined`` as JSON can hold it. The fourth place of a row is unused."""
        return [
            [(row.state[:2], *row[1:3], {}, *row[3:]) for row in rows] for rows in self.imagined
        ]

    def load_examples(self, plain: Sequence[Any]) -> None:
        """Take over what ``plain_examples`` returned."""
        self.imagined = [
            [
                Example(State(tuple(row[0][0]), tuple(row[0][1])), *row[1:3], *row[4:])
                for row in rows
            ]
            for rows in plain
        ]

    def _fit(
        self,
        examples: Sequence[Example],
        emphasis: NDArray[np.float64] | float,
        updates: int,
        random: np.random.Generator,
    ) -> float:
        """Take ``updates`` updates and return their mean loss."""
        profile = self._policy.profile
        # A deep search lives on the values, and the policy's larger gradient delays their learning.
        self.module.policy_trains_reader = not (profile.is_deterministic and profile.can_imagine)
        errors = np.array([example.error for example in examples])
        sizes = np.array([example.state.size + 3 * len(example.commands) for example in examples])
        # In a game of chance, only fully corrected priorities leave the mean unbiased.
        correction, losses = 0.5 if profile.is_deterministic else 1.0, []
        for _ in range(updates):
            rows, weights = draw_batch(errors, sizes, self._settings.batch_size, random, emphasis)
            batch = [examples[row] for row in rows]
            weights = (weights * [example.weight for example in batch]) ** correction
            losses.append(self.update((batch, weights, random)))
        return sum(losses) / len(losses)

    def _seeks_wins(self, episodes: Sequence[Episode]) -> bool:
        """Return whether wins count in place of returns: a first win may cost more than to quit."""
        if not self._settings.seeks_wins or not self._policy.profile.has_rare_wins:
            return False
        return any(episode.won for episode in episodes) and do_wins_pay(episodes)

    def _weigh_costs(self, episodes: Sequence[Episode]) -> float:
        """Return the factor on the costs of turns that do not end the game."""
        is_on = self._settings.seeks_wins and self._policy.tuning.ignore_losses
        return self._policy.profile.win_rate if is_on and has_costly_wins(episodes) else 1.0

    def _choose_episodes(
        self, episodes: Sequence[Episode], new: int, random: np.random.Generator, only_wins: bool
    ) -> dict[Episode, float]:
        """Return the new episodes and a sample of the old ones, each with its importance weight.

        The sample has about as many states as the updates take. Rare returns are drawn more often.
        """
        settings, profile, view = self._settings, self._policy.profile, self._policy.view
        old, chosen = episodes[: len(episodes) - new], dict.fromkeys(episodes[-new:], 1.0)
        if not old:
            return chosen
        size = np.mean([state.size for episode in chosen for state in episode.states(view)])
        states = settings.updates * min(settings.batch_size, BATCH_TOKENS / float(size))
        returns = np.array([float(e.won) if only_wins else measure_merit(e) for e in old])
        odds = np.abs(returns - returns.mean())
        odds = odds + odds.mean() + 1e-9 * (profile.high - profile.low)
        lengths = np.array([len(episode.commands) for episode in old])
        chances = np.minimum(odds * states / (odds @ lengths), 1.0)
        for row in np.flatnonzero(random.random(len(old)) < chances).tolist():
            chosen[old[row]] = chances.mean() / chances[row]
        return chosen

    def _rebuild(self, episode: Episode, is_timeout: bool) -> tuple[Graph, list[Node]]:
        """Return the graph of an episode's real steps, and its nodes turn by turn."""
        graph, count = Graph(), len(episode.observations) - episode.terminated
        nodes, states = [], episode.states(self._policy.view)
        for state, listed in zip(states[:count], episode.lists, strict=False):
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
        weight: float,
        cost_weight: float,
    ) -> dict[Node, Example]:
        """Return an evaluated episode's examples."""
        profile, tuning, commands = self._policy.profile, self._policy.tuning, episode.commands
        if profile.is_deterministic:
            graph.back_up(profile.discount, profile.low)
            values = {node: self._backed_up(node) for node in nodes}
        else:
            # A state with memory holds its turn, so the one at the turn limit is never trained.
            # Bootstrapping from it would make waiting look valuable.
            guesses = [node.q for node in (nodes[: len(commands)] if profile.remembers else nodes)]
            lam = tuning.trace ** (1 / profile.turns)
            gap = tuning.least_gap * (profile.high - profile.low)
            rewards = [reward * cost_weight if reward < 0 else reward for reward in episode.rewards]
            if episode.terminated:
                rewards[-1] = episode.rewards[-1]
            targets = lambda_returns(rewards, commands, guesses, profile.discount, lam, gap)
            values = {node: {} for node in nodes}
            for node, command, target in zip(nodes, commands, targets, strict=False):
                values[node][command] = target
        return {
            node: self._example(node, known)._replace(
                weight=weight, rewards=self._squash_rewards(node)
            )
            for node, known in values.items()
            if known
        }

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

    def _example(self, node: Node, values: Mapping[str, float]) -> Example:
        profile = self._policy.profile
        error = max((abs(value - node.q[key]) for key, value in values.items()), default=0.0)
        share = error / (profile.high - profile.low)
        return Example(node.state, node.commands, values, node.is_real, share)


def _add_lessons(
    lessons: Mapping[int, str], nodes: Sequence[Node], examples: dict[Node, Example]
) -> None:
    """Give an episode's examples the commands that the policy imitates."""
    for turn, command in lessons.items():
        if example := examples.get(node := nodes[turn]):
            error = max(example.error, _POLICY_ERROR * (1 - node.prior[command]))
            examples[node] = example._replace(best=command, error=error)


def _copy_outputs(source: Graph, old: Profile, target: Graph, new: Profile) -> None:
    """Give the nodes of ``target`` the critic's outputs in ``source``, in the range of ``new``."""
    scale = (new.high - new.low) / (old.high - old.low)
    for state, node in target.nodes.items():
        known = source.nodes.get(state)
        if known is not None and known.q.keys() == set(node.commands):
            node.q = {command: new.low + (q - old.low) * scale for command, q in known.q.items()}
            node.prior = known.prior or dict.fromkeys(known.q, 0.0)


def _cross_entropy(logits: Tensor, targets: np.ndarray, weights: np.ndarray | float) -> Tensor:
    """Return the weighted mean binary cross-entropy over the targets that are not NaN."""
    is_known = ~np.isnan(targets)
    shares = torch.from_numpy(is_known * weights / max(is_known.sum(), 1)).float()
    known = torch.from_numpy(np.nan_to_num(targets)).float()
    return functional.binary_cross_entropy_with_logits(logits, known, shares, reduction="sum")
