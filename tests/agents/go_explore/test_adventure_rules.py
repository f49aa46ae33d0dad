"""What `adventure_rules` change in the exploration, each beside a graph without them."""

import re

import numpy as np
import pytest

from pz_agents.go_explore.adventure_edits import AdventureEditor, ReplanningFollower
from pz_agents.go_explore.adventure_values import AdventureValues
from pz_agents.go_explore.edits import plan_move
from pz_agents.go_explore.graph import StateGraph
from pz_agents.go_explore.paths import Follower
from pz_agents.go_explore.states import State
from pz_agents.go_explore.values import ActionValues
from pz_agents.go_explore.visits import Visit
from pz_agents.unizero.sections import ExploreSettings
from tests.agents.baselines.test_frontier_exploring import TO_GOLD, Manor, record

with_and_without = pytest.mark.parametrize("has_rules", [True, False])


def make_graph(has_rules=True):
    return StateGraph(settings=ExploreSettings(adventure_rules=has_rules))


def add_episode(graph, script):
    """Record lines of the form `command > place, score, listed commands...`."""
    visit = None
    for line in script.strip().splitlines():
        command, _, shown = line.partition("> ")
        place, score, *listed = re.split(r", (?!\d+ north)", shown)
        visit = Visit(visit, command.strip(), State(f"0 {place}", int(score), tuple(listed)), 0)
        graph.add(visit)
    return visit


def find_chances(graph, end, seed=0):
    """Return what an episode that has come to ``end`` would play next."""
    start, *visits = end.path()
    values = ActionValues(graph.known, start.state)
    if hasattr(graph.known, "notes"):
        values = AdventureValues(graph.known, start.state, np.random.default_rng(seed))
    for visit in visits:
        values.arrive(visit.command, visit.state)
    commands = end.state.commands
    return dict(zip(commands, values.novelty() / values.novelty().sum(), strict=True))


@with_and_without
def test_a_door_that_was_often_opened_is_still_opened_for_what_lies_behind_it(has_rules):
    graph = make_graph(has_rules)
    for _ in range(60):
        record(graph, TO_GOLD)
    hall = record(graph, TO_GOLD.partition(", unlock")[0])
    assert (find_chances(graph, hall)["unlock hatch with key"] > 0.3) == has_rules


@with_and_without
def test_a_known_place_is_visited_again_after_a_deed(has_rules):
    graph = make_graph(has_rules)
    start = "> camp, 0, north, sing\n"
    rounds = "north > tent, 0, south\nsouth > camp, 0, north, sing\n"
    add_episode(graph, start + rounds * 30 + "sing > camp, 0, north, sing\n" * 30)
    chances = find_chances(graph, add_episode(graph, start + "sing > camp, 0, north, sing"))
    assert (chances["north"] > 0.95) == has_rules


@with_and_without
def test_a_treasure_is_brought_to_where_another_was_paid_for(has_rules):
    graph = make_graph(has_rules)
    add_episode(
        graph,
        """> den, 0, north, take egg
        take egg > den, 1, north, drop egg, put egg in case
        put egg in case > den, 2, north""",
    )
    end = add_episode(
        graph,
        """> den, 0, north, take egg
        take egg > den, 1, north, drop egg, put egg in case
        put egg in case > den, 2, north
        north > cave, 2, south
        south > den, 2, north
        north > cave, 2, south, west, take gem
        take gem > cave, 3, south, west, drop gem""",
    )
    assert (find_chances(graph, end)["south"] > 0.02) == has_rules


@pytest.mark.parametrize("has_limit", [True, False])
def test_some_episodes_drop_ballast_where_the_load_is_limited(has_limit):
    graph, left = make_graph(), "" if has_limit else ", take bar, take pot"
    end = add_episode(
        graph,
        f"""> yard, 0, north, take log, take bar, take pot
        take log > yard, 0, north, drop log{left}
        north > hall, 0, north, south, drop log""",
    )
    assert graph.known.find_ballast() == {"log"}
    for _ in range(9):
        add_episode(graph, "> hall, 0, north, south, drop log\ndrop log > hall, 0, north, south")
    drops = [find_chances(graph, end, seed)["drop log"] > 0.1 for seed in range(8)]
    assert any(drops) == has_limit
    assert not all(drops)


@with_and_without
def test_one_more_room_of_a_desert_is_no_find(has_rules):
    graph = make_graph(has_rules)
    steps = [f"east > desert ({n} east, 0 north of camp), 0, east" for n in range(1, 20)]
    end = add_episode(graph, "\n".join(["> desert, 0, east", *steps]))
    assert (graph.known.untried_novelty(end.state, "east") < 0.1) == has_rules


def test_an_exit_keeps_its_place_on_the_map_when_it_is_taken_without_a_light():
    graph = make_graph()
    add_episode(graph, "> hall, 0, down\ndown > cellar, 0, up")
    end = add_episode(graph, "> hall, 0, down\ndown > Darkness near hall, 0, up")
    assert graph.known.outcomes(end.start, "down").target == "0 cellar"


@with_and_without
def test_an_edited_path_that_fails_goes_on_to_its_next_key_move(has_rules):
    graph = make_graph()
    record(graph, "west, east, " + TO_GOLD)
    moves = [plan_move("0 yard", "east"), plan_move("0 study", "take key", is_key=True)]
    follower = ReplanningFollower(moves, graph.known) if has_rules else Follower(moves)
    game = Manor()
    while command := follower.command(game.state):
        game.play(command)
    assert (game.things["key"] == "held") == has_rules


def test_an_edit_mostly_keeps_the_recorded_beginning_of_a_path():
    graph = make_graph()
    beginning = "west, east, north, east, take key"
    walk = ", west, south, north, east" * 3
    end = record(graph, f"{beginning}{walk}, west, unlock hatch with key, down, take gold")
    editors = [
        AdventureEditor(graph.known, end.start.place, np.random.default_rng(seed))
        for seed in range(20)
    ]
    paths = [", ".join(move for _, move in editor.shortened(end, 0)) for editor in editors]
    assert 10 < sum(path.startswith(beginning) for path in paths) < 20
    assert all(path.endswith("take gold") and path.count(",") < 14 for path in paths)


@with_and_without
def test_deaths_in_an_unchanged_state_lower_a_commands_chance(has_rules):
    graph, chances = make_graph(has_rules), []
    for _ in range(12):
        hall = add_episode(graph, "> Hall, 0, jump, wait")
        graph.add(Visit(hall, "jump", hall.state, 0, "death"))
        chances.append(find_chances(graph, hall)["jump"])
    assert chances == sorted(chances, reverse=True)
