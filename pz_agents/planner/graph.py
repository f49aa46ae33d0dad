"""The graph of one episode, in which equal states are one node, and the values backed up in it.

An edge is a real step or one that the search imagined. A command without an edge has the critic's
value. Values are discounted returns in the game's own units.
"""

from dataclasses import dataclass, field
from typing import NamedTuple

from pz_agents.planner.reader.memory import State

_MAX_SWEEPS = 40
LOSS_DISCOUNT = 0.99


def discount_for(value: float, discount: float) -> float:
    """Return the discount of a value. A loss is hardly discounted, or delaying it would pay."""
    return discount if value > 0 else max(discount, LOSS_DISCOUNT)


class Edge(NamedTuple):
    """What a command leads to; ``child`` is None where the episode ends, and at a chance node.

    likeliest: the most likely next state of a chance node.
    """

    reward: float
    child: Node | None
    is_real: bool = False
    likeliest: State | None = None


@dataclass(slots=True, eq=False)
class Node:
    """A state with its commands.

    commands: the listed ones. In a state that was only imagined, the critic predicts them.
    is_real: the environment has shown it. is_sure: its commands are known or surely predicted.
    q, prior: the critic's outputs for each command; empty until it was asked.
    root_prior: where a language model was asked, its weights for the search in place of ``prior``.
    is_searched: the search has given it an edge.
    withheld: commands whose result the model is unsure of.
    foreseen: the model's answers, also for commands that MCTS has not tried yet.
    snapshot: the environment's state, in a search of the true environment.
    """

    state: State
    commands: tuple[str, ...]
    is_real: bool = False
    is_sure: bool = False
    q: dict[str, float] = field(default_factory=dict)
    prior: dict[str, float] = field(default_factory=dict)
    root_prior: dict[str, float] = field(default_factory=dict)
    is_searched: bool = False
    edges: dict[str, Edge] = field(default_factory=dict)
    withheld: set[str] = field(default_factory=set)
    foreseen: dict[str, Edge | None] = field(default_factory=dict)
    value: float = 0.0
    snapshot: bytes = b""

    def is_untried(self, command: str) -> bool:
        """Return whether a command has no edge, and its prediction was not withheld."""
        return command not in self.edges and command not in self.withheld

    def erase_estimates(self) -> None:
        """Forget the critic's values and the priors, for a control."""
        self.q, self.prior, self.root_prior = dict.fromkeys(self.q, 0.0), {}, {}

    def backed_up(self, command: str, discount: float) -> float:
        """Return the value of a command, by its edge if it has one."""
        if command not in self.edges:
            return self.q[command]
        reward, child, _, _ = self.edges[command]
        return reward + discount_for(child.value, discount) * child.value if child else reward


class Graph:
    """The nodes of one episode, by state, in the order in which they were found.

    Attributes:
        imagined_steps: the edges that the search has tried for the current move.
    """

    def __init__(self) -> None:
        self.nodes: dict[State, Node] = {}
        self.imagined_steps = 0

    def visit(self, state: State, commands: tuple[str, ...]) -> Node:
        """Return the node of a state that the environment has shown."""
        node = self.imagine(state, commands)
        if set(node.commands) != set(commands):
            node.q, node.prior = {}, {}
        node.commands, node.is_real, node.is_sure = commands, True, True
        return node

    def imagine(self, state: State, candidates: tuple[str, ...]) -> Node:
        """Return the node of a predicted state, which may list any of ``candidates``."""
        node = self.nodes.get(state)
        if node is None:
            node = self.nodes[state] = Node(state, candidates)
        return node

    def back_up(self, discount: float, lowest: float) -> None:
        """Set every node's value by value iteration, from ``lowest`` upwards."""
        inner = []
        for node in reversed(self.nodes.values()):
            value = lowest
            for command, q in node.q.items():
                reward, child, _, _ = node.edges.get(command) or (q, None, False, None)
                if child is not None:
                    inner.append((node, reward, child))
                elif reward > value:
                    value = reward
            node.value = value
        for _ in range(_MAX_SWEEPS):
            has_changed = False
            for node, reward, child in inner:
                value = reward + discount_for(child.value, discount) * child.value
                if value > node.value:
                    node.value, has_changed = value, True
            if not has_changed:
                return
