"""A list of commands for experiments: about 50 in place of thousands.

It is made from what a player can see: the room, the inventory, the last thing in focus, and the
instruction's forms of commands. It knows the house's rooms and what its tools are for, but neither
the task nor its solution. To keep it short, only a thing that is carried or in focus can be moved,
and circuits are joined without wires. It is sorted, since the engine's order can reveal an answer.
"""

import re
from collections import Counter
from collections.abc import Iterator, Sequence

from pz_envs.scienceworld.short_list import list_door_commands
from pz_envs.scienceworld.things import Thing, read_things

_ROOMS = (
    *("art studio", "bathroom", "bedroom", "foundry", "greenhouse"),
    *("hallway", "kitchen", "living room", "outside", "workshop"),
)
_INSTRUMENTS = ("thermometer", "lighter")
_POWER_SOURCES = ("battery", "generator", "solar panel")
_LOADS = ("light bulb", "motor", "buzzer")
# A jar's description does not say whether its lid is on.
_OWN_VERBS = {"recipe": "read", "glass jar": "open"}
_ALWAYS_CARRIED = "orange"
_PHASE = re.compile(r"^(?:solid|liquid|gaseous) | in the \w+ stage$")


def list_experiment_commands(
    room: str, inventory: str, focus: str | None, forms: Sequence[str]
) -> tuple[str, ...]:
    """Return the commands of a turn.

    Args:
        room: the answer to ``look around``.
        inventory: the answer to ``inventory``.
        focus: the name of the thing that the player last focused on.
        forms: the instruction's forms of commands, such as ``teleport OBJ``.
    """
    nearby, carried = read_things(room), read_things(inventory)
    things = nearby + carried
    focused = _find_focused(things, focus)
    commands = {"look around", "wait"}
    if "teleport OBJ" in forms:
        heading = room.partition(".")[0]
        commands.update(f"teleport to {name}" for name in _ROOMS if not heading.endswith(name))
    else:
        commands.update(list_door_commands(room))
    commands.update(f"pick up {thing.name}" for thing in nearby if not thing.is_furniture)
    commands.update(f"{verb} {thing.name}" for thing in things for verb in _list_verbs(thing))
    commands.update(_list_moves(things, carried, focused))
    commands.update(_list_mixing(things))
    commands.update(_list_tool_uses(things, focused, has_ground="\tthe ground" in room))
    if "connect OBJ to OBJ" in forms:
        for thing in focused:
            commands.update(_list_connections(things, thing.name))
    return tuple(sorted(commands))


def _find_focused(things: Sequence[Thing], focus: str | None) -> list[Thing]:
    """Return the things that have the focus's name, in any state of matter or stage of life."""
    name = _PHASE.sub("", focus or "")
    return [thing for thing in things if _PHASE.sub("", thing.name) == name]


def _list_verbs(thing: Thing) -> Iterator[str]:
    yield "focus on"
    if thing.is_closed:
        yield "open"
    if thing.is_on is not None:
        yield "deactivate" if thing.is_on else "activate"
    if thing.name in _OWN_VERBS:
        yield _OWN_VERBS[thing.name]


def _list_moves(
    things: Sequence[Thing], carried: Sequence[Thing], focused: Sequence[Thing]
) -> Iterator[str]:
    """Yield the moves of what is carried, of what is in focus, and of the vessel around that."""
    names = {thing.name for thing in carried if not (thing.is_substance and thing.vessel)}
    names.discard(_ALWAYS_CARRIED)
    names.update(name for thing in focused for name in (thing.name, thing.vessel) if name)
    for target in things:
        holds = target.is_vessel or target.is_furniture or target.name.startswith("inclined plane")
        if holds and not target.is_closed:
            yield from (f"move {name} to {target.name}" for name in names - {target.name})


def _list_mixing(things: Sequence[Thing]) -> Iterator[str]:
    """Yield the commands that pour substances from vessel to vessel, and that mix them."""
    counts = Counter(thing.name for thing in things)
    targets = {thing.name for thing in things if thing.is_vessel and counts[thing.name] == 1}
    for thing in things:
        if thing.is_substance and thing.vessel and "flower pot" not in thing.vessel:
            source = thing.vessel if thing.vessel in targets else thing.name
            if counts[source] > 1:
                source = f"{thing.name} in {thing.vessel}"
            yield from (f"pour {source} into {name}" for name in targets - {thing.vessel})
    for vessel, contents in Counter(thing.vessel for thing in things if thing.vessel).items():
        if contents > counts[vessel]:
            yield f"mix {vessel}"


def _list_tool_uses(
    things: Sequence[Thing], focused: Sequence[Thing], *, has_ground: bool
) -> Iterator[str]:
    names = {thing.name for thing in things}
    if has_ground and "shovel" in names:
        yield "use shovel on ground"
    for tool in names.intersection(_INSTRUMENTS):
        yield from (f"use {tool} on {thing.name}" for thing in focused if thing.name != tool)


def _list_connections(things: Sequence[Thing], name: str) -> Iterator[str]:
    """Yield the connections that power the load ``name``, or put another thing in a circuit."""
    sources = [thing.name for thing in things if thing.name.endswith(_POWER_SOURCES)]
    loads = [thing.name for thing in things if thing.name.endswith(_LOADS)]
    for source in sources:
        if name in loads:
            yield f"connect {name} anode to {source} cathode"
            yield f"connect {name} cathode to {source} anode"
        elif name not in sources:
            yield f"connect {name} terminal 1 to {source} cathode"
            for load in loads:
                yield f"connect {name} terminal 2 to {load} anode"
                yield f"connect {load} cathode to {source} anode"
