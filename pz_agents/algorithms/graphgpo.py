r"""Graph-based group policy optimisation (GraphGPO, arXiv 2605.26684), from a second-hand account.

The rollouts of a task are merged into one graph of states. A move to a state whose shortest path to
a win has d moves earns

    R = 10 decay^d        A = A_E + omega (R - mean) / (std + 1e-6)

with the mean and the deviation over all moves from the same state, and A_E as in GRPO. So a move in
a lost rollout gets credit where another rollout won from the state that it led to. A state with no
path to a win counts as one move further than the furthest that has one. The loss is GRPO's.

A state is the environment's (``TextEnv.state_key``) together with the set of observations so far.
Without them, searching a room would change nothing and look useless.
"""

from collections import deque
from collections.abc import Hashable, Sequence
from itertools import pairwise
from typing import Literal

import numpy as np
import pydantic

from pz_agents.algorithms import Algorithm, Credit, gigpo, grpo
from pz_agents.types import Trajectory

WIN_REWARD = 10.0

MOVE_EPSILON = 1e-6
"""The authors' value. Rewards shrink tenfold with each move, so GRPO's 1e-4 mutes early moves."""

_WON, _LOST = "won", "lost"


class Options(grpo.ClipOptions):
    """What can be changed about GraphGPO, beside the policy loss."""

    decay: float = pydantic.Field(default=0.1, gt=0, lt=1)
    """Factor on a move's reward for each further move to a win."""

    omega: float = pydantic.Field(default=1.0, ge=0)
    """Weight of the moves' advantages beside the rollout's; 0 is GRPO."""

    scale: Literal["group", "none"] = "group"
    """Divide both advantages by their group's standard deviation, or not."""

    knowledge: bool = True
    """A state includes the set of observations so far."""


def credit(trajectories: Sequence[Trajectory], options: Options) -> Credit:
    """Give the tokens of every turn their rollout's advantage and their move's."""
    paths = [_path(item, options.knowledge) for item in trajectories]
    graphs: dict[str, list[list[Hashable]]] = {item.group_id: [] for item in trajectories}
    for item, path in zip(trajectories, paths, strict=True):
        if item.status == "ok":
            graphs[item.group_id].append(path)
    distances = {group: distances_to_win(own) for group, own in graphs.items()}
    numbers: dict[Hashable, str] = {}
    rewards, states = [], []
    for item, path in zip(trajectories, paths, strict=True):
        known = distances[item.group_id]
        beyond = max(known.values()) + 1
        for state, following in pairwise(path):
            reward = WIN_REWARD * options.decay ** known.get(following, beyond)
            rewards.append(reward if item.status == "ok" else np.nan)
            states.append(numbers.setdefault((item.group_id, state), str(len(numbers))))
    return gigpo.credit_by_state(
        trajectories, np.array(rewards), states, options.omega, options.scale, MOVE_EPSILON
    )


def distances_to_win(paths: Sequence[Sequence[Hashable]]) -> dict[Hashable, int]:
    """Return the fewest moves to a win from each state that has a path to one, by BFS."""
    predecessors: dict[Hashable, list[Hashable]] = {}
    for path in paths:
        for state, following in pairwise(path):
            predecessors.setdefault(following, []).append(state)
    distances: dict[Hashable, int] = {_WON: 0}
    queue = deque(distances)
    while queue:
        state = queue.popleft()
        for before in predecessors.get(state, ()):
            if before not in distances:
                distances[before] = distances[state] + 1
                queue.append(before)
    return distances


def _path(trajectory: Trajectory, knowledge: bool) -> list[Hashable]:
    """Return the state before each turn, and then the episode's end."""
    seen: frozenset[str] = frozenset()
    path: list[Hashable] = []
    for step in trajectory.steps:
        if knowledge:
            seen |= {step.observation}
        path.append((gigpo.state_of(step), seen))
    return [*path, _WON if trajectory.success else _LOST]


GRAPHGPO = Algorithm(program=gigpo.program, credit=credit, loss=grpo.loss, defaults=Options())
