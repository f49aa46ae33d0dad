"""Best-first search: adds edges to the graphs of many episodes at once, in a few batches.

A prediction that is sure becomes an edge to its next state. In a game with chance, any other may
become a chance node: its value is the expectation of the critic's values of the possible next
states (expectimax of depth one).
"""

import heapq
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from pz_agents.acting.returns import learned_reward
from pz_agents.planner.graph import Edge, Graph, Node, discount_for
from pz_agents.planner.policy import Policy
from pz_agents.planner.reader.memory import History, State
from pz_agents.planner.world_model import Chance
from pz_envs.textenv import TextEnv, known_commands

_WAVES = 6
"""Batches of a search. Each goes at most one step deeper."""

_SHORT_WAVES = 2
"""Batches in a training episode whose graph is large already."""


@dataclass(frozen=True, slots=True, eq=False)
class Root:
    """Where one episode's search begins; ``is_training``: the episode will be learned from."""

    graph: Graph
    node: Node
    history: History
    env: TextEnv | None
    is_training: bool = False


Step = tuple[Root, Node, str]

Expand = Callable[[Policy, Sequence[Step]], list[Edge | None]]
"""Returns the edge of each command in its node, or None where it is not known."""


def search(policy: Policy, roots: Sequence[Root], expand: Expand, expansions: int) -> None:
    """Try up to about ``expansions`` new edges from each root, the most promising first."""
    profile, tuning, waves = policy.profile, policy.tuning, min(_WAVES, expansions)
    count, optimism = math.ceil(expansions / waves), tuning.optimism * (profile.high - profile.low)
    short = {root for root in roots if root.is_training and len(root.graph.nodes) > expansions}
    for wave in range(waves):
        if wave == _SHORT_WAVES:
            roots = [root for root in roots if root not in short]
        tried = [
            (root, node, command)
            for root in roots
            for node, command in find_frontier(
                root.node, count, profile.discount, optimism, tuning.policy_in_search
            )
        ]
        roots = add_edges(policy, tried, expand)


def search_breadth_first(policy: Policy, roots: Sequence[Root], expansions: int) -> None:
    """The control: search the model level by level until a win, and give no state a value.

    ``expansions`` limits the edges of a whole episode.
    """
    while roots:
        tried = []
        for root in roots:
            nodes = root.graph.nodes.values()
            left = expansions - sum(len(node.edges) + len(node.withheld) for node in nodes)
            tried += [(root, *pair) for pair in find_shallowest(root.node)[: max(left, 0)]]
        going_on = add_edges(policy, tried, expand_in_model)
        for root in roots:
            for node in root.graph.nodes.values():
                node.erase_estimates()
        roots = going_on


def look_ahead(policy: Policy, roots: Sequence[Root]) -> None:
    """The control: imagine one step of each command at the root, and let the critic value it."""
    tried = [
        (root, root.node, command)
        for root in roots
        for command in root.node.q
        if root.node.is_untried(command)
    ]
    add_edges(policy, tried, expand_in_model)


def expand_in_model(policy: Policy, tried: Sequence[Step]) -> list[Edge | None]:
    """Return the edges that the world model is sure of, and chance nodes.

    Training withholds predicted defeats: the player would avoid them, so a win that the model takes
    for a defeat would never be corrected.
    """
    steps = list(dict.fromkeys((node.state, command) for _, node, command in tried))
    predictions = dict(zip(steps, policy.predict(steps), strict=True))
    edges: list[Edge | None] = []
    chances: dict[int, Chance] = {}
    for root, node, command in tried:
        prediction = predictions[node.state, command]
        is_defeat = prediction.after is None and prediction.reward <= 0
        is_withheld = is_defeat and root.is_training and policy.tuning.withhold_defeats
        if policy.is_sure(prediction) and not is_withheld:
            after = prediction.after
            child = after and root.graph.imagine(after, _list_candidates(policy, after, node))
            edges.append(Edge(prediction.reward, child))
        else:
            if prediction.chance and policy.trusts_chance:
                chances[len(edges)] = prediction.chance
            edges.append(None)
    leaves = {
        after: Node(after, _list_candidates(policy, after, tried[number][1]))
        for number, chance in chances.items()
        for _, after in chance.branches
    }
    policy.evaluate(leaves.values())
    for number, chance in chances.items():
        _, node, command = tried[number]
        edges[number] = _average(policy, chance, leaves, node.q[command])
    return edges


def expand_in_environment(policy: Policy, tried: Sequence[Step]) -> list[Edge | None]:
    """Return the true edges, by stepping each environment from snapshots, and put it back."""
    edges: list[Edge | None] = []
    for root, node, command in tried:
        env = root.env
        if env is None:
            edges.append(None)
            continue
        root.node.snapshot = present = env.snapshot()
        score = env.restore(node.snapshot)[1]["score"]
        observation, reward, terminated, truncated, info = env.step(command)
        child = None
        if not (terminated or truncated):
            commands = tuple(dict.fromkeys(known_commands(info) or ("look",)))
            child = root.graph.visit(root.history.observe(observation, commands), commands)
            child.snapshot = child.snapshot or env.snapshot()
        env.restore(present)
        reward = learned_reward(reward, info["score"] - score)
        if policy.profile.drops_credit and terminated and not info["success"]:
            reward = min(reward, 0.0)
        edges.append(Edge(reward, child))
    return edges


def add_edges(policy: Policy, tried: Sequence[Step], expand: Expand) -> list[Root]:
    """Expand commands, and return the roots whose search goes on.

    These got an edge, and no chance node: its branches take a whole search's time.
    """
    edges = expand(policy, tried) if tried else []
    policy.evaluate(edge.child for edge in edges if edge)
    grown, spent = [], set()
    for (root, node, command), edge in zip(tried, edges, strict=True):
        root.graph.imagined_steps += 1
        if edge and (edge.child is None or edge.child.is_sure):
            node.edges[command], node.is_searched = edge, True
            grown.append(root)
            spent |= {root} if edge.likeliest else set()
        else:
            node.withheld.add(command)
    return [root for root in dict.fromkeys(grown) if root not in spent]


def _list_candidates(policy: Policy, state: State, parent: Node) -> tuple[str, ...]:
    return policy.profile.find_candidates(state) or parent.commands


def _average(policy: Policy, chance: Chance, leaves: dict[State, Node], q: float) -> Edge:
    """Return a chance node as an edge without a child, whose reward is its whole value."""
    value, weight = chance.reward, policy.tuning.chance_weight
    for probability, after in chance.branches:
        best = max(leaves[after].q.values(), default=q)
        value += probability * discount_for(best, policy.profile.discount) * best
    likeliest = chance.branches[0][1] if chance.branches else None
    return Edge(weight * value + (1 - weight) * q, None, likeliest=likeliest)


def find_frontier(
    root: Node, count: int, discount: float, optimism: float, policy_share: float = 0.0
) -> list[tuple[Node, str]]:
    """Return the ``count`` most promising commands without an edge that ``root`` leads to.

    A command promises the rewards on the way to it, plus its value and ``optimism``, discounted.
    As in PUCT, ``policy_share`` of the optimism is scaled by the command's prior, against the best.
    Commands that promise less than a known way to the episode's end are left out.
    """
    level, seen, weight, best_end = [(root, 0.0)], {root}, 1.0, -math.inf
    frontier: list[tuple[float, int, Node, str]] = []
    while level:
        deeper = []
        for node, gained in level:
            prior = node.root_prior or node.prior
            top = max(prior.values(), default=1.0)
            for command, q in node.q.items():
                edge = node.edges.get(command)
                if edge is None:
                    if command not in node.withheld:
                        share = 1 - policy_share * (1 - prior.get(command, top) / top)
                        promise = gained + min(q, weight * q) + weight * optimism * share
                        frontier.append((promise, -len(frontier), node, command))
                elif edge.child is None:
                    best_end = max(best_end, gained + min(edge.reward, weight * edge.reward))
                elif edge.child not in seen:
                    seen.add(edge.child)
                    deeper.append((edge.child, gained + min(edge.reward, weight * edge.reward)))
        level, weight = deeper, weight * discount
    best = heapq.nlargest(count, frontier)
    return [(node, command) for promise, _, node, command in best if promise > best_end]


def find_shallowest(root: Node) -> list[tuple[Node, str]]:
    """Return the commands without an edge nearest to ``root``; none once a win is known."""
    level, seen = [root], {root}
    frontier: list[tuple[Node, str]] = []
    while level:
        edges = [edge for node in level for edge in node.edges.values()]
        if any(edge.child is None and edge.reward > 0 for edge in edges):
            return []
        frontier = frontier or [
            (node, command) for node in level for command in node.q if node.is_untried(command)
        ]
        level = list(dict.fromkeys(e.child for e in edges if e.child and e.child not in seen))
        seen.update(level)
    return frontier
