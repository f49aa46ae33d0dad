"""A BabyAI state as plain values: what the player sees, its description, and its commands.

A high-level command stands for minigrid's low-level actions along a shortest path through the
visible cells. Commands are spelled as in AgentGym. minigrid plays them and pays; ``Scene.after``
only lets the expert look ahead.
"""

from collections import Counter, deque
from collections.abc import Mapping, Sequence
from typing import NamedTuple

Cell = tuple[int, int]
Actions = tuple[int, ...]

LEFT, RIGHT, FORWARD, PICKUP, DROP, TOGGLE = range(6)
"""minigrid's low-level actions."""

STEPS = ((1, 0), (0, 1), (-1, 0), (0, -1))
"""A step in each of minigrid's directions."""

MAX_COMMANDS = 20
"""Commands of one state. Beyond that, those for the farthest things are left out."""

_AHEAD, _SIDE = 6, 3  # minigrid's view of 7 by 7 cells


class Thing(NamedTuple):
    """A wall, door, key, ball or box. Only a door has a state: open, closed or locked."""

    kind: str
    colour: str
    state: str = ""

    @property
    def name(self) -> str:
        """As in ``red ball`` and ``blue closed door``."""
        return " ".join(filter(None, (self.colour, self.state, self.kind)))

    @property
    def is_portable(self) -> bool:
        """Whether it can be picked up."""
        return self.kind in ("key", "ball", "box")


class Goal(NamedTuple):
    """To ``face``, ``pickup``, ``open`` or ``drop`` at any one of ``cells``."""

    verb: str
    cells: frozenset[Cell]


class Sighting(NamedTuple):
    """A thing in view: its name with its number, and how far ahead and to the right it is."""

    name: str
    cell: Cell
    ahead: int
    right: int


class Scene(NamedTuple):
    """The things by cell, and the player's cell, direction and load."""

    things: Mapping[Cell, Thing]
    cell: Cell
    direction: int
    carried: Thing | None

    @property
    def front(self) -> Cell:
        """The cell that the player faces."""
        return self.locate(1, 0)

    def locate(self, ahead: int, right: int) -> Cell:
        """Return the cell that lies so many steps ahead and to the right."""
        dx, dy = STEPS[self.direction]
        return self.cell[0] + ahead * dx - right * dy, self.cell[1] + ahead * dy + right * dx

    def is_free(self, cell: Cell) -> bool:
        """Return whether the player can stand in a cell."""
        return cell not in self.things or self.things[cell].state == "open"

    def can_open(self, door: Thing) -> bool:
        """Return whether a door is not locked, or the player carries its key."""
        return door.state != "locked" or self.carried == Thing("key", door.colour)

    def after(self, actions: Sequence[int]) -> Scene:
        """Return the scene after the actions of one of its commands."""
        scene = self
        for action in actions:
            things, cell, direction, carried = scene
            front = scene.front
            if action in (LEFT, RIGHT):
                direction = (direction + (1 if action == RIGHT else -1)) % 4
            elif action == FORWARD:
                cell = front
            elif action == PICKUP:
                things = dict(things)
                carried = things.pop(front)
            elif action == DROP and carried is not None:
                things, carried = {**things, front: carried}, None
            elif action == TOGGLE:
                state = "closed" if things[front].state == "open" else "open"
                things = {**things, front: things[front]._replace(state=state)}
            scene = Scene(things, cell, direction, carried)
        return scene


def find_visible(scene: Scene) -> dict[Cell, tuple[int, int]]:
    """Return the cells in view, each with its steps ahead and to the right.

    As in minigrid, light spreads sideways and ahead, and ends at walls and shut doors.
    """
    visible: dict[Cell, tuple[int, int]] = {}
    lit = {0}
    for ahead in range(_AHEAD + 1):
        cells = {right: scene.locate(ahead, right) for right in range(-_SIDE, _SIDE + 1)}
        lit_next: set[int] = set()
        for step in (1, -1):
            for right in range(-_SIDE * step, _SIDE * step, step):
                if right in lit and not _is_opaque(scene.things.get(cells[right])):
                    lit.add(right + step)
                    lit_next.update((right, right + step))
        visible |= {cells[right]: (ahead, right) for right in lit}
        lit = lit_next
    return visible


def _is_opaque(thing: Thing | None) -> bool:
    return thing is not None and not thing.is_portable and thing.state != "open"


def list_sightings(scene: Scene, visible: Mapping[Cell, tuple[int, int]]) -> list[Sighting]:
    """Return the things in view but for walls, the nearest first; equal ones are numbered so."""
    cells = [
        cell
        for cell in visible
        if cell in scene.things and scene.things[cell].kind != "wall" and cell != scene.cell
    ]
    cells.sort(key=lambda cell: (visible[cell][0] + abs(visible[cell][1]), visible[cell]))
    counts: Counter[str] = Counter()
    sightings = []
    for cell in cells:
        name = scene.things[cell].name
        counts[name] += 1
        sightings.append(Sighting(f"{name} {counts[name]}", cell, *visible[cell]))
    return sightings


def describe(scene: Scene) -> str:
    """Return what the player sees and carries."""
    places = []
    for name, _, ahead, right in list_sightings(scene, find_visible(scene)):
        steps = [f"{ahead} ahead"] if ahead else []
        steps += [f"{abs(right)} {'right' if right > 0 else 'left'}"] if right else []
        places.append(f"{name} ({', '.join(steps)})")
    lines = [f"You see {'; '.join(places) or 'nothing'}."]
    for ahead in range(1, _AHEAD + 1):
        if _is_opaque(thing := scene.things.get(scene.locate(ahead, 0))):
            lines += [f"A wall is {ahead} ahead."] if thing and thing.kind == "wall" else []
            break
    lines.append(f"You carry {f'a {scene.carried.name}' if scene.carried else 'nothing'}.")
    return " ".join(lines)


def list_commands(scene: Scene) -> dict[str, Actions]:
    """Return the commands that change something, each with its low-level actions."""
    commands: dict[str, Actions] = {"turn left": (LEFT,), "turn right": (RIGHT,)}
    in_front = scene.things.get(scene.front)
    if scene.is_free(scene.front):
        commands["move forward"] = (FORWARD,)
    if in_front is None and scene.carried is not None:
        commands["drop"] = (DROP,)
    if in_front is not None and in_front.kind == "door" and scene.can_open(in_front):
        commands["toggle"] = (TOGGLE,)
    visible = find_visible(scene)
    sightings = list_sightings(scene, visible)
    paths = _find_paths(scene, visible) if sightings else {}
    for name, cell, _, _ in sightings:
        if (path := paths.get(cell)) is None:
            continue
        thing = scene.things[cell]
        if path:
            commands[f"go to {name}"] = path
        if thing.is_portable and scene.carried is None:
            commands[f"pickup {name}"] = (*path, PICKUP)
        elif thing.state == "open":
            commands[f"go through {name}"] = (*path, FORWARD)
        elif thing.kind == "door" and scene.can_open(thing):
            commands[f"toggle and go through {name}"] = (*path, TOGGLE, FORWARD)
    return dict(list(commands.items())[:MAX_COMMANDS])


def _find_paths(scene: Scene, visible: Mapping[Cell, object]) -> dict[Cell, Actions]:
    """Return for each cell the fewest actions after which the player faces it."""
    start = (scene.cell, scene.direction)
    ways: dict[tuple[Cell, int], Actions] = {start: ()}
    paths: dict[Cell, Actions] = {}
    pending = deque([start])
    while pending:
        cell, direction = pose = pending.popleft()
        front = (cell[0] + STEPS[direction][0], cell[1] + STEPS[direction][1])
        paths.setdefault(front, ways[pose])
        moves = {FORWARD: (front, direction)} if front in visible and scene.is_free(front) else {}
        moves |= {LEFT: (cell, (direction - 1) % 4), RIGHT: (cell, (direction + 1) % 4)}
        for action, reached in moves.items():
            if reached not in ways:
                ways[reached] = (*ways[pose], action)
                pending.append(reached)
    return paths
