"""Counters in a text, the novelty of what undoes, direct returns, and a turn limit that grows."""

import json
from collections import UserDict

import numpy as np
import pytest

import pz_agents
from pz_agents.acting.actor import BaseActor
from pz_agents.evaluation.plan import read_policy
from pz_agents.go_explore.counters import hide_counters
from pz_agents.go_explore.goal_selection import choose_return
from pz_agents.go_explore.graph import StateGraph
from pz_agents.go_explore.states import State
from pz_agents.go_explore.visits import Visit
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.settings import resolve
from pz_agents.training.metrics import read_metrics
from pz_agents.unizero.sections import ExploreSettings
from pz_agents.worldmodel.texts import Texts
from pz_envs.textenv import Outcome, TextEnv
from tests.agents.baselines.test_frontier_exploring import TO_GOLD, follow, record

ROOMS, WAYS = ("hall", "attic", "tower", "crypt", "vault"), ("left", "right", "on")


class Timed(TextEnv):
    """Five rooms in a row, and a wrong way leads back to the first. The text counts the moves."""

    def _start(self, seed, options):
        self._task_id, self._max_score, self._room, self._moves = "timed", 1.0, 0, 0
        return self._show()

    def _advance(self, command):
        self._moves += 1
        self._room = self._room + 1 if command == WAYS[self._room % 3] else 0
        return self._show() if self._room < 5 else Outcome("Gold.", 1.0, 1.0, True, True)

    def _show(self):
        text = f"You are in the {ROOMS[self._room]}. Moves: {self._moves}."
        return Outcome(text, 0.0, admissible_commands=WAYS)


class Road(TextEnv):
    """Every tenth step pays a point."""

    def _start(self, seed, options):
        self._task_id, self._max_score, self._at = "road", 100.0, -1
        return self._advance("")

    def _advance(self, command):
        self._at += 1
        return Outcome(f"Mile {self._at}.", self._at // 10, admissible_commands=("on",))


def counters_in(text_of, *, commands="ab", turns=10, ignores=True):
    """Return the counters of episodes that each repeat one command; a text is of both."""
    graph = StateGraph(settings=ExploreSettings(ignore_counters=ignores))
    for command in commands:
        visit = None
        for turn in range(turns):
            state = State(f"0 {text_of(turn, command if turn else '')}", 0, tuple(commands))
            visit = Visit(visit, command if turn else "", state, 0)
            graph.add(visit)
    return graph.counters.found


@pytest.mark.parametrize(
    ("text", "hidden"),
    [
        (lambda n: f"Moves: {n}.", "Moves: #."),
        (lambda n: f"Turn {n} of 20", "Turn # of 20"),
        (lambda n: f"{40 - n} turns are left.", "# turns are left."),
        (lambda n: f"It is 9:{5 * n:02} pm.", "It is # pm."),
        (lambda n: f"[{n}] Lamp {100 - n}%", "[#] Lamp #%"),
    ],
)
def test_a_number_that_changes_with_every_command_is_hidden(text, hidden):
    found = counters_in(lambda turn, command: f"Room 7{command}. {text(turn)}")
    assert hide_counters(f"Room 7. {text(3)}", found) == f"Room 7. {hidden}"


def test_a_number_stays_that_repeats_follows_the_command_or_alone_names_the_place():
    assert not counters_in(lambda turn, command: f"Hall {command}. Tide: {turn % 4}.")
    assert not counters_in(lambda turn, command: f"{command} Gold: {turn * ord(command or 'a')}")
    assert not counters_in(lambda turn, command: f"Round {turn}.")


def test_by_default_a_rising_number_stays_in_the_place_with_one_warning(caplog):
    ignores = ExploreSettings().ignore_counters
    assert not counters_in(lambda turn, command: f"Floor {turn}. {command}", ignores=ignores)
    [warning] = caplog.messages
    assert "`Floor " in warning
    assert "ignore_counters=true" in warning


def test_a_game_with_a_move_counter_has_few_places_and_its_policy_wins(tmp_path, seed, expect):
    env = f"{__name__}:Timed"
    sizes = {"steps": 2, "turns_per_step": 200, "max_turns": 15, "verdict_episodes": 0}
    sizes["frontier"] = {"ignore_counters": True, "grow_to": 0}
    policy = pz_agents.train(algorithm="go-explore", env=env, out=tmp_path, seed=seed, **sizes)
    first, last = (line["frontier/places"] for line in read_metrics(tmp_path / "metrics.jsonl"))
    assert first == last <= 5 + 2 * 15  # the first two episodes did not know of the counter
    [episode] = play_held_out(pz_agents.load_agent(policy), env, 1, limits=Limits(turns=15))
    expect(episode.score, ">=", 1)


def test_the_way_back_and_dropping_are_less_novel_by_the_undo_weight():
    plain, ruled = StateGraph(), StateGraph(settings=ExploreSettings(undo_weight=0.25))
    state, _ = (record(graph, "take rake, north").state for graph in (plain, ruled))
    factors = {
        command: ruled.known.untried_novelty(state, command)
        / plain.known.untried_novelty(state, command)
        for command in state.commands
    }
    assert factors == {"south": 0.25, "east": 1, "drop rake": 0.25}


@pytest.mark.parametrize("is_direct", [True, False])
def test_a_direct_return_leaves_out_the_detour_for_a_reward(is_direct):
    graph = StateGraph()
    start = record(graph, "west, take coin, east, " + TO_GOLD.removesuffix(", take gold")).start
    settings = ExploreSettings(direct_returns=is_direct, improve_share=0)
    returns = [
        choose_return(graph, settings, start, 100, np.random.default_rng(seed))
        for seed in range(40)
    ]
    played = [follow(moves)[1] for moves, *_ in returns]
    to_vault = [commands for commands in played if commands[-1:] == ["down"]]
    assert to_vault
    assert any("take coin" not in commands for commands in to_vault) == is_direct


@pytest.mark.parametrize(("grow_to", "turns"), [(0, 20), (90, 90)])
def test_the_turn_limit_grows_with_the_best_path_also_for_the_policy(tmp_path, grow_to, turns):
    env = f"{__name__}:Road"
    sizes = {"steps": 3, "turns_per_step": 100, "max_turns": 20, "verdict_episodes": 1}
    grown = {"frontier": {"grow_to": grow_to}}
    policy = pz_agents.train(algorithm="go-explore", env=env, out=tmp_path, **sizes, **grown)
    [after] = json.loads((tmp_path / "verdict.json").read_text())["after"].values()
    assert after["points"] == [turns // 10]
    for folder in (tmp_path, policy):
        play = read_policy("graph", str(folder)).record
        assert play.in_env(env).max_turns == turns


def test_random_play_and_evaluation_share_their_environments(tmp_path, monkeypatch):
    players, start = set(), Road._start

    def note(env, seed, options):
        players.add(env)
        return start(env, seed, options)

    monkeypatch.setattr(Road, "_start", note)
    sizes = {"steps": 1, "turns_per_step": 5, "max_turns": 5, "slots": 1, "verdict_episodes": 3}
    sizes["preset"] = "none"  # the default would probe the game in an environment of its own
    pz_agents.train(
        algorithm="go-explore", env=f"{__name__}:Road", out=tmp_path, plan=False, **sizes
    )
    assert len(players) == 3  # for collecting, for the start, and for all other held-out episodes


@pytest.mark.parametrize("algorithm", ["unizero", "priorzero", "graph"])
def test_the_preset_adventure_brings_wide_lists_to_jericho_alone(algorithm):
    def build(**given):
        return resolve({"algorithm": algorithm, "preset": "adventure", **given}, "a test")

    zork = build(env="pz/Zork1-v0", env_kwargs={"fixed_seed": True})
    assert zork.env_kwargs == {"admissible_mode": "wide", "fixed_seed": True}
    assert build(env=f"{__name__}:Road").env_kwargs == {}
    section = zork.frontier or zork.exploring
    assert (section.undo_weight, section.adventure_rules, section.grow_to) == (0.15, True, 0)
    if algorithm != "graph":
        plain = build(env="pz/Zork1-v0", preset="exploring").resolved()
        changed = {name for name, value in zork.resolved().items() if value != plain[name]}
        assert changed == {
            "preset",
            "env_kwargs",
            "exploring",
            "max_turns",
            "read_visit",
            "steps",
            "turns_per_step",
        }


def test_the_network_of_adventure_tells_visits_of_one_state_apart():
    def read_turns(preset):
        given = {"algorithm": "unizero", "preset": preset, "env": "pz/Zork1-v0"}
        actor = BaseActor(Texts(), resolve(given, "a test"), 1)
        info = {"score": 0, "instruction": "", "admissible_commands": ("wait",)}
        befores = [None, actor.texts.intern("wait")] * 2
        return [actor.position(0, "Hall", info, before).state for before in befores]

    first, second, *again = read_turns("adventure")
    assert first != second
    assert again == [first, second]
    assert len(set(read_turns("exploring"))) == 1


def test_a_games_own_offer_in_info_is_not_taken_for_proposals():
    settings = resolve({"algorithm": "unizero", "env": "pz/NumberLine-v0"}, "a test")
    actor = BaseActor(Texts(), settings, 1)
    info = {"score": 0, "instruction": "", "admissible_commands": ("accept",)}
    states = [actor.position(0, "Market", info | more, None).state for more in ({}, {"offer": 7})]
    assert states[0] == states[1]


@pytest.mark.parametrize("stops", [True, False])
def test_the_policy_of_exploring_stops_at_the_best_score_only_if_asked(
    tmp_path, monkeypatch, stops
):
    monkeypatch.setattr("pz_agents.go_explore.stopping.find_stop_command", lambda env: "stay")
    env, section = f"{__name__}:Road", {"fit_updates": 0, "new_best_updates": 0}
    sizes = {"steps": 1, "turns_per_step": 12, "verdict_episodes": 0, "eval_episodes": 0}
    policy = pz_agents.train(
        algorithm="unizero",
        preset="exploring",
        env=env,
        out=tmp_path,
        exploring=section | {"stops_at_best": stops},
        **sizes,
    )
    [episode] = play_held_out(pz_agents.load_agent(policy), env, 1, limits=Limits(turns=11))
    assert [step.action for step in episode.steps] == ["on"] * 10 + ["stay" if stops else "on"]


def test_prior_alone_gets_no_stop_score(tmp_path, monkeypatch):
    monkeypatch.setattr("pz_agents.go_explore.stopping.find_stop_command", lambda env: "stay")
    monkeypatch.setattr("pz_agents.go_explore.method.read_stop_scores", lambda policy: ZeroScores())
    env, section = f"{__name__}:Road", {"fit_updates": 0, "new_best_updates": 0}
    sizes = {"steps": 1, "turns_per_step": 12, "verdict_episodes": 0, "eval_episodes": 0}
    given = {"preset": "exploring", "model": "tiny", "exploring": section, **sizes}
    pz_agents.train(algorithm="priorzero", env=env, out=tmp_path, **given)
    for mode, ending in (("both", "stopped"), ("llm", "turns")):
        agent = pz_agents.load_agent(tmp_path, kwargs={"mode": mode})
        [episode] = play_held_out(agent, env, 1, limits=Limits(turns=2))
        assert episode.truncated == ending


class ZeroScores(UserDict):
    """A stop score of 0 for every first state."""

    def __bool__(self):
        return True

    def get(self, place, default=None):
        return 0.0
