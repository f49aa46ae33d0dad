"""The warm start's features, its learning, and its place in a run."""

import json
from contextlib import closing

import numpy as np
import pytest

from pz_agents import play_held_out
from pz_agents.acting.comparison import is_clear_lead
from pz_agents.acting.loop_trial import LoopTrial
from pz_agents.acting.root_prior import PriorInput
from pz_agents.algorithms import find_trainer
from pz_agents.planner.warm_start.actor import WarmPrior
from pz_agents.planner.warm_start.features import EpisodeReader
from pz_agents.planner.warm_start.instruction import Instruction, find_boilerplate
from pz_agents.planner.warm_start.learner import WINDOW_TURNS, Window, clipped_weight
from pz_agents.planner.warm_start.policy import WEIGHTS_FILE, WarmPolicy
from pz_agents.priorzero.agent import load_priorzero
from pz_agents.settings.sources import change_settings
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import settings_of, train
from pz_agents.unizero.agent import load_unizero
from pz_agents.unizero.replay_files import read_episodes
from pz_bench.view.thinking import read_thinking
from pz_envs.catalog import make_env
from pz_envs.errors import ConfigError, DataError

GAMES = """
from gymnasium.wrappers import TimeLimit
from pz_envs.textenv import Outcome, TextEnv

class Bins(TextEnv):
    table, points = {"瓶子": "玻璃", "报纸": "废纸", "苹果": "厨余"}, 0.01
    def _start(self, seed, options):
        self.shown, self._task_id = list(self.table)[seed % 3], str(seed)
        return Outcome(self.shown, 0.0, admissible_commands=tuple(self.table.values()))
    def _advance(self, command):
        won = command == self.table[self.shown]
        return Outcome("End.", 0.0, reward=self.points * won, terminated=True)

class Guests(Bins):
    table, points = {"hungry": "soup", "thirsty": "water", "tired": "pillow"}, 100.0

class Sauce(TextEnv):
    def _start(self, seed, options):
        self.left, self._task_id = 4 + seed % 3, str(seed)
        return self._advance("stir")
    def _advance(self, command):
        if command == "serve":
            return Outcome("End.", float(self.left <= 0), terminated=True, success=self.left <= 0)
        self.left -= 1
        text = "thin" if self.left > 0 else "thick"
        return Outcome(text, 0.0, admissible_commands=("stir", "serve"))

def timed():
    return TimeLimit(Sauce(), 120)
"""
SMALL = {
    "text": {"width": 8, "layers": 1, "updates": 2, "simulations": 2},
    # No default gives this model a warm start, but stored runs have one.
    "latent": {
        **{"algorithm": "unizero", "preset": "none", "root": {"mode": "improve"}},
        **{"warm_start": {"steps": 2}, "eval_episodes": 0, "max_updates": 1},
        "network": {"embed": 8, "heads": 2, "buckets": 64},
    },
}
SHORT = {"steps": 4, "episodes_per_step": 10, "max_turns": 4, "verdict_episodes": 0}


@pytest.fixture
def games(tmp_path):
    (tmp_path / "games.py").write_text(GAMES, "utf-8")
    return tmp_path / "games.py"


def build_settings(**values):
    base = {"algorithm": "planner", "env": "pz/NumberLine-v0"}
    return settings_of(base | values)


def take_warm_phase(settings, folder):
    with closing(find_trainer(settings)(settings, folder, None)) as trainer:
        step = 0
        while trainer.warm_start.is_learning:
            step += 1
            trainer.collect(step)
            trainer.learn(step)
        return step, trainer.play_held_out(range(12))


@pytest.mark.parametrize(
    ("task", "other", "command", "shape"),
    [
        ("put a mug on the desk", "put a pen on the bed", "take mug 1 from the shelf", "take G _"),
        ("把苹果放进篮子", "把书放进柜子", "拿起苹果", "拿 _ G"),
        ("किताब लाओ", "पानी लाओ", "उठाओ किताब", "उठाओ G"),
        ("red or blue? Take red", "red or blue? Take blue", "press red", "press G"),
        ("go up", "go down", "+", "+"),
    ],
)
def test_shape_marks_goal_phrases(task, other, command, shape):
    reader = EpisodeReader(Instruction(task, [find_boilerplate([task, other])]))
    assert reader.describe(command).shape == shape


def test_prior_reads_skipped_turns():
    listed = ("take mug", "look")
    history = (("a", "look", 0.0), ("a", "take mug", 0.0), ("b", "look", 0.0))

    def state(turn):
        return PriorInput(
            "a", "mug", listed, history[:turn], turn=turn, past_lists=(listed,) * turn
        )

    kept, fresh = WarmPrior(WarmPolicy()), WarmPrior(WarmPolicy())
    reader, _ = kept.read(state(0))
    same, features = kept.read(state(3))
    assert same is reader
    assert features.penalty.tolist() == [4.0, 6.0]
    np.testing.assert_equal(features, fresh.read(state(3))[1])
    assert kept.read(state(0))[0] is not reader


def test_clip_stops_only_overshooting_updates():
    cases = [(1.4, 1.0), (1.4, -1.0), (0.5, 2.0), (0.5, -1.0), (9.0, -1.0)]
    assert [clipped_weight(*case) for case in cases] == [0, -1.4, 1, 0, -2]


def test_window_keeps_latest_episodes():
    def episode(number):
        turns = np.full(WINDOW_TURNS // 2, number)
        return Window(np.array([len(turns)]), turns, turns, np.ones_like(turns), turns)

    window = episode(1).slide(episode(2)).slide(episode(3))
    assert set(window.rewards) == set(window.buckets) == {2, 3}


def test_search_needs_a_lead():
    assert is_clear_lead([1, 1, 0, 0])
    assert not any(map(is_clear_lead, ([0, 0], [1, 0], [1, 1, -1], [-1, -1])))


def test_loop_trial_drops_harmful_penalty():
    trial = LoopTrial()
    trial.observe([(True, 0.0), (False, 0.0)] * 5)
    assert trial.penalizes
    trial.observe([(True, 0.0), (False, 1.0)] * 15)
    assert not trial.penalizes


def test_warm_start_learns_rewards_of_any_scale(games, tmp_path):
    settings = build_settings(
        env=f"{games}:Bins", envs=[f"{games}:Guests"], warm_start={"steps": 4}
    )
    _, played = take_warm_phase(settings, tmp_path)
    assert {episode.reward for episode in played} == {0.01, 100.0}


def test_warm_start_learns_to_wait(games, tmp_path):
    _, played = take_warm_phase(
        build_settings(env=f"{games}:Sauce", warm_start={"steps": 20}), tmp_path
    )
    assert all(episode.success for episode in played)


def test_phase_ends_on_a_plateau(games, tmp_path):
    stuck = build_settings(env=f"{games}:Bins", warm_start={"learning_rate": 1e-9})
    assert take_warm_phase(stuck, tmp_path)[0] < stuck.warm_start.steps


@pytest.mark.parametrize("algorithm", ["planner", "grpo"])
def test_declared_turn_limit_stays(games, algorithm):
    assert build_settings(algorithm=algorithm, env=f"{games}:timed").max_turns == 120


@pytest.mark.parametrize(
    ("given", "world_model", "is_warm"),
    [
        ({}, "text", True),
        ({"preset": "smoke"}, "text", True),
        ({"search": "none"}, "text", True),
        ({"env": "pz/ALFWorld-v0", "env_kwargs": {"source": "generated"}}, "text", True),
        ({"algorithm": "unizero"}, "latent", False),
        ({"algorithm": "priorzero"}, "text", False),
        ({"algorithm": "priorzero", "env": "pz/Countdown-v0"}, "latent", False),
    ],
)
def test_only_the_planner_has_a_warm_start(given, world_model, is_warm):
    settings = build_settings(**given)
    assert (settings.world_model, bool(settings.warm_start)) == (world_model, is_warm)


@pytest.mark.parametrize("world_model", SMALL)
def test_resume_is_exact_in_both_phases(tmp_path, world_model):
    settings = build_settings(**SHORT, **SMALL[world_model])
    whole = train(settings, tmp_path / "whole")

    def stop(step, total, metrics):
        raise KeyboardInterrupt

    for _ in range(3):
        with pytest.raises(KeyboardInterrupt):
            train(settings, tmp_path / "parts", on_progress=stop)
    parts = train(settings, tmp_path / "parts")
    for name in ("model.pt", WEIGHTS_FILE, "../metrics.jsonl"):
        assert (whole / name).read_bytes() == (parts / name).read_bytes()
    lines = read_metrics(tmp_path / "whole/metrics.jsonl")
    assert [line["episodes"] for line in lines] == [10, 20, 30, 40]


@pytest.mark.parametrize("world_model", SMALL)
def test_trained_run_shows_its_warm_start(tmp_path, world_model):
    policy = train(
        build_settings(**SHORT | {"verdict_episodes": 4}, **SMALL[world_model]), tmp_path
    )
    assert "warm start alone" in str(policy.verdict)
    state = json.loads((policy / "warm_start.json").read_text())
    for is_alone, simulations in (True, None), (True, 2), (False, None):
        (policy / "warm_start.json").write_text(json.dumps(state | {"plays_alone": is_alone}))
        agent = load_priorzero(folder=str(tmp_path), simulations=simulations)
        [episode] = play_held_out(agent, "pz/NumberLine-v0", 1)
        columns = read_thinking(episode.steps[0].notes, episode.steps[0].action, "").columns
        assert columns[0] == "warm start"
        assert (len(columns) == 1) == (is_alone and not simulations)
    (policy / WEIGHTS_FILE).write_bytes(b"cut")
    with pytest.raises(DataError, match="damaged"):
        load_priorzero(folder=str(tmp_path))


def test_text_run_refuses_a_device():
    settings = build_settings(**SHORT | {"algorithm": "priorzero", "steps": 1})
    with pytest.raises(ConfigError, match=r"`device`.*has no such setting"):
        change_settings(settings, {"device": "cpu"})


def test_start_from_takes_the_heads(games, tmp_path):
    given = SHORT | SMALL["latent"] | {"env": f"{games}:Guests", "learns_from": "reward"}
    train(build_settings(**given | {"warm_start": "none"}), tmp_path / "first")
    trust = read_metrics(tmp_path / "first/metrics.jsonl")[-1]["trust/spread"]
    settings = build_settings(**given, start_from=str(tmp_path / "first"))
    with closing(find_trainer(settings)(settings, tmp_path, None)) as trainer:
        assert trainer.latent.method.heads.trust.spread == pytest.approx(trust)
        assert trainer.latent.method.heads._window.reward.max() == 100 / (
            1 + settings.improve.win_bonus
        )


@pytest.mark.parametrize("world_model", SMALL)
def test_run_within_warm_start_says_what_it_lacks(tmp_path, caplog, world_model):
    settings = build_settings(
        **SHORT | {"steps": 1}, **SMALL[world_model] | {"warm_start": {"steps": 4}}
    )
    train(settings, tmp_path)
    assert list(read_episodes(tmp_path)) == []
    assert "a warm start keeps none" in caplog.text
    for mode in ("prior", "llm"):
        load_priorzero(folder=str(tmp_path), mode=mode)
        assert ("has no language model" in caplog.text) == (mode == "llm")


def test_unizero_agent_plays_text_model(tmp_path):
    folder = str(train(build_settings(**SHORT, **SMALL["text"]), tmp_path))
    agents = load_unizero(folder=folder), load_priorzero(folder=folder, mode="wm")
    first, second = (play_held_out(agent, "pz/NumberLine-v0", 1) for agent in agents)
    assert next(iter(first)).steps[0].notes["values"] == next(iter(second)).steps[0].notes["values"]


def test_text_episodes_have_seeds_and_searches(tmp_path):
    train(build_settings(**SHORT, **SMALL["text"], search="environment"), tmp_path)
    episodes = list(read_episodes(tmp_path))
    for episode in episodes:
        with closing(make_env(episode["env"], purpose="train")) as env:
            assert env.reset(seed=episode["seed"])[0] == episode["states"][0]
        assert len(episode["search"]) == len(episode["visits"]) == len(episode["actions"])
    assert len(episodes[0]["search"][0]["q_values"]) == len(episodes[0]["commands"][0])


def test_resume_with_turn_budget_keeps_warm_start(tmp_path):
    given = SHORT | SMALL["latent"] | {"algorithm": "unizero", "steps": 2}
    train(build_settings(**given), tmp_path)
    train(build_settings(**given | {"steps": 3}, max_env_steps=999), tmp_path)
    assert "warm_start/plays_alone" in read_metrics(tmp_path / "metrics.jsonl")[2]
