"""How `frontier` explores and changes its paths, in a small text adventure."""

import json

import numpy as np
import pytest

from pz_agents.acting._rooms import Rooms
from pz_agents.algorithms import load_trainer
from pz_agents.go_explore.edits import Editor
from pz_agents.go_explore.goal_selection import choose_return
from pz_agents.go_explore.graph import StateGraph
from pz_agents.go_explore.paths import Follower
from pz_agents.go_explore.states import News, State
from pz_agents.go_explore.values import ActionValues
from pz_agents.go_explore.visits import Visit
from pz_agents.unizero.sections import ExploreSettings
from pz_envs.textenv import Outcome, TextEnv
from tests.support.written_out import written_out

EXITS = {
    "yard": {"north": "hall", "west": "shed"},
    "shed": {"east": "yard"},
    "hall": {"south": "yard", "east": "study", "down": "vault"},
    "study": {"west": "hall"},
    "vault": {"up": "hall"},
}
POINTS = {"coin": 2, "gold": 5}


class Manor:
    """The key opens the hatch to the gold. The coin is off the path, and the rake is of no use."""

    def __init__(self):
        self.place, self.is_open, self.taken = "yard", False, set()
        self.things = {"key": "study", "coin": "shed", "gold": "vault", "rake": "yard"}

    @property
    def state(self):
        commands = [path for path in EXITS[self.place] if path != "down" or self.is_open]
        commands += [f"take {x}" for x, place in self.things.items() if place == self.place]
        commands += [f"drop {x}" for x, place in self.things.items() if place == "held"]
        if self.place == "hall" and self.things["key"] == "held" and not self.is_open:
            commands.append("unlock hatch with key")
        return State(f"0 {self.place}", sum(POINTS.get(x, 0) for x in self.taken), tuple(commands))

    def play(self, command):
        assert command in self.state.commands
        verb, _, thing = command.partition(" ")
        if verb in ("take", "drop"):
            self.things[thing] = "held" if verb == "take" else self.place
            self.taken.add(thing)
        self.is_open |= verb == "unlock"
        self.place = EXITS[self.place].get(command, self.place)
        return self.state


def record(graph, commands):
    game, news = Manor(), News()
    visit = Visit(None, "", game.state, 0)
    graph.add(visit)
    news.read(game.state)
    for command in filter(None, commands.split(", ")):
        state = game.play(command)
        opened = news.read(state) and state.place == visit.state.place
        visit = Visit(visit, command, state, 0, opened=opened)
        graph.add(visit)
    return visit


def follow(moves):
    game, follower, played = Manor(), Follower(moves), []
    while command := follower.command(game.state):
        game.play(command)
        played.append(command)
    assert not follower.is_lost
    return game.state.score, played


TO_GOLD = "north, east, take key, west, unlock hatch with key, down, take gold"


@pytest.mark.parametrize("seed", range(4))
def test_a_shortened_path_keeps_what_its_reward_needs_and_what_lies_along_it(seed):
    graph = StateGraph()
    idle = "take rake, drop rake, take rake, north, south, "
    goal = record(graph, idle + TO_GOLD.replace("west", "drop rake, west, east, west"))
    score, played = follow(
        Editor(graph.known, "0 yard", np.random.default_rng(seed)).shortened(goal, 0)
    )
    assert (score, ", ".join(played)) == (5, f"take rake, {TO_GOLD}")


@pytest.mark.parametrize("seed", range(4))
def test_a_reward_of_another_episode_joins_a_path_with_all_that_it_needs(seed):
    graph = StateGraph()
    coin = record(graph, "west, take coin, east").before
    gold = record(graph, f"{TO_GOLD}, up, south").before.before
    assert graph.last_reward(gold.start) is gold
    editor = Editor(graph.known, "0 yard", np.random.default_rng(seed))
    assert follow(editor.merged(gold, coin))[0] == follow(editor.merged(coin, gold))[0] == 7


def test_an_episode_too_short_for_any_return_begins_without_one():
    graph = StateGraph()
    start = record(graph, "take rake").start  # now a better visit of the first place than its own
    assert choose_return(graph, ExploreSettings(), start, 0, np.random.default_rng(0)).moves == []


def test_moving_known_things_about_is_no_opening():
    path = record(StateGraph(), f"take rake, {TO_GOLD}, drop key, take key, drop rake").path()
    opened = [visit.command for visit in path if visit.opened]
    assert opened == ["take rake", "take key", "unlock hatch with key", "take gold"]


def test_a_thing_is_carried_to_the_places_where_it_never_was():
    graph = StateGraph()
    for _ in range(20):
        record(graph, "take rake, drop rake, west, take coin, drop coin, east, north, east, west")
        path = record(graph, "north, east, take key, drop key, take key").path()
    values = ActionValues(graph.known, path[0].state)
    for visit in path[1:]:
        values.arrive(visit.command, visit.state)
    values._done |= {"take rake", "take coin"}
    assert values._beyond()["west"] > 10 * values._of("0 study", "drop key")


def test_a_command_without_an_object_is_untried_again_beside_a_new_thing():
    graph, bare = StateGraph(), State("0 hall", 0, ("chant",))
    first = Visit(None, "", bare, 0)
    graph.add(first)
    graph.add(Visit(first, "chant", bare, 0))
    assert not graph.known.is_untried(bare, "chant")
    assert graph.known.is_untried(bare._replace(commands=("chant", "take chest")), "chant")


def test_advice_counts_until_it_proves_wrong_and_a_checkpoint_keeps_it():
    graph, commands = StateGraph(prior_power=0.5), ("go on", "go back")

    def novelties(of, visit):
        return [of.known.untried_novelty(visit.state, command) for command in commands]

    def enter(number, before=None):
        visit = Visit(before, "go on" if before else "", State(f"0 {number}", 0, commands), 0)
        graph.add(visit)
        graph.advise(visit, [0.05, 2.0])
        return visit

    visit = enter(0)
    assert novelties(graph, visit)[0] < novelties(graph, visit)[1] / 4
    for number in range(1, 40):
        graph.add(Visit(visit, "go back", visit.state, 0))
        visit = enter(number, visit)
    on, back = novelties(graph, visit)
    assert on > 0.8 > 0.1 > back
    graph.commit()
    restored = StateGraph(prior_power=0.5)
    restored.restore(json.loads(json.dumps(graph.stored())))
    assert novelties(restored, visit) == [on, back]


def test_a_path_goes_on_after_darkness_a_lost_weapon_and_a_foe_that_rose_again():
    armed = State("0 cave", 0, ("hit", "drop sword"))
    disarmed, won = State("0 cave", 0, ("take sword",)), State("0 cave", 0, ("east", "west"))
    top, dark = State("0 top", 0, ("down",)), State("0 Darkness", 0, ("jump", "turn on lamp"))
    nook = State("0 nook", 0, ("back",))
    follower = Follower(
        [(top, "down"), (armed, "hit"), (won, "east"), (nook, "back"), (won, "west")]
    )
    states = [top, dark, armed, disarmed, armed, won, nook, armed, won]
    assert ", ".join(map(follower.command, states)) == (
        "down, turn on lamp, hit, take sword, hit, east, back, hit, west"
    )


def test_the_rooms_of_a_maze_differ_by_their_exits():
    rooms, places = Rooms(), []
    for exits in ("north,up", "east,south", "west", "east,south"):
        rooms.read("Maze\nYou are among hedges that all look alike.", exits.split(","))
        places.append(rooms.place)
    assert places[1] == places[3]
    assert len(set(places)) == 3


class Cell(TextEnv):
    """Nothing happens here."""

    family = "toy"

    def _start(self, seed, options):
        self._task_id = "cell"
        return self._advance("wait")

    def _advance(self, command):
        return Outcome("You are in a cell.", 0.0, 0.0, admissible_commands=("wait",))


def test_an_episode_ends_when_it_has_long_had_nothing_to_try(tmp_path):
    def lengths(patience):
        trainer = load_trainer("graph")
        settings = written_out(
            trainer.Settings,
            env=f"{__name__}:Cell",
            turns_per_step=60,
            max_turns=20,
            slots=1,
            frontier={"patience": patience},
        )
        run = trainer(settings, tmp_path, None)
        run.collect(1)
        run.close()
        return [len(played.choices) for played in run._played]

    assert lengths(99) == [20, 20, 20]
    assert lengths(4)[:4] == [20, 4, 4, 4]


def test_an_episode_ends_soon_after_the_horizon_of_the_best_path(tmp_path):
    trainer = load_trainer("graph")
    settings = written_out(
        trainer.Settings,
        env=f"{__name__}:Cell",
        turns_per_step=400,
        max_turns=200,
        slots=1,
        frontier={"patience": 120},
    )
    run = trainer(settings, tmp_path, None)
    run.collect(1)
    run.close()
    assert [len(played.choices) for played in run._played][:3] == [200, 50, 50]
