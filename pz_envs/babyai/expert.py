"""BabyAI's expert. It knows the whole layout, also what the player has not seen.

It first finds what stands in the way of the mission: a locked door, a thing in a doorway, full
hands. Then it searches for few commands that reach this nearer goal.
"""

import heapq
import itertools
from collections.abc import Set

from pz_envs.babyai.scene import (
    DROP,
    PICKUP,
    STEPS,
    TOGGLE,
    Actions,
    Cell,
    Goal,
    Scene,
    Thing,
    list_commands,
)

_LOCK_COST, _BLOCK_COST = 40, 20  # in cells of a detour that is preferred
_CELLS_A_TURN = 3.0  # the search's estimate of how far one command leads
_STEP_COST = 0.05  # of a low-level step, in turns
_MOST_STATES = 2000
_RING = ((1, 0), (1, 1), (0, 1), (-1, 1), (-1, 0), (-1, -1), (0, -1), (1, -1))


def plan_commands(scene: Scene, goal: Goal) -> list[str]:
    """Return commands that reach ``goal`` or remove its next obstacle; none without a way."""
    goal = _find_next_goal(scene, goal)
    distances = _measure_distances(scene, goal.cells, may_clear=False)[0]
    order = itertools.count()
    pending: list[tuple[float, int, float, Scene, list[str]]] = [(0.0, next(order), 0.0, scene, [])]
    seen: set[tuple[Cell, int, Thing | None]] = set()
    while pending and len(seen) < _MOST_STATES:
        _, _, cost, state, plan = heapq.heappop(pending)
        if plan and not plan[-1]:  # the mark of a plan that reaches the goal
            return plan[:-1]
        key = (state.cell, state.direction, state.things.get(state.front))
        if key in seen:
            continue
        seen.add(key)
        for command, actions in list_commands(state).items():
            after = state.after(actions)
            total = cost + 1 + _STEP_COST * len(actions)
            if _reaches(goal, after, actions):
                heapq.heappush(pending, (total, next(order), total, after, [*plan, command, ""]))
            elif actions[-1] not in (PICKUP, DROP) and after.cell in distances:
                estimate = total + 1 + distances[after.cell] / _CELLS_A_TURN
                heapq.heappush(pending, (estimate, next(order), total, after, [*plan, command]))
    return []


def _reaches(goal: Goal, after: Scene, actions: Actions) -> bool:
    if goal.verb == "open":
        door = after.front if actions[-1] == TOGGLE else after.cell
        return TOGGLE in actions and door in goal.cells and after.is_free(door)
    last = {"pickup": PICKUP, "drop": DROP}.get(goal.verb)
    is_right_action = actions[-1] == last if last else actions[-1] not in (PICKUP, DROP)
    return is_right_action and after.front in goal.cells


def _find_next_goal(scene: Scene, goal: Goal) -> Goal:
    """Return ``goal``, or what must be done before it."""
    for _ in range(3):  # a door, its key, and a thing before the key
        cell = _find_obstacle(scene, goal)
        if cell is None:
            break
        thing = scene.things[cell]
        if thing.is_portable:
            goal = Goal("pickup", frozenset([cell]))
        else:
            key = Thing("key", thing.colour)
            goal = Goal("pickup", frozenset(at for at, t in scene.things.items() if t == key))
    if scene.carried is not None and (goal.verb == "pickup" or not goal.cells):
        return Goal("drop", _find_spare_cells(scene))
    return goal


def _find_obstacle(scene: Scene, goal: Goal) -> Cell | None:
    """Return the first thing or locked door on the best way to ``goal``."""
    following = _measure_distances(scene, goal.cells, may_clear=True)[1]
    cell = scene.cell
    while cell in following:
        cell = following[cell]
        thing = scene.things.get(cell)
        is_used = cell not in goal.cells or goal.verb == "open"
        if thing is not None and is_used and (thing.is_portable or not scene.can_open(thing)):
            return cell
    return None


def _measure_distances(
    scene: Scene, targets: Set[Cell], *, may_clear: bool
) -> tuple[dict[Cell, int], dict[Cell, Cell]]:
    """Return each cell's distance to the nearest target, and the next cell on that way.

    With ``may_clear``, ways lead through things and locked doors too, at a cost.
    """
    distances = dict.fromkeys(targets, 0)
    following: dict[Cell, Cell] = {}
    pending = sorted((0, cell) for cell in targets)
    while pending:
        distance, cell = heapq.heappop(pending)
        for dx, dy in STEPS:
            other = (cell[0] + dx, cell[1] + dy)
            cost = _find_cost(scene, other)
            if cost is None or (cost > 1 and not may_clear) or other in distances:
                continue
            distances[other], following[other] = distance + cost, cell
            heapq.heappush(pending, (distance + cost, other))
    return distances, following


def _find_cost(scene: Scene, cell: Cell) -> int | None:
    """Return what it costs to pass a cell; None for a wall."""
    thing = scene.things.get(cell)
    if thing is None:
        return 1
    if thing.kind == "door":
        return 1 if scene.can_open(thing) else _LOCK_COST
    return _BLOCK_COST if thing.is_portable else None


def _find_spare_cells(scene: Scene) -> frozenset[Cell]:
    """Return the empty cells where a thing blocks no door and cuts no way."""
    reachable = _measure_distances(scene, {scene.cell}, may_clear=False)[0]
    empty = [cell for cell in reachable if cell not in scene.things]

    def is_spare(cell: Cell) -> bool:
        ring = [scene.things.get((cell[0] + dx, cell[1] + dy)) for dx, dy in _RING]
        edges = sum((ring[n] is None) != (ring[n - 1] is None) for n in range(len(ring)))
        return edges <= 2 and not any(thing and thing.kind == "door" for thing in ring[::2])

    return frozenset(filter(is_spare, empty)) or frozenset(empty)
