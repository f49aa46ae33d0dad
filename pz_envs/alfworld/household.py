"""Procedural households: solvable games of all six task types, the same for the same number.

A household has two or three rooms with their furniture and things; a game places the things that
its task needs where the task is not yet done, and everything else at random where it belongs. A
record holds the problem, pz's own wording and the planner's walkthrough.
"""

import functools
import importlib.util
import itertools
import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from pz_envs._arguments import check_choice
from pz_envs.alfworld.native import Household, Record, World
from pz_envs.errors import ConfigError, DataError
from pz_envs.seeding import generator

TASK_TYPES: tuple[str, ...] = (
    "look_at_obj_in_light",
    "pick_and_place_simple",
    "pick_clean_then_place_in_recep",
    "pick_cool_then_place_in_recep",
    "pick_heat_then_place_in_recep",
    "pick_two_obj_and_place",
)
"""The six task types."""

_ROOMS = {
    "kitchen": (
        "Fridge:1-1 Microwave:1-1 SinkBasin:1-1 CounterTop:1-3 Cabinet:2-6 Drawer:1-4 "
        "StoveBurner:2-4 DiningTable:0-1 CoffeeMachine:0-1 Toaster:0-1 GarbageCan:1-1"
    ),
    "living room": "Sofa:1-1 ArmChair:0-2 CoffeeTable:1-1 SideTable:1-2 TVStand:0-1 Shelf:0-3",
    "bedroom": "Bed:1-1 Desk:1-1 Dresser:0-1 SideTable:0-2 Drawer:1-4 Safe:0-1 LaundryHamper:0-1",
    "bathroom": (
        "SinkBasin:1-2 BathtubBasin:0-1 Toilet:1-1 CounterTop:1-1 Cabinet:1-3 "
        "TowelHolder:1-2 GarbageCan:1-1"
    ),
}
"""The furniture of a room, with the least and the largest number of each."""
_OPENABLE = ("Fridge", "Microwave", "Cabinet", "Drawer", "Safe")
_APPLIANCE = {"cool": "Fridge", "heat": "Microwave", "clean": "SinkBasin"}
_IDS = {"SinkBasin": "Sink_bar_{}_bar_SinkBasin", "BathtubBasin": "Bathtub_bar_{}_bar_BathtubBasin"}

_LAMP = "DeskLamp"
_TABLES = "DiningTable CoffeeTable SideTable Desk CounterTop"
_STORAGE = "Cabinet Drawer Shelf"
_FOOD = "Fridge Microwave SinkBasin DiningTable CounterTop GarbageCan"
_DISHES = f"Fridge Microwave SinkBasin {_TABLES} Cabinet Shelf"
_CUTLERY = "SinkBasin DiningTable SideTable CounterTop Drawer"
_SMALL = f"{_TABLES} {_STORAGE} Dresser Sofa ArmChair TVStand"
_TOILETRY = "SinkBasin CounterTop Toilet Cabinet Drawer Shelf GarbageCan BathtubBasin"


@dataclass(frozen=True, slots=True)
class Kind:
    """A kind of thing: where it can be, and what can be done with it."""

    places: tuple[str, ...]
    treatments: tuple[str, ...] = ()
    sliceable: bool = False


KINDS: Mapping[str, Kind] = {
    name: Kind(tuple(places.split()), tuple(treatments.split()), sliceable)
    for names, places, treatments, sliceable in (
        ("Apple Tomato Potato", _FOOD, "clean heat cool", True),
        ("Lettuce", _FOOD, "clean cool", True),
        ("Bread", _FOOD, "heat cool", True),
        ("Egg", _FOOD, "clean heat cool", False),
        ("Mug Cup", f"{_DISHES} CoffeeMachine", "clean heat cool", False),
        ("Plate", _DISHES, "clean heat cool", False),
        ("Bowl", f"{_DISHES} Dresser", "clean cool", False),
        ("Pan Pot", f"StoveBurner Cabinet {_FOOD}".replace("Microwave ", ""), "clean cool", False),
        ("Kettle", "StoveBurner SinkBasin CounterTop DiningTable Cabinet", "clean", False),
        ("WineBottle", "Fridge CounterTop DiningTable Cabinet GarbageCan", "cool", False),
        ("Fork Spoon Knife ButterKnife Ladle Spatula", _CUTLERY, "clean", False),
        ("SaltShaker PepperShaker", "CounterTop DiningTable Cabinet Drawer Shelf", "", False),
        ("DishSponge Cloth SoapBar", _TOILETRY, "clean", False),
        ("SoapBottle SprayBottle ToiletPaper Candle", _TOILETRY, "", False),
        ("HandTowel", "TowelHolder CounterTop BathtubBasin", "", False),
        ("Book Laptop CellPhone", f"{_SMALL} Bed", "", False),
        ("Pen Pencil CD AlarmClock", "Desk SideTable Shelf Drawer Dresser", "", False),
        ("KeyChain CreditCard Watch", f"{_SMALL} Safe", "", False),
        ("RemoteControl Newspaper", f"{_SMALL} GarbageCan", "", False),
        ("Box Statue Vase", "CoffeeTable SideTable Desk Shelf Dresser Safe TVStand", "", False),
        ("Pillow TeddyBear", "Bed Sofa ArmChair", "", False),
        ("Towel", "TowelHolder LaundryHamper Bed", "", False),
        (_LAMP, "Desk SideTable Dresser", "", False),
    )
    for name in names.split()
}
"""Every kind of thing in a generated household."""

_HERE = "atlocation(a:agent, l:location) & receptacleatlocation(r:receptacle, l:location)"
_BESIDE = (
    f"{_HERE} & objectatlocation(o:object, l:location) & not_inreceptacle(o:object, r:receptacle)"
)
_ACTIONS = {
    "look": ("look", "#surroundings#"),
    "inventory": ("inventory", "#carried#"),
    "help": ("help", "#commands#"),
    "goToLocation": ("go to {r}", "You arrive at {r.name}. #contents#"),
    "openObject": ("open {r}", "You open the {r.name}. #contents#"),
    "closeObject": ("close {r}", "You close the {r.name}."),
    "examineReceptacle": ("examine {r}", "#contents#"),
    "examineObject": ("examine {o}", "#condition#"),
    "pickupObject": ("take {o} from {r}", "You pick up the {o.name} from the {r.name}."),
    "putObject": ("move {o} to {r}", "You move the {o.name} to the {r.name}."),
    "heatObject": ("heat {o} with {r}", "You heat the {o.name} using the {r.name}."),
    "coolObject": ("cool {o} with {r}", "You cool the {o.name} using the {r.name}."),
    "cleanObject": ("clean {o} with {r}", "You clean the {o.name} using the {r.name}."),
    "toggleObject": ("use {o}", "You turn on the {o.name}."),
    "sliceObject": ("slice {co} with {ko}", "You sliced the {co.name} with the {ko.name}."),
}
_COMMANDS = (
    "go to RECEPTACLE, open RECEPTACLE, close RECEPTACLE, take THING from RECEPTACLE, "
    "move THING to RECEPTACLE, heat, cool or clean THING with RECEPTACLE, use THING, "
    "slice THING with THING, examine THING or RECEPTACLE, look, inventory, help"
)


def generate(task_type: str, split: str, number: int) -> Record:
    """Return game ``number`` of a split; different splits never share a seed.

    Raises:
        ConfigError: no such task type.
    """
    check_choice("task_type", task_type, TASK_TYPES)
    rng = generator("alfworld household", split, task_type, number)
    kind, target, furniture = _task(rng, task_type)
    places = _numbered(name for name in furniture for _ in range(furniture[name]))
    things = _things(rng, task_type, kind, target, places)
    sentence, goal = _word_task(task_type, kind, target)
    problem = _problem(goal, places, things)
    grammar = _grammar().replace("TASK", sentence)
    walkthrough = Household(World("", problem, grammar)).plan()
    if not walkthrough:
        raise DataError(f"generated game {number} of {split}, {task_type}, has no solution")
    return Record("", problem, grammar, walkthrough)


def with_original_texts(record: Record) -> Record:
    """Return a game with its domain; a generated one gets those texts from the alfworld package.

    Raises:
        ConfigError: alfworld is not installed.
    """
    if record.domain:
        return record
    spec = importlib.util.find_spec("alfworld")
    if spec is None or not spec.submodule_search_locations:
        raise ConfigError(
            "`alfworld`, whose domain and grammar a game file needs, is not installed. "
            "Install it: pip install --no-deps alfworld==0.4.2"
        )
    folder = Path(spec.submodule_search_locations[0]) / "data"
    grammar = (folder / "alfred.twl2").read_text(encoding="utf-8")
    grammar = grammar.replace("Your task is to: UNKNOWN GOAL.", record.task)
    domain = (folder / "alfred.pddl").read_text(encoding="utf-8")
    return Record(domain, record.problem, grammar, record.walkthrough)


def _task(rng: np.random.Generator, task_type: str) -> tuple[str, str, dict[str, int]]:
    """Choose what the task is about, where it goes, and the furniture; all of it fits together."""
    verb = task_type.split("_")[1]
    while True:
        count = int(rng.integers(2, 4))
        rooms = [str(room) for room in rng.permutation(sorted(_ROOMS))[:count]]
        furniture: dict[str, int] = {}
        for room in rooms:
            for item in _ROOMS[room].split():
                name, least, most = re.split("[:-]", item)
                number = int(rng.integers(int(least), int(most) + 1))
                furniture[name] = furniture.get(name, 0) + number
        furniture = {name: number for name, number in furniture.items() if number}
        if verb in _APPLIANCE and _APPLIANCE[verb] not in furniture:
            continue
        choices = [
            (name, target)
            for name, kind in KINDS.items()
            if verb not in _APPLIANCE or verb in kind.treatments
            for target in kind.places
            if target != _APPLIANCE.get(verb)  # which treats the thing anyway
            and target in furniture
            and furniture.keys() & set(kind.places) - {target}
        ]
        names = sorted({name for name, _ in choices if name != _LAMP})
        if names and (task_type != TASK_TYPES[0] or furniture.keys() & KINDS[_LAMP].places):
            kind = names[int(rng.integers(len(names)))]
            targets = [target for name, target in choices if name == kind]
            return kind, targets[int(rng.integers(len(targets)))], furniture


def _things(
    rng: np.random.Generator, task_type: str, kind: str, target: str, places: Mapping[str, str]
) -> dict[str, tuple[str, str]]:
    """Return the kind and the receptacle of every thing; the task's own are not yet in place."""
    by_kind: dict[str, list[str]] = {}
    for receptacle, name in places.items():
        by_kind.setdefault(name, []).append(receptacle)
    things: list[tuple[str, str]] = []

    def add(name: str, number: int, avoid: str = "") -> None:
        choices = [r for p in KINDS[name].places if p != avoid for r in by_kind.get(p, ())]
        for _ in range(number if choices else 0):
            things.append((name, choices[int(rng.integers(len(choices)))]))

    look = task_type == "look_at_obj_in_light"
    least = 2 if task_type == "pick_two_obj_and_place" else 1
    add(kind, least + int(rng.integers(2)), "" if look else target)
    for name in sorted(KINDS):
        if name == kind:
            continue
        if name == _LAMP:
            add(name, int(look or rng.random() < 0.4))
        else:
            add(name, int(rng.binomial(2, 0.4)))
    return dict(zip(_numbered(name for name, _ in things), things, strict=True))


def _numbered(names: Iterable[str]) -> dict[str, str]:
    """Give every name of a list an id in the form that the game files use, and keep the name."""
    ids: dict[str, str] = {}
    counts: dict[str, int] = {}
    for name in names:
        number = counts[name] = counts.get(name, -1) + 1
        ids[_IDS.get(name, f"{name}_bar_{{}}").format(f"{number:02d}")] = name
    return ids


def _word_task(task_type: str, kind: str, target: str) -> tuple[str, str]:
    """Return a task as a sentence for the player and as a PDDL goal."""
    thing, receptacle = kind.lower(), target.lower()
    match task_type.split("_")[1]:
        case "at":
            return (
                f"look at {thing} under the desklamp",
                "(and (exists (?t - object ?r - receptacle ?a - agent ?l - location) (and "
                "(objectType ?t DeskLampType) (isToggled ?t) (inReceptacle ?t ?r) "
                "(receptacleAtLocation ?r ?l) (atLocation ?a ?l))) "
                "(exists (?o - object ?a - agent) (and "
                f"(objectType ?o {kind}Type) (holds ?a ?o))))",
            )
        case "two":
            return (
                f"put two {thing} in {receptacle}",
                f"(exists (?r - receptacle ?o - object ?p - object) (and "
                f"(receptacleType ?r {target}Type) (objectType ?o {kind}Type) "
                f"(objectType ?p {kind}Type) (not (= ?o ?p)) (inReceptacle ?o ?r) "
                "(inReceptacle ?p ?r)))",
            )
        case verb:
            state = {"clean": "(isClean ?o)", "heat": "(isHot ?o)", "cool": "(isCool ?o)"}
            treated = f"{verb} some {thing} and put it in {receptacle}"
            return (
                treated if verb in state else f"put some {thing} on {receptacle}",
                f"(exists (?r - receptacle ?o - object) (and (receptacleType ?r {target}Type) "
                f"(objectType ?o {kind}Type) (inReceptacle ?o ?r) {state.get(verb, '')}))",
            )


def _problem(goal: str, places: Mapping[str, str], things: Mapping[str, tuple[str, str]]) -> str:
    """Write the PDDL problem; every receptacle stands at a spot of its own."""
    spots = {receptacle: f"loc_bar_{number:02d}" for number, receptacle in enumerate(places, 1)}
    furniture = sorted({*places.values(), "SinkBasin", "Microwave", "Fridge"})
    kinds = sorted({*(kind for kind, _ in things.values()), "Knife", "ButterKnife"})
    objects = ["agent1 - agent", "loc_bar_00 - location"]
    objects += [f"{name}Type - rtype" for name in furniture]
    objects += [f"{name}Type - otype" for name in kinds]
    objects += [f"{spot} - location" for spot in spots.values()]
    objects += [f"{name} - receptacle" for name in places]
    objects += [f"{name} - object" for name in things]
    facts = ["= (total-cost) 0", "atLocation agent1 loc_bar_00"]
    for name in furniture:
        facts += [f"canContain {name}Type {k}Type" for k in kinds if name in KINDS[k].places]
    for receptacle, name in places.items():
        facts.append(f"receptacleType {receptacle} {name}Type")
        facts.append(f"receptacleAtLocation {receptacle} {spots[receptacle]}")
        if name in _OPENABLE:
            facts.append(f"openable {receptacle}")
    for thing, (name, receptacle) in things.items():
        kind = KINDS[name]
        facts.append(f"objectType {thing} {name}Type")
        facts.append(f"inReceptacle {thing} {receptacle}")
        facts.append(f"objectAtLocation {thing} {spots[receptacle]}")
        facts.append(f"{'toggleable' if name == _LAMP else 'pickupable'} {thing}")
        facts += [f"{verb}able {thing}" for verb in kind.treatments]
        if kind.sliceable:
            facts.append(f"sliceable {thing}")
    listed = "\n".join(f"({fact})" for fact in facts)
    return (
        f"(define (problem household)\n(:domain alfred)\n(:objects\n{chr(10).join(objects)}\n)\n"
        f"(:init\n{listed}\n)\n(:goal {goal}))\n"
    )


@functools.cache
def _grammar() -> str:
    """Return the grammar of generated games, with ``TASK`` in place of the task.

    The sentences that an agent meets in play are the game's interface and the same as ALFWorld's;
    the rules that produce them, and the list that ``help`` prints, are pz's own.
    """
    seen = "you see [{a(o) | inreceptacle(o:object, r:receptacle)}]."
    rules = {
        "intro": [("", "-= Welcome to TextWorld, ALFRED! =-\n\n#surroundings#\n\n#task#")],
        "surroundings": [
            (_HERE, "You are facing the #place#. Next to it, you see #beside#."),
            ("", "You are in the middle of a room. Looking quickly around you, you see #places#."),
        ],
        "place": [("", f"{{r.name | {_HERE}}}")],
        "beside": [("", f"[{{a(o) | {_BESIDE}}}]")],
        "places": [("", "[{a(r) | receptacleatlocation(r:receptacle, l:location)}]")],
        "contents": [
            (
                "openable(r:receptacle) & opened(r:receptacle)",
                f"The {{r.name}} is open. In it, {seen}",
            ),
            ("openable(r:receptacle)", "The {r.name} is closed."),
            ("", f"On the {{r.name}}, {seen}"),
        ],
        "carried": [
            ("holdsany(a:agent)", "You are carrying: [{a(o) | holds(a:agent, o:object)}]."),
            ("", "You are not carrying anything."),
        ],
        "condition": [*_conditions(), ("", "There's nothing special about {o.name}.")],
        "commands": [("", f"Commands: {_COMMANDS}.")],
        "list_empty": [("", "nothing")],
        "list_separator": [("", ", ")],
        "list_last_separator": [("", ", and ")],
        "task": [("", "Your task is to: TASK.")],
    }
    text = json.dumps(
        {
            name: [{"condition": given, "rhs": sentence} for given, sentence in cases]
            for name, cases in rules.items()
        }
    )
    for variable in "or":
        text = text.replace(f"a({variable})", f"{variable}.indefinite + ' ' + {variable}.name")
    actions = "\n".join(
        f'action {name} {{\n template :: "{template}";\n feedback :: "{feedback}";\n}}'
        for name, (template, feedback) in _ACTIONS.items()
    )
    return f'grammar :: """\n{text}\n""";\n{actions}\n'


def _conditions() -> list[tuple[str, str]]:
    """Return what examining says of clean, hot, cool and sliced things, the fullest case first."""
    cases = []
    for clean, heat, sliced in itertools.product((1, 0), ("hot", "cool", ""), (1, 0)):
        facts = ["isclean"] * clean + [f"is{heat}"] * bool(heat) + ["issliced"] * sliced
        words = " and ".join([heat] * bool(heat) + ["clean"] * clean)
        if facts == ["iscool"]:
            words = "cold"
        if sliced:
            words = f"{words} sliced".strip()
        if facts:
            given = " & ".join(f"{fact}(o:object)" for fact in facts)
            cases.append((given, f"This is a {words} {{o.name}}."))
    return sorted(cases, key=lambda case: -case[0].count("&"))
