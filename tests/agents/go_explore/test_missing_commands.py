"""A stalled adventure searches for the commands that its lists lack."""

import json

import pytest

import pz_agents
from pz_agents.go_explore.graph import StateGraph
from pz_agents.go_explore.missing_commands import MissingCommands, drop_junk
from pz_agents.go_explore.states import ExtendedState, State, read_state, write_state
from pz_agents.go_explore.values import ActionValues
from pz_agents.go_explore.visits import Visit
from pz_agents.training.metrics import read_metrics
from pz_envs import catalog
from pz_envs.textenv import Outcome, TextEnv

pytestmark = pytest.mark.usefixtures("no_plots")

MINE = f"{__name__}:Mine"


class Mine(TextEnv):
    """Two rooms. Digging in the second wins, and no list has that command."""

    family = "textworld"

    def _start(self, seed, options):
        self._task_id, self._max_score = "mine", 1.0
        return self._advance("west")

    def _advance(self, command):
        if command == "dig rock":
            return Outcome("Coal!", 1.0, 1.0, True, True, admissible_commands=())
        self.room, way = ("Mine", "west") if command == "east" else ("Hall", "east")
        return Outcome(f"-= {self.room} =-\nYou are in it.", 0.0, admissible_commands=(way,))

    def find_unlisted_commands(self, candidates=None):
        return ("dig rock",) if self.room == "Mine" else ()


def test_stalled_room_is_searched_for_each_new_thing():
    missing, env = MissingCommands(30), Mine()
    env.room = "Mine"

    def play(turns, score, *commands):
        state = State("0 Mine", score, commands)
        for _ in range(turns):
            offered = missing.find(state, env)
            missing.add_visit(Visit(None, "", state, 0))
        return len(missing.searches), offered

    assert play(25, 0, "west") == play(25, 1, "west") == (0, ())
    assert play(25, 1, "west") == (1, ("dig rock",))
    assert play(25, 1, "drop axe") == play(25, 1, "west") == (2, ("dig rock",))


def test_junk_moves_things_or_works_on_anything():
    junk = ["take axe", "drop axe", "push axe to floor", "eat all", "rub a", "rub b", "rub c"]
    assert drop_junk([*junk, "climb wall", "push cart"]) == ["climb wall", "push cart"]


def test_extended_state_equals_the_plain_one():
    plain, extended = State("0 Mine", 0, ("west",)), ExtendedState("0 Mine", 0, ("west", "dig"), 1)
    stored = read_state(json.loads(json.dumps(write_state(extended))))
    assert len({plain, extended, stored}) == len({stored, extended, plain}) == 1
    assert stored.unlisted == ("dig",)
    assert plain._replace(score=1) != extended


@pytest.mark.parametrize(("other", "drops"), [("west", True), ("take hat", False)])
def test_found_command_without_a_visible_effect_frees_full_hands(other, drops):
    state, graph = ExtendedState("0 Mine", 0, ("drop axe", other, "dig"), 2), StateGraph()
    graph.add(Visit(None, "", state, 0))
    values = ActionValues(graph.known, state)
    values.arrive("dig", state)
    weights = values.novelty()
    assert (weights[0] > 0.9 * weights.sum()) == drops


def train(algorithm, out, stall_turns, steps=3):
    section = {"frontier": {"stall_turns": stall_turns}}
    if algorithm == "unizero":
        section = {"exploring": {"stall_turns": stall_turns, "new_best_updates": 5}}
    sizes = {"turns_per_step": 20, "max_turns": 6, "verdict_episodes": 0, "eval_episodes": 0}
    return pz_agents.train(
        algorithm=algorithm, preset="adventure", env=MINE, steps=steps, out=out, **sizes, **section
    )


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", ["go-explore", "unizero"])
def test_stalled_run_finds_the_command_resumes_and_plays_it(algorithm, tmp_path, monkeypatch):
    monkeypatch.setattr("pz_agents.go_explore.actor.has_rooms", lambda env: True)
    monkeypatch.setattr("pz_agents.go_explore.trainer.has_rooms", lambda env: True)
    train(algorithm, tmp_path / "off", 0)
    assert read_metrics(tmp_path / "off/metrics.jsonl")[-1]["frontier/best_score"] == 0
    train(algorithm, tmp_path / "whole", 25)
    train(algorithm, tmp_path / "cut", 25, steps=2)
    policy = train(algorithm, tmp_path / "cut", 25)
    whole, cut = (
        tmp_path / run / "checkpoints/step_000003/graphs.json" for run in ("whole", "cut")
    )
    assert whole.read_text() == cut.read_text()
    [episode] = pz_agents.play_held_out(pz_agents.load_agent(policy), MINE, 1)
    assert episode.success


@pytest.mark.slow
@pytest.mark.data
def test_jericho_finds_what_the_wide_list_lacks_and_stays_unchanged():
    if reason := catalog.missing(catalog.find("pz/Deephome-v0")):
        pytest.skip(reason)
    with catalog.make_env(
        "pz/Deephome-v0", admissible_commands=True, admissible_mode="wide"
    ) as env:
        env.reset(seed=0)
        for command in [
            "push mountain",
            "sw",
            "sw",
            *["wait"] * 4,
            *"ssssss",
            "take pickaxe",
            *"ne",
        ]:
            env.step(command)
        before = env.snapshot()
        [dig] = drop_junk(env.find_unlisted_commands())
        assert dig.startswith("dig")
        assert env.find_unlisted_commands([dig, "w", "quit", "xyzzy"]) == (dig,)
        assert env.snapshot() == before
        env.step(dig)
        assert env.find_unlisted_commands([dig]) == ()
