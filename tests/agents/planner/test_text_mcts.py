"""MCTS in the world model of text, and its controls."""

import numpy as np
import pytest

from pz_agents.planner.actor import PlannerActor
from pz_agents.planner.graph import Graph
from pz_agents.planner.mcts import CHANCE_COST, BlindModel, search_tree
from pz_agents.planner.policy import Policy
from pz_agents.planner.profile import Profile
from pz_agents.planner.reader.memory import State
from pz_agents.planner.reader.tokens import tokenize
from pz_agents.planner.search import Root
from pz_agents.planner.settings import PlannerSettings
from pz_agents.planner.world_model import Chance, Prediction
from pz_agents.priorzero.agent import load_priorzero
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import settings_of, train
from pz_agents.worldmodel.texts import Texts
from pz_bench.view.thinking import read_thinking

ROOMS, COMMANDS = "vwxyz", ("back", "on")

LOGGED_GAME = """
from pathlib import Path
from pz_envs.textenv import Outcome, TextEnv

class Corridor(TextEnv):
    def _start(self, seed, options):
        self.room, self._task_id = seed % 2, str(seed)
        return self._show()
    def _advance(self, command):
        with Path(__file__).with_suffix(".log").open("a") as log:
            print(command, file=log)
        self.room = max(self.room + (1 if command == "on" else -1), 0)
        if self.room == 3:
            return Outcome("Out.", 1.0, terminated=True, success=True)
        return self._show()
    def _show(self):
        return Outcome(("hall", "den", "porch")[self.room], 0.0, admissible_commands=("back", "on"))
"""


def settings_with(**values):
    return PlannerSettings(env="pz/NumberLine-v0", width=8, layers=1, **values)


def state_of(text):
    return State((), tokenize(text))


def walk(state, command):
    room = max(ROOMS.index(state.observation[0]) + (1 if command == "on" else -1), 0)
    if room == len(ROOMS):
        return Prediction(None, 1.0, None, 1.0)
    return Prediction(None, 0.0, state_of(ROOMS[room]), 1.0)


def corridor(predict=walk):
    """A policy with an exact world model, whose critic prefers the wrong way."""
    policy = Policy(settings_with())
    policy.profile = Profile(knows_lists=True, turns=2.0)
    policy.predict = lambda steps: [predict(*step) for step in steps]

    def evaluate(nodes):
        for node in nodes:
            if node and not node.q:
                node.q, node.is_sure = {"back": 0.11, "on": 0.1}, True

    policy.evaluate = evaluate
    return policy


def root_in(policy, room):
    graph = Graph()
    node = graph.visit(state_of(room), COMMANDS)
    policy.evaluate([node])
    return Root(graph, node, None, None)


def first_move(**values):
    actor = PlannerActor(corridor(), Texts(), settings_with(**values), slots=1, explore=False)
    actor.note_step(0, None, 0.0)
    info = {"admissible_commands": COMMANDS, "score": 0, "instruction": ""}
    return actor.choose([actor.position(0, "w", info, None)], [np.random.default_rng(0)])[0].notes


@pytest.mark.parametrize("search", ["mcts", "blind"])
def test_search_finds_a_distant_win(search):
    notes = first_move(search=search, simulations=16)
    assert (notes["plan"], notes["imagined_line"]) == (["on"] * 4, list("xyz"))
    assert notes["values"]["on"] == pytest.approx(0.9**3)


@pytest.mark.parametrize(
    ("search", "simulations", "steps"), [("mcts", 1, 0), ("mcts", 3, 3), ("one-step", 16, 2)]
)
def test_small_search_misses_it(search, simulations, steps):
    notes = first_move(search=search, simulations=simulations)
    assert notes["imagined_steps"] == steps
    assert notes["values"]["on"] <= 0.1


def test_simulations_select_mcts():
    planner = {"algorithm": "planner", "env": "pz/NumberLine-v0"}
    assert settings_of(planner).search == "model"
    assert settings_of(planner | {"simulations": 8}).search == "mcts"


def test_equal_states_are_imagined_once():
    assert first_move(search="mcts", simulations=256)["imagined_steps"] <= 2 * len(ROOMS)


@pytest.mark.parametrize("favourite", COMMANDS)
def test_root_prior_orders_the_search(favourite):
    root = root_in(policy := corridor(), "x")
    root.node.root_prior = {favourite: 1.0}
    search_tree(policy, [root], 1)
    assert list(root.node.edges) == [favourite]


def test_blind_search_keeps_no_value():
    root = root_in(policy := corridor(), "x")
    search_tree(policy, [root], 3, BlindModel)
    edges = [edge for node in root.graph.nodes.values() for edge in node.edges.values()]
    assert len(edges) == 3
    assert {q for node in (root.node, *(e.child for e in edges)) for q in node.q.values()} == {0}


def test_foresight_saves_batches_and_changes_no_search(monkeypatch):
    def search():
        policy, batches = corridor(), []
        policy.predict = lambda steps: batches.append(steps) or [walk(*step) for step in steps]
        roots = [root_in(policy, room) for room in "vwx"]
        search_tree(policy, roots, 7)
        nodes = [(n, node) for n, root in enumerate(roots) for node in root.graph.nodes.values()]
        return {(n, node.state, edge) for n, node in nodes for edge in node.edges}, len(batches)

    edges, batches = search()
    monkeypatch.setattr("pz_agents.planner.mcts.FULL_BATCH", 0)
    plain_edges, plain_batches = search()
    assert edges == plain_edges
    assert batches < plain_batches == 7


def test_long_list_is_not_foreseen():
    asked = []
    policy = corridor(lambda *step: asked.append(step) or walk(*step))
    root = root_in(policy, "x")
    root.node.q = dict.fromkeys(map(str, range(2000)), 0.1)
    search_tree(policy, [root], 1)
    assert len(asked) == 1


def test_unsure_prediction_is_no_edge():
    policy = corridor(lambda *step: Prediction(None, 1.0, None, 0.5))
    search_tree(policy, [root := root_in(policy, "x")], 16)
    assert (root.node.edges, root.graph.imagined_steps) == ({}, 2)


def test_chance_node_costs_several_simulations():
    chance = Chance(reward=0.0, branches=[(1.0, state_of("y"))])
    policy = corridor(lambda *step: Prediction(None, 0.0, None, 0.5, chance))
    policy.profile, policy.classes.trusts_chance = Profile(has_chance=True), True
    search_tree(policy, [root := root_in(policy, "x")], CHANCE_COST)
    assert [edge.likeliest for edge in root.node.edges.values()] == [state_of("y")]


def test_replay_compares_the_line_with_the_game():
    later = [("on", "a pit"), ("back", "x")]
    line = read_thinking(first_move(search="mcts"), "on", "x", later).line
    assert [step.verdict for step in line] == ["correct", "wrong", "not played"]
    assert (line[1].imagined, line[1].real) == ("y", "a pit")


@pytest.mark.usefixtures("no_plots")
def test_game_receives_only_played_commands(tmp_path):
    (tmp_path / "game.py").write_text(LOGGED_GAME)
    env, log, run = f"{tmp_path}/game.py:Corridor", tmp_path / "game.log", tmp_path / "run"
    values = {"algorithm": "planner", "env": env, "max_turns": 6}
    sizes = {"steps": 6, "episodes_per_step": 16, "width": 16, "layers": 1, "verdict_episodes": 0}
    settings = settings_of(values | sizes | {"warm_start": {"steps": 1}, "simulations": 16})
    assert settings.search == "mcts"
    log.write_text("")
    train(settings, run)
    last = read_metrics(run / "metrics.jsonl")[-1]
    assert last["collector_iter/searched_mean"] > 0
    assert len(log.read_text().split()) == last["env_steps"]

    log.write_text("")
    agent = load_priorzero(folder=str(run), mode="wm", simulations=64)
    [episode] = play_held_out(agent, env, 1, limits=Limits(turns=6))
    assert episode.steps[0].notes["imagined_steps"] > 1
    assert log.read_text().split() == [step.action for step in episode.steps]
