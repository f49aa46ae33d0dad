"""An expert that knows only what the player has seen: it looks for things where they usually are.

The walkthroughs in the game files, and ``Household.plan``, go straight to what they need,
behind closed doors too; whoever learns from them learns to take what was never found. This expert
plans in the same way, but believes that a thing which was not seen yet is at the likeliest place
that was not looked at yet. After each command it sees more and plans anew.
"""

import functools
from collections.abc import Mapping, Set

from pz_envs.alfworld.native import Household, World

_USUAL_PLACES = """\
alarmclock: diningtable desk countertop dresser sidetable shelf
apple: fridge diningtable sidetable microwave garbagecan countertop sinkbasin
book: bed coffeetable desk countertop diningtable sofa dresser armchair sidetable cabinet drawer
bowl: desk coffeetable diningtable fridge dresser tvstand countertop shelf sidetable sinkbasin
box: diningtable coffeetable sofa desk tvstand cabinet dresser sidetable armchair shelf
bread: diningtable countertop fridge sidetable garbagecan microwave
butterknife: diningtable countertop sidetable sinkbasin drawer
candle: sidetable countertop toilet coffeetable cart tvstand diningtable dresser shelf cabinet
cd: diningtable dresser desk sidetable garbagecan armchair drawer cabinet safe shelf
cellphone: bed desk diningtable ottoman dresser coffeetable countertop sofa safe sidetable
cloth: bathtubbasin cart countertop cabinet dresser sinkbasin drawer toilet shelf
creditcard: desk dresser diningtable tvstand sofa countertop coffeetable sidetable armchair
cup: fridge diningtable sidetable sinkbasin countertop microwave shelf cabinet
desklamp: sidetable desk dresser coffeetable shelf
dishsponge: bathtubbasin diningtable cart countertop toilet sinkbasin sidetable garbagecan shelf
egg: fridge diningtable sidetable sinkbasin garbagecan microwave countertop
fork: diningtable countertop sidetable sinkbasin drawer
glassbottle: diningtable countertop sinkbasin fridge garbagecan shelf cabinet
handtowel: handtowelholder countertop
kettle: diningtable stoveburner countertop cabinet sinkbasin shelf
keychain: desk safe dresser coffeetable diningtable tvstand sidetable ottoman sofa armchair
knife: diningtable countertop sidetable sinkbasin drawer coffeemachine
ladle: diningtable countertop drawer sinkbasin cabinet
laptop: bed countertop diningtable desk coffeetable sofa ottoman dresser tvstand armchair
lettuce: diningtable fridge countertop sidetable sinkbasin garbagecan
mug: desk dresser coffeemachine diningtable fridge sidetable countertop microwave sinkbasin
newspaper: diningtable dresser coffeetable sofa ottoman tvstand sidetable armchair shelf drawer
pan: countertop stoveburner diningtable fridge cabinet
papertowelroll: diningtable toilet sidetable countertop cart garbagecan shelf
pencil: diningtable desk coffeetable dresser sidetable countertop tvstand shelf garbagecan
pen: diningtable desk coffeetable dresser countertop sidetable tvstand shelf drawer garbagecan
peppershaker: diningtable sidetable countertop shelf drawer cabinet
pillow: bed sofa armchair
plate: diningtable coffeetable countertop tvstand fridge sidetable shelf cabinet sinkbasin
potato: fridge diningtable countertop sidetable sinkbasin microwave garbagecan
pot: stoveburner countertop diningtable fridge shelf sinkbasin cabinet
remotecontrol: desk countertop coffeetable tvstand dresser diningtable sofa ottoman sidetable
saltshaker: diningtable sidetable countertop shelf drawer cabinet
soapbar: sidetable countertop bathtubbasin cart toilet sinkbasin shelf garbagecan cabinet drawer
soapbottle: diningtable dresser toilet countertop sidetable cart garbagecan shelf cabinet drawer
spatula: diningtable countertop sinkbasin sidetable drawer
spoon: diningtable countertop sidetable sinkbasin drawer
spraybottle: sidetable cart toilet countertop dresser diningtable shelf garbagecan cabinet
statue: diningtable desk coffeetable tvstand dresser countertop sidetable shelf
teddybear: bed
tissuebox: desk coffeetable countertop diningtable cart tvstand shelf sidetable dresser cabinet
toiletpaper: toilet countertop dresser sidetable cart toiletpaperhanger shelf garbagecan cabinet
tomato: fridge diningtable sidetable countertop garbagecan sinkbasin
towel: towelholder countertop
vase: dresser coffeetable diningtable desk countertop tvstand shelf sidetable cabinet
watch: desk tvstand diningtable dresser coffeetable sidetable drawer shelf
winebottle: diningtable countertop garbagecan shelf cabinet fridge
"""
"""For each kind of thing the kinds of receptacles where it is at the start of the 3,553 training
games, those first where one receptacle of the kind most often has it; rare ones are left out."""

_PLACES: Mapping[str, list[str]] = {
    f"{kind}type": [f"{place}type" for place in places.split()]
    for kind, _, places in (line.partition(":") for line in _USUAL_PLACES.splitlines())
}


def search(household: Household) -> str | None:
    """Return the next command of a player who has to find things, or None where no plan is known.

    Args:
        household: the game; where things are is used only as far as the player has seen it.
    """
    unseen = household.unseen
    possible = set(unseen)
    commands = _plan(household, unseen, possible)
    while commands == () and possible:
        # Were things where they are believed to be, the task would be done: they are not there.
        wrong = {r for r in possible if _plan(household, unseen, possible, empty=r) != ()}
        possible -= wrong or possible
        commands = _plan(household, unseen, possible)
    if commands and commands[0] in household.admissible():
        return commands[0]
    # The next thing is believed to be right here, or may be in any place that was ruled out.
    world, here = household.world, household.spot
    looks = sorted(unseen, key=lambda r: (world.spots[r] != here, _order(world, r)))
    return _look(household, looks[0]) if looks else None


def _plan(
    household: Household, unseen: Set[str], possible: Set[str], empty: str = ""
) -> tuple[str, ...] | None:
    """Return a plan for what is believed, e.g. that every mug not seen yet is on the desk.

    Args:
        household: the game.
        unseen: receptacles whose content was not seen.
        possible: those of them where things may be believed to be.
        empty: one that is believed to hold nothing.
    """
    world = household.world
    believed = {
        (thing, _likeliest(world, thing, possible) if receptacle in unseen else receptacle)
        for thing, receptacle in household.facts("inreceptacle")
        if thing in world.goal_things
    }
    return household.plan_with({fact for fact in believed if fact[1] not in ("", empty)})


def _likeliest(world: World, thing: str, possible: Set[str]) -> str:
    """Return the receptacle out of ``possible`` where ``thing`` is most likely; empty: none."""
    ((_, kind),) = world.facts.rows("objecttype", (thing, None))
    return next((place for place in _rank_places(world, kind) if place in possible), "")


@functools.lru_cache(maxsize=256)
def _rank_places(world: World, kind: str) -> list[str]:
    """Return all receptacles, those first where a kind of thing is most likely."""
    usual = _PLACES.get(kind, [])

    def order(receptacle: str) -> tuple[int, int, str]:
        ((_, place),) = world.facts.rows("receptacletype", (receptacle, None))
        rank = usual.index(place) if place in usual else len(usual)
        return (rank, *_order(world, receptacle))

    return sorted(world.spots, key=order)


def _order(world: World, receptacle: str) -> tuple[int, str]:
    """Return what sorts receptacles as people count: ``drawer 2`` before ``drawer 10``."""
    name = world.command("examinereceptacle", r=receptacle)[0]
    return len(name), name


def _look(household: Household, receptacle: str) -> str:
    """Return the command that shows what is in a receptacle, or brings the player to it."""
    world, here = household.world, household.spot
    spot = world.spots[receptacle]
    if spot != here:
        return world.command("gotolocation", lstart=here, lend=spot, r=receptacle)[0]
    command = world.command("openobject", l=here, r=receptacle)[0]
    if command in household.admissible():
        return command
    return world.command("examinereceptacle", r=receptacle)[0]
