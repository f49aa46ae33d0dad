"""Value and policy targets by value iteration on the recorded turns.

This is Graph Backup (Jiang et al., 2022) with tabular values. It takes the place of MuZero's
Reanalyze: a reward that was found once reaches every state that is known to lead to it.

    Q(s, a) = mean over the recorded outcomes of r + discount * V(s');  0 for an untried command
    V(s)    = max_a Q(s, a)
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace

import numpy as np

from pz_agents.go_explore.graph import StateGraph
from pz_agents.go_explore.states import State
from pz_agents.go_explore.visits import Visit
from pz_agents.search.mcts import softmax
from pz_agents.search.tree import Floats
from pz_agents.worldmodel.replay import Segment

_END = -1
"""Stands for the state after a game's end, whose value is 0."""
_NEGLIGIBLE = 1e-4
_TEMPERATURE = 0.005
"""Of the policy's target, relative to V. At a discount of 0.98, a wasted turn costs 4 nats."""
_SAFE_WEIGHT = 0.3
"""Weight of the policy's target in a state that has taken all known rewards."""


class Backups:
    """The values of a graph's states, over at most ``horizon`` turns."""

    def __init__(self, graph: StateGraph, discount: float, horizon: int) -> None:
        self._graph, self._discount, self._horizon = graph, discount, horizon
        self._read = 0
        self._numbers: dict[State, int] = {}
        self._by_text: dict[int, State] = {}
        # Each state with its longest list: proposals may have been added at its end.
        self._states: list[State] = []
        # The commands of all states lie one after another, from these places on.
        self._offsets = np.zeros(1, np.int64)
        self._outcomes: Counter[tuple[int, int, int, float]] = Counter()
        self._q = self._values = np.zeros(0)
        self._policies: dict[State, Floats] = {}
        self._best_score = 0.0

    def update(self, imitated: Mapping[State, str]) -> None:
        """Read the graph's new visits and iterate; ``imitated`` commands replace the targets."""
        for visit in self._graph.visits[self._read :]:
            self._add(visit)
        self._read = len(self._graph.visits)
        if not self._outcomes:
            return
        self._iterate()
        ends = (end.state.score for end, *_ in self._graph.best_ends())
        self._best_score = max(ends, default=np.inf)
        self._policies = {
            state: np.array([float(command == target) for command in state.commands])
            for state, target in imitated.items()
        }

    def defer_to(self, imitated: Sequence[Segment]) -> None:
        """Let no target contradict these episodes; a state with several commands there has none."""
        targets: dict[State, Floats] = {}
        for segment in imitated:
            for text, shares in zip(segment.observations, segment.policy_target, strict=False):
                state = self._by_text[text]
                targets[state] = shares * _resize(targets.get(state, shares), len(shares))
        self._policies |= targets

    def has_reward_ahead(self, state: State) -> bool:
        """Return whether a recorded state has a positive value."""
        return bool(self._values[self._numbers[state]] > _NEGLIGIBLE)

    def with_values(self, segment: Segment) -> Segment:
        """Return a recorded episode with the values of its states as targets."""
        numbers = [self._numbers[self._by_text[text]] for text in segment.observations[:-1]]
        return replace(segment, values=tuple(self._values[numbers].tolist()))

    def with_policies(self, segment: Segment) -> Segment:
        """Return a recorded episode with the graph's targets for the policy."""
        states = [self._by_text[text] for text in segment.observations[:-1]]
        for state in states:
            if state not in self._policies:
                self._policies[state] = self._policy(state)
        pairs = zip(states, segment.lists, strict=True)
        targets = (_resize(self._policies[state], len(listed)) for state, listed in pairs)
        return replace(segment, policy_target=tuple(targets))

    def _add(self, visit: Visit) -> None:
        state = visit.state
        if not visit.ending:
            self._by_text[visit.text] = state
            if state not in self._numbers:
                self._numbers[state] = len(self._numbers)
                self._states.append(state)
            elif len(state.commands) > len(self._states[self._numbers[state]].commands):
                self._states[self._numbers[state]] = state
        if visit.before is not None:
            origin = visit.before.state
            edge = self._numbers[origin], origin.commands.index(visit.command)
            after = _END if visit.ending else self._numbers[state]
            self._outcomes[*edge, after, state.score - origin.score] += 1

    def _iterate(self) -> None:
        origins, played, after, rewards = map(np.array, zip(*self._outcomes, strict=True))
        offsets = self._offsets = np.cumsum([0, *(len(state.commands) for state in self._states)])
        counts, edges = np.array([*self._outcomes.values()]), offsets[origins] + played
        chances = counts / np.bincount(edges, counts)[edges]
        values = np.zeros(len(offsets))
        for _ in range(self._horizon):
            returns = chances * (rewards + self._discount * values[after])
            self._q = np.bincount(edges, returns, offsets[-1]).astype(float, copy=False)
            values[:_END] = np.maximum.reduceat(self._q, offsets[:-1])
        self._values = values

    def _policy(self, state: State) -> Floats:
        """Return the policy's target; all 0 leaves the state to the network's generalisation."""
        number = self._numbers[state]
        state = self._states[number]
        value, q = self._values[number], self._q[self._offsets[number] : self._offsets[number + 1]]
        if abs(value) > _NEGLIGIBLE:
            return softmax(q, _TEMPERATURE * abs(value))
        if state.score < self._best_score:
            return np.zeros(len(q))
        # Nothing is left to gain, and a death may cost points: stay here, with harmless commands.
        outcomes = [self._graph.known.outcomes(state, command) for command in state.commands]
        safety = np.array([x.safety * (1.0 if x.tries and not x.target else 0.1) for x in outcomes])
        return _SAFE_WEIGHT * softmax(2 * np.log(safety))


def _resize(shares: Floats, count: int) -> Floats:
    """Return the targets of a state's first ``count`` commands; later proposals have 0."""
    return shares if len(shares) == count else np.append(shares, np.zeros(count))[:count]
