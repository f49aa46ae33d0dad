"""MCTS in the world model of text: the episodes' graphs as a ``SearchModel``.

PUCT decides which edges are imagined. A leaf has the critic's value, and its commands have the
policy's probabilities, tilted by their Q-values. The root also has the run's prior. Equal states
are one node of the graph, and a tree follows only its shortest way to each.

Each move has a new tree, but the graph stays: a simulation along known edges asks no network. The
actor plays by the values that are backed up in the graph, and not by the visits, so a plan counts
as soon as it is found.

A small batch costs the networks nearly as much as a full one. So it is filled with edges that later
simulations may ask for. These stay out of the search until one does.
"""

import math
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from pz_agents.planner.graph import Edge, Node, discount_for
from pz_agents.planner.policy import Policy
from pz_agents.planner.search import Root, Step, add_edges, expand_in_model, find_frontier
from pz_agents.search.mcts import Expansion, Leaves, Mcts, Roots, SearchSettings, softmax

# Tried on Sokoban, where half of C_INIT won as often.
C_INIT = 2.5
UNIFORM_SHARE = 0.25
VALUE_PER_NAT = 0.2
"""The lead in Q-value that is worth one nat of the policy, as a share of the range of returns."""

CHANCE_COST = 6
"""A chance node counts as so many simulations, since the critic reads all its branches."""

FULL_BATCH = 2000
"""In tokens. Timed in Courier and Sokoban, where twice as many saved little more."""


class _Path(NamedTuple):
    """The way from a root to ``node``, with its discounted rewards."""

    node: Node
    depth: int = 0
    gained: float = 0.0


class _Leaf(NamedTuple):
    """A row of an ``Expansion``. Without ``logits``, the tree does not come here again."""

    reward: float
    value: float = 0.0
    logits: Sequence[float] = ()


@dataclass(slots=True)
class _Tree:
    """One root's search.

    budget: the simulations that are left.
    depths: the length of the shortest way to each node so far.
    best_end: the highest return of a way to the episode's end.
    """

    root: Root
    budget: int
    depths: dict[Node, int]
    best_end: float = -math.inf


class GraphModel:
    """Steps the trees of ``roots`` along their graphs, and imagines the edges that are missing."""

    def __init__(self, policy: Policy, roots: Sequence[Root], planner: Mcts) -> None:
        self._policy, self._discount = policy, policy.profile.discount
        self._range = policy.profile.high - policy.profile.low
        self._optimism = policy.tuning.optimism * self._range
        self._trees = [_Tree(root, planner.settings.simulations, {root.node: 0}) for root in roots]
        self._paths: dict[int, _Path] = {}
        self._reached: deque[tuple[_Tree, _Path]] = deque()
        for number, tree in enumerate(self._trees):
            self._reach(tree, _Path(tree.root.node), number * planner.nodes_per_tree)

    def roots(self) -> Roots:
        """Return the roots' priors and values. A root with nothing left to try has no commands."""
        priors, values = [], []
        for tree in self._trees:
            node = tree.root.node
            leaf = self._evaluate(node, 0.0)
            is_open = find_frontier(node, 1, self._discount, self._optimism)
            priors.append(softmax(np.array(leaf.logits if is_open else ())))
            values.append(leaf.value)
        return Roots.join(priors, values)

    def step(self, leaves: Leaves) -> Expansion:
        """Imagine a wave's unknown edges in one batch, and return the leaves' expansion."""
        steps = []
        for tree, parent, action, handle in zip(*(part.tolist() for part in leaves), strict=True):
            path = self._paths[parent]
            steps.append((self._trees[tree], path, [*path.node.q][action], handle))
        unknown = [
            (tree.root, path.node, command)
            for tree, path, command, _ in steps
            if self._is_worth_imagining(tree, path, command)
        ]
        add_edges(self._policy, unknown, self._imagine)
        rows = [self._follow(*step) for step in steps]
        return Expansion(
            reward=np.array([row.reward for row in rows], float),
            discount=np.array([discount_for(row.value, self._discount) for row in rows]),
            value=np.array([row.value for row in rows], float),
            logits=np.array([logit for row in rows for logit in row.logits], float),
            counts=np.array([len(row.logits) or -1 for row in rows], np.int64),
        )

    def _imagine(self, policy: Policy, tried: Sequence[Step]) -> list[Edge | None]:
        """Return the edges as ``expand_in_model`` does, but ask only if one was not foreseen."""
        batch = {step: None for step in tried if step[2] not in step[1].foreseen}
        room = FULL_BATCH - sum(node.state.size for _, node, _ in batch)
        while batch and self._reached and room > 0:
            tree, path = self._reached.popleft()
            node = path.node
            for command in node.q:
                if command not in node.foreseen and self._is_worth_imagining(tree, path, command):
                    batch[tree.root, node, command] = None
                    room -= node.state.size
        if batch:
            edges = expand_in_model(policy, list(batch))
            policy.evaluate(edge.child for edge in edges if edge)
            for (_, node, command), edge in zip(batch, edges, strict=True):
                node.foreseen[command] = edge
        return [node.foreseen[command] for _, node, command in tried]

    def _reach(self, tree: _Tree, path: _Path, handle: int) -> None:
        """Keep a leaf's path. Its commands may be foreseen if all cost less than another batch."""
        self._paths[handle] = path
        if 2 * path.node.state.size * len(path.node.q) <= FULL_BATCH:
            self._reached.append((tree, path))

    def _is_worth_imagining(self, tree: _Tree, path: _Path, command: str) -> bool:
        """Return whether an edge is unknown, and promises more than a known way to the end."""
        node = path.node
        if tree.budget <= 0 or not node.is_untried(command):
            return False
        optimism = self._discount**path.depth * self._optimism
        return self._add_reward(path, node.q[command]) + optimism > tree.best_end

    def _add_reward(self, path: _Path, reward: float) -> float:
        return path.gained + discount_for(reward, self._discount) ** path.depth * reward

    def _follow(self, tree: _Tree, path: _Path, command: str, handle: int) -> _Leaf:
        """Return where a command leads; the critic's value if the graph has no such edge."""
        edge = path.node.edges.get(command)
        tree.budget -= CHANCE_COST if edge and edge.likeliest else 1
        if edge is None:
            return _Leaf(path.node.q[command])
        gained, depth = self._add_reward(path, edge.reward), path.depth + 1
        if edge.child is None:
            tree.best_end = max(tree.best_end, gained)
            return _Leaf(edge.reward)
        leaf = self._evaluate(edge.child, edge.reward)
        if tree.depths.get(edge.child, math.inf) <= depth:
            return leaf._replace(logits=())
        tree.depths[edge.child] = depth
        self._reach(tree, _Path(edge.child, depth, gained), handle)
        return leaf

    def _evaluate(self, node: Node, reward: float) -> _Leaf:
        """Return a node's value and the logits of its commands."""
        prior, uniform = node.root_prior or node.prior, UNIFORM_SHARE / len(node.q)
        logits = [
            math.log((1 - UNIFORM_SHARE) * prior.get(command, 0.0) + uniform)
            + q / (VALUE_PER_NAT * self._range)
            for command, q in node.q.items()
        ]
        return _Leaf(reward, max(node.q.values()), logits)


class BlindModel(GraphModel):
    """The control: it erases the prior, the policy and the critic's values from every node."""

    def _evaluate(self, node: Node, reward: float) -> _Leaf:
        node.erase_estimates()
        return super()._evaluate(node, reward)


def search_tree(
    policy: Policy, roots: Sequence[Root], simulations: int, model: type[GraphModel] = GraphModel
) -> None:
    """Grow the graphs of ``roots`` by at most one edge a simulation."""
    returns = policy.profile.high - policy.profile.low
    planner = Mcts(SearchSettings(simulations=simulations, c_init=C_INIT, value_floor=returns))
    graphs = model(policy, roots, planner)
    planner.search(graphs.roots(), graphs)
