"""Solve Sokoban by A* over pushes, up to a limit on the work done.

A position is the set of boxes and the region that the player can walk in. The estimate is the
cheapest way to give each box a target of its own, each push distance taken in the empty room, so
it never overestimates and the solution has the fewest pushes. The order is fixed: the same position
has the same solution in any process.

Positions from which no play can win are left out, as far as two cheap and sound rules see. A box is
dead on a cell from which no pushes of this one box in the empty room reach a target (corners, and
walls without a target). Boxes are frozen when none of them can be the first to move, but to a dead
cell; a frozen box that is not on a target loses. Both rules say "deadlock" only where it is one; a
level can be lost without either of them noticing.
"""

import functools
import heapq
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import pairwise
from typing import Literal

from pz_envs.sokoban.levels import Level, walkable

Boxes = frozenset[int]

LIMIT = 10_000_000
"""Work allowed by default: seconds."""

_FAR = 10**6
_MOST_MATCHED = 8  # boxes; the table of the matching has 2 ** boxes entries


@dataclass(frozen=True, slots=True)
class Search:
    """How a search ended.

    ``moves`` are the player's steps when ``status`` is solved; ``unsolvable`` is a proof, and
    ``limit`` says that the work allowed was done without an answer.
    """

    status: Literal["solved", "unsolvable", "limit"]
    moves: tuple[str, ...] = ()
    pushes: int = 0
    positions: int = 0


@dataclass(frozen=True, slots=True)
class _Node:
    """A position met: how it came about by pushing a box away from ``player`` along ``step``."""

    boxes: Boxes
    player: int
    pushes: int
    parent: int
    step: int


def solve(
    level: Level,
    player: int | None = None,
    boxes: Boxes | None = None,
    *,
    limit: int = LIMIT,
) -> Search:
    """Search for a solution from the level's start or from another position of it.

    Args:
        level: the room.
        player: where the player is, else the level's start.
        boxes: where the boxes are, else the level's start.
        limit: work to do, in cells walked over and boxes compared with targets. A position takes
            hundreds of these in a small room and ten thousands in a hall with eight boxes, so that
            the same limit means about the same time in both.
    """
    player = level.player if player is None else player
    boxes = level.boxes if boxes is None else boxes
    live = live_cells(level)
    neighbours = walkable(level)
    estimate = _Estimate(level)
    if is_deadlock(level, live, boxes):
        return Search("unsolvable")
    nodes = [_Node(boxes, player, 0, -1, 0)]
    met: dict[tuple[Boxes, int], int] = {}
    closed: set[tuple[Boxes, int]] = set()
    queue = [(0, 0, 0)]
    walked = 0
    while queue:
        index = heapq.heappop(queue)[2]
        node = nodes[index]
        if node.boxes == level.targets:
            return Search(
                "solved", _walk(level.width, neighbours, nodes, index), node.pushes, len(closed)
            )
        region = reachable(neighbours, node.boxes, node.player)
        key = (node.boxes, min(region))
        if key in closed:
            continue
        if walked + estimate.compared > limit:
            return Search("limit", positions=len(closed))
        walked += len(region)
        closed.add(key)
        pushes = node.pushes + 1
        for box in sorted(node.boxes):
            for step in (-level.width, level.width, -1, 1):
                after = box + step
                if box - step not in region or after not in live or after in node.boxes:
                    continue
                moved = node.boxes - {box} | {after}
                if met.get((moved, box), _FAR) <= pushes:
                    continue
                guess = estimate(moved)
                if guess >= _FAR or locks(level, live, moved, after):
                    continue
                met[moved, box] = pushes
                heapq.heappush(queue, (pushes + guess, guess, len(nodes)))
                nodes.append(_Node(moved, box, pushes, index, step))
    return Search("unsolvable", positions=len(closed))


def reachable(neighbours: Mapping[int, tuple[int, ...]], boxes: Boxes, player: int) -> set[int]:
    """Return the cells that the player can walk to without a push."""
    seen, pending = {player}, [player]
    while pending:
        for cell in neighbours[pending.pop()]:
            if cell not in seen and cell not in boxes:
                seen.add(cell)
                pending.append(cell)
    return seen


class _Estimate:
    """The least pushes that take every box to a target of its own, were each box alone."""

    def __init__(self, level: Level) -> None:
        self._distances = [push_distances(level, target) for target in sorted(level.targets)]
        self._known: dict[Boxes, int] = {}
        self.compared = 0

    def __call__(self, boxes: Boxes) -> int:
        if boxes not in self._known:
            self._known[boxes] = self._matched(boxes)
        return self._known[boxes]

    def _matched(self, boxes: Boxes) -> int:
        if len(boxes) > _MOST_MATCHED:
            self.compared += len(boxes) * len(self._distances)
            nearest = (min(d.get(box, _FAR) for d in self._distances) for box in boxes)
            return min(sum(nearest), _FAR)
        costs = {0: 0}
        for box in boxes:
            after: dict[int, int] = {}
            for number, distances in enumerate(self._distances):
                distance = distances.get(box)
                if distance is None:
                    continue
                self.compared += len(costs)
                for taken, cost in costs.items():
                    if not taken >> number & 1:
                        key = taken | 1 << number
                        after[key] = min(after.get(key, _FAR), cost + distance)
            costs = after
        return min(costs.values(), default=_FAR)


def _walk(
    width: int, neighbours: Mapping[int, tuple[int, ...]], nodes: list[_Node], index: int
) -> tuple[str, ...]:
    """Return every step of the player, walks between pushes included."""
    line = []
    while index >= 0:
        line.append(nodes[index])
        index = nodes[index].parent
    line.reverse()
    cells = [line[0].player]
    for before, push in pairwise(line):
        cells += _path(neighbours, before.boxes, cells[-1], push.player - push.step)
        cells.append(push.player)
    names = {-width: "up", width: "down", -1: "left", 1: "right"}
    return tuple(names[after - before] for before, after in pairwise(cells))


def _path(
    neighbours: Mapping[int, tuple[int, ...]], boxes: Boxes, start: int, goal: int
) -> list[int]:
    """Return the cells of a shortest walk after ``start`` up to ``goal``, which can be reached."""
    came_from = {start: start}
    pending = deque([start])
    while goal not in came_from:
        cell = pending.popleft()
        for beside in neighbours[cell]:
            if beside not in came_from and beside not in boxes:
                came_from[beside] = cell
                pending.append(beside)
    path = []
    while goal != start:
        path.append(goal)
        goal = came_from[goal]
    return path[::-1]


def push_distances(level: Level, target: int) -> Mapping[int, int]:
    """Return, for each cell from which it can, the pushes that take a lone box to ``target``.

    The player is thought to be wherever it is needed, so the true number may be higher.
    """
    distances = {target: 0}
    layer = [target]
    while layer:
        following = []
        for cell in layer:
            for step in (-1, 1, -level.width, level.width):
                box, player = cell + step, cell + 2 * step
                if box in distances or box in level.walls or player in level.walls:
                    continue
                distances[box] = distances[cell] + 1
                following.append(box)
        layer = following
    return distances


@functools.lru_cache(maxsize=256)
def live_cells(level: Level) -> frozenset[int]:
    """Return the cells from which a lone box can be pushed to some target."""
    return frozenset().union(*(push_distances(level, target) for target in level.targets))


def is_deadlock(level: Level, live: frozenset[int], boxes: frozenset[int]) -> bool:
    """Return whether a box is on a dead cell or frozen off its target.

    Args:
        level: the room.
        live: ``live_cells(level)``.
        boxes: where the boxes are now.
    """
    return not (boxes <= live and _frozen(level, live, boxes) <= level.targets)


def locks(level: Level, live: frozenset[int], boxes: frozenset[int], pushed: int) -> bool:
    """Return whether the push that brought a box to ``pushed`` made a deadlock.

    Quicker than ``is_deadlock``, and the same where there was none before: boxes that freeze by a
    push are frozen together with the pushed one.
    """
    return not _can_move(level, live, boxes, pushed) and is_deadlock(level, live, boxes)


def _frozen(level: Level, live: frozenset[int], boxes: frozenset[int]) -> frozenset[int]:
    """Return the largest set of boxes none of which can move first.

    All are taken for frozen, and those that can move although the others cannot are let go, until
    none is left that can.
    """
    frozen = boxes
    while loose := {box for box in frozen if _can_move(level, live, frozen, box)}:
        frozen -= loose
    return frozen


def _can_move(level: Level, live: frozenset[int], fixed: frozenset[int], box: int) -> bool:
    """Return whether ``box`` can be pushed along an axis to a live cell past ``fixed`` boxes."""
    for step in (1, level.width):
        low, high = box - step, box + step
        blocked = low in level.walls or high in level.walls or low in fixed or high in fixed
        if not blocked and (low in live or high in live):
            return True
    return False
