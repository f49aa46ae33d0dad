"""What a replay shows of one of the planner's moves, and what a training episode keeps of it."""

from collections.abc import Sequence
from typing import Any

from pz_agents.planner.graph import Node
from pz_agents.planner.kept_graph import Route
from pz_agents.planner.profile import Profile
from pz_agents.planner.reader.tokens import join_tokens

_MAX_COMMANDS = 12
_MAX_PLAN = 20
_MAX_LINE = 8


def describe_move(node: Node, command: str, route: Route, profile: Profile) -> dict[str, Any]:
    """Return the notes of playing ``command`` in ``node``.

    values, prior: the Q-value and the policy's probability of the best commands and the played one.
    plan: the commands that the search means to play, this one first.
    imagined: the predicted next observation; with chance, the most likely one.
    imagined_line: the predicted observations along the plan, up to the episode's end.
    no_search: why the search does not run in this game.
    """
    values = {name: node.backed_up(name, profile.discount) for name in node.q}
    shown = dict.fromkeys(
        [*sorted(values, key=lambda name: -values[name])[:_MAX_COMMANDS], command]
    )
    notes: dict[str, Any] = {"values": {name: round(values[name], 4) for name in shown}}
    if node.prior:
        notes["prior"] = {name: round(node.prior[name], 4) for name in shown}
    if route:
        return notes | {"plan": [name for _, name in route[:_MAX_PLAN]]}
    if node.is_searched and command in node.edges:
        plan = notes["plan"] = _trace_plan(node, command, profile.discount)
        if line := _list_observations(node, plan[:_MAX_LINE]):
            notes |= {"imagined": line[0], "imagined_line": line}
    elif profile.no_search:
        notes["no_search"] = profile.no_search
    return notes


def describe_root(
    node: Node, commands: Sequence[str], discount: float
) -> dict[str, list[float]] | None:
    """Return the [A] `q_values` and `policy` of a searched turn; None for any other."""
    if not node.is_searched:
        return None
    record = {"q_values": [round(float(node.backed_up(name, discount)), 4) for name in commands]}
    if node.prior:
        record["policy"] = [round(float(node.prior[name]), 4) for name in commands]
    return record


def _list_observations(node: Node, plan: list[str]) -> list[str]:
    observations = []
    for command in plan:
        edge = node.edges.get(command)
        if edge and (after := edge.child.state if edge.child else edge.likeliest):
            observations.append(join_tokens(after.observation))
        if edge is None or edge.child is None:
            break
        node = edge.child
    return observations


def _trace_plan(node: Node, command: str, discount: float) -> list[str]:
    """Return ``command`` and the best ones after it, as far as the graph has their edges."""
    plan, seen = [command], {node}
    while len(plan) < _MAX_PLAN and (edge := node.edges.get(plan[-1])):
        if edge.child is None or edge.child in seen or not edge.child.q:
            break
        node = edge.child
        seen.add(node)
        plan.append(max((node.backed_up(name, discount), name) for name in node.q)[1])
    return plan
