"""The copies of a learning agent: what they share, what they lose, their seed and their mode."""

import json
import random
import shutil
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from types import SimpleNamespace

import gymnasium
import numpy as np
import pytest
import torch

from pz_agents import train
from pz_agents.errors import AgentError
from pz_agents.models.scripted import ScriptedModel
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.sdk.changes import describe_change, watch_changes
from pz_agents.sdk.frozen import Learner
from pz_agents.sdk.round_trip import hash_attributes, list_lost
from pz_agents.sdk.sharing import SHARED
from pz_agents.training.metrics import read_metrics, step_line
from pz_agents.training.run_notes import read_warnings
from tests.support.learning_agents import AGENTS

MORE = """
import os, random, time
from pz_agents.prompting import ZeroShot
from dataclasses import replace
KEYS, ENDED, RNG = {}, [], random.Random(0)

class SavesGlobal(Learning):
    def end(self, trajectory):
        ENDED.append(trajectory.key)

    def save(self, folder):
        super().save(folder)
        (folder / "ended.json").write_text(json.dumps(ENDED))

class ReadsGlobal(Learning):
    def save(self, folder):
        pass

    def load(self, folder):
        self.keys = KEYS

class Noisy(SavesGlobal):
    def choose(self, turn, commands):
        return RNG.choice(random.sample(commands, 2))

    def save(self, folder):
        Learning.save(self, folder)
        (folder / "time").write_text(str(time.time()))

class SavesClock(Learning):
    def save(self, folder):
        super().save(folder)
        (folder / "time").write_text(os.environ["NOW"])

class PromptsClock(Learning):
    def __init__(self, model):
        super().__init__()
        self.player = ZeroShot(model)

    def act(self, turns):
        return self.player.act([replace(turn, observation=os.environ["NOW"]) for turn in turns])

    def end(self, trajectory):
        pass

class Forgetful(Learning):
    def load(self, folder):
        super().load(folder)
        self.seen = []

class Caching(Forgetful):
    cache_attributes = ["seen"]

class Network(Learning):
    def __init__(self):
        import torch
        super().__init__()
        self.heads = {"policy": torch.nn.Sequential(torch.nn.Dropout())}
        self.seen = torch.rand(1).tolist()

    async def learn(self, trajectories):
        import numpy, torch
        self.seen += [random.random(), numpy.random.rand(), torch.rand(1).item()]
        return {"loss": torch.tensor(0.5)}
"""


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch, no_plots):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("pz_agents.sdk.sharing._CLOCK_SECONDS", 0.001)
    monkeypatch.setattr("pz_agents.sdk.sharing._CONFIRMATIONS", 1)
    Path("mine.py").write_text(AGENTS + MORE)


def run(name, **given):
    values = {"steps": 1, "verdict_episodes": 0, "out": "run"} | given
    return train(algorithm="learn", env="pz/Vault-v0", agent=f"./mine.py:{name}", **values)


def freeze(name, model=None):
    learner = Learner(f"./mine.py:{name}", model, {})
    (state := Path("state")).mkdir()
    learner.blank.save(state)
    return learner.freeze(state)


@pytest.mark.parametrize(
    ("name", "warning"),
    [("SavesGlobal", SHARED), ("ReadsGlobal", SHARED), ("Noisy", "")],
    ids=["saved", "read", "neither"],
)
def test_evaluation_notices_shared_memory(name, warning):
    agent = watch_changes(freeze(name), None)
    list(play_held_out(agent, "pz/Vault-v0", 8, concurrency=8))
    assert describe_change(agent) == warning


@pytest.mark.parametrize("name", ["SavesClock", "PromptsClock"])
def test_clock_is_no_shared_memory(name, monkeypatch):
    formats = "%H:%M; %I:%M %p; %Y-%m-%d %H:%M; %Y%m%d_%H%M; %x; %A, %B %d, %Y; %d %b %Y"
    monkeypatch.setenv("NOW", datetime(2026, 12, 31, 23, 59).strftime(formats))
    model = ScriptedModel(["wait"]) if name == "PromptsClock" else None
    agent = watch_changes(freeze(name, model), None)
    list(play_held_out(agent, "pz/Vault-v0", 1))
    monkeypatch.setenv("NOW", datetime(2027, 1, 1).strftime(formats))
    assert not describe_change(agent)
    monkeypatch.setenv("NOW", "a note of another copy")
    assert describe_change(agent) == SHARED


def test_unix_time_is_no_date(monkeypatch):
    monkeypatch.setenv("NOW", "1798961999.123456")
    agent = watch_changes(freeze("SavesClock"), None)
    # From "20" on, the next two have the form of a date with its hour.
    monkeypatch.setenv("NOW", "1798962001.123456")
    monkeypatch.setattr("time.sleep", lambda _: monkeypatch.setenv("NOW", "1798962003.123456"))
    assert not describe_change(agent)


@pytest.mark.slow
def test_test_episodes_reach_neither_this_run_nor_the_next():
    verdict = run("SavesGlobal", verdict_episodes=4).verdict
    assert "share a memory" in verdict.notes[0]
    assert verdict.comparisons[0].before
    ended = json.loads((run("SavesGlobal", out="next") / "agent/ended.json").read_text())
    assert {key.partition("/")[0] for key in ended} == {"step1"}


def test_larger_verdict_measures_the_start_again():
    run("Learning", verdict_episodes=2)
    [comparison] = run("Learning", verdict_episodes=4).verdict.comparisons
    assert comparison.before["success"].episodes == 4
    assert not read_warnings(Path("run"))


def test_run_refuses_a_lost_attribute_unless_it_is_a_cache():
    with pytest.raises(AgentError, match=r"`learn` changed `seen`.*cache_attributes = \['seen'\]"):
        run("Forgetful")
    shutil.rmtree("run")
    assert (run("Caching") / "agent").is_dir()


@pytest.mark.parametrize(
    ("learned", "loaded", "is_lost"),
    [
        ({1: "a"}, {"1": "a"}, True),
        ({"a": (1, 2), "b": 0.1}, {"b": np.float32(0.1), "a": [1.0, 2.0]}, False),
        (np.ones(3), torch.ones(3), False),
        (torch.nn.Linear(2, 2), torch.nn.Linear(2, 2), True),
        (random.Random(0), random.Random(1), True),
        (np.random.RandomState(0), np.random.RandomState(1), True),
        (np.random.RandomState(0), np.random.RandomState(0), False),
        (torch.Generator().manual_seed(0), torch.Generator().manual_seed(1), True),
        (iter([1, 2]), iter([2]), True),
        (float("nan"), float("nan"), False),
    ],
)
def test_round_trip_compares_content(learned, loaded, is_lost):
    hashes = hash_attributes(SimpleNamespace(value=learned))
    assert bool(list_lost({}, hashes, SimpleNamespace(value=loaded))) == is_lost


def test_network_without_a_mode_is_scored(tmp_path):
    Path("scripted.py").write_text(
        f"{AGENTS}\nimport torch\nclass Scripted(Learning):\n"
        "    def load(self, folder):\n"
        "        self.net = torch.nn.ReLU()\n"
        "        del self.net.training  # as torch.jit.freeze does, before torch 2.16\n"
    )
    with Learner("./scripted.py:Scripted", None, {}).restore(tmp_path, training=False) as agent:
        assert agent.net(torch.ones(1)) == 1


@pytest.mark.parametrize("training", [False, True])
def test_held_networks_follow_the_mode(training):
    frozen = freeze("Network")
    with frozen.learner.restore(frozen.state, training=training) as agent:
        assert agent.heads["policy"][0].training == training


@pytest.mark.slow
def test_seed_decides_constructor_and_learn():
    policies = [run("Network", seed=seed, out=f"run{n}") for n, seed in enumerate((0, 0, 1))]
    first, again, other = (
        json.loads((p / "agent/state.json").read_text())["seen"] for p in policies
    )
    assert first == again
    assert len({*first, *other}) == 8


def test_step_line_has_the_agents_tensor():
    run("Network")
    assert "agent/loss 0.5" in step_line(read_metrics(Path("run/metrics.jsonl"))[0])


@pytest.mark.slow
def test_verdict_with_a_global_in_a_registered_game(tmp_path, monkeypatch, no_plots):
    (tmp_path / "mine.py").write_text(AGENTS + MORE)
    spec = replace(gymnasium.spec("pz/Vault-v0"), id="Safe-v0")
    monkeypatch.setitem(gymnasium.registry, spec.id, spec)
    values = {"env": spec.id, "steps": 1, "verdict_episodes": 2, "out": "run"}
    verdict = train(algorithm="learn", agent="./mine.py:SavesGlobal", **values).verdict
    assert "share a memory" in verdict.notes[0]
