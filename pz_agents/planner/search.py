"""Best-first search: adds edges to the graphs of many episodes at once, in a few batches."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from pz_agents.planner.graph import Edge, Graph, Node, find_frontier
from pz_agents.planner.policy import Policy
from pz_agents.reader.memory import History
from pz_envs.textenv import TextEnv

_WAVES = 6
"""Batches of a search. Each goes at most one step deeper."""

_SHORT_WAVES = 2
"""Batches in a training episode whose graph is large already."""

_OPTIMISM = 0.1
"""Added to untried commands, as a share of the range of returns. A blank critic goes by depth."""


@dataclass(frozen=True, slots=True, eq=False)
class Root:
    """Where one episode's search begins; ``is_training``: the episode will be learned from."""

    graph: Graph
    node: Node
    history: History
    env: TextEnv | None
    is_training: bool = False


Expansion = tuple[Root, Node, str]

Expand = Callable[[Policy, Sequence[Expansion]], list[Edge | None]]
"""Returns the edge of each command in its node, or None where it is not known."""


def search(policy: Policy, roots: Sequence[Root], expand: Expand, expansions: int) -> None:
    """Try up to about ``expansions`` new edges from each root, the most promising first."""
    profile, waves = policy.profile, min(_WAVES, expansions)
    count, optimism = math.ceil(expansions / waves), _OPTIMISM * (profile.high - profile.low)
    short = {root for root in roots if root.is_training and len(root.graph.nodes) > expansions}
    for wave in range(waves):
        if wave == _SHORT_WAVES:
            roots = [root for root in roots if root not in short]
        tried = [
            (root, node, command)
            for root in roots
            for node, command in find_frontier(root.node, count, profile.discount, optimism)
        ]
        if not tried:
            return
        roots = list(dict.fromkeys(root for root, _, _ in tried))
        edges = expand(policy, tried)
        policy.judge(edge.child for edge in edges if edge)
        for (_, node, command), edge in zip(tried, edges, strict=True):
            if edge and (edge.child is None or edge.child.is_sure):
                node.edges[command] = edge
            else:
                node.withheld.add(command)


def expand_in_model(policy: Policy, tried: Sequence[Expansion]) -> list[Edge | None]:
    """Return the edges that the world model is sure of.

    Training withholds predicted defeats: the player would avoid them, so a win that the model takes
    for a defeat would never be corrected.
    """
    steps = list(dict.fromkeys((node.state, command) for _, node, command in tried))
    predictions = dict(zip(steps, policy.predict(steps), strict=True))
    edges: list[Edge | None] = []
    for root, node, command in tried:
        prediction = predictions[node.state, command]
        is_defeat = prediction.after is None and prediction.reward <= 0
        if policy.is_sure(prediction) and not (is_defeat and root.is_training):
            candidates = policy.profile.candidates or node.commands
            child = prediction.after and root.graph.imagine(prediction.after, candidates)
            edges.append(Edge(prediction.reward, child))
        else:
            edges.append(None)
    return edges


def expand_in_environment(policy: Policy, tried: Sequence[Expansion]) -> list[Edge | None]:
    """Return the true edges, by stepping each environment from snapshots, and put it back."""
    edges: list[Edge | None] = []
    for root, node, command in tried:
        env = root.env
        if env is None:
            edges.append(None)
            continue
        root.node.snapshot = present = env.snapshot()
        score = env.restore(node.snapshot)[1]["score"]
        observation, reward, terminated, _, info = env.step(command)
        child = None
        if not terminated:
            commands = tuple(dict.fromkeys(info["admissible_commands"] or ("look",)))
            child = root.graph.visit(root.history.observe(observation, commands), commands)
            child.snapshot = child.snapshot or env.snapshot()
        env.restore(present)
        edges.append(Edge(learned_reward(reward, info["score"] - score), child))
    return edges


def learned_reward(reward: float, score_gain: float) -> float:
    """Return a step's reward or, where that is 0, its gain in score: some games give only one."""
    return float(reward or score_gain)
