"""A game that holds resources, or that a script has registered, in `eval` and in workers."""

import json
import runpy
from pathlib import Path

import gymnasium
import pytest
from typer.testing import CliRunner

from pz_agents.cli import app
from pz_agents.training.run import settings_of, train

GAMES = """
import sqlite3
import gymnasium as gym

shared = sqlite3.connect(":memory:", check_same_thread=False)

class Walk(gym.Env):
    action_space, observation_space = gym.spaces.Discrete(1), gym.spaces.Text(40)
    def __init__(self): self.of_thread, self.turn = sqlite3.connect(":memory:"), 0
    def reset(self, *, seed=None, options=None): return self.step(0)[::4]
    def step(self, action):
        shared.execute("select 1"), self.of_thread.execute("select 1")
        self.turn += 1
        return f"Mile {self.turn}.", 1.0, False, False, {"admissible_commands": ["go"]}
    def close(self): self.of_thread.close()

class Shop(Walk):
    def close(self): super().close(), shared.close()

def shop(): return gym.wrappers.TimeLimit(Shop(), 120)
"""


@pytest.fixture(autouse=True)
def games(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("games.py").write_text(GAMES)


def test_eval_reads_the_turn_limit_from_a_game_that_it_plays():
    result = CliRunner().invoke(app, "eval --agent first --env ./games.py:shop -n 2 --json")
    figures = json.loads(result.stdout)
    assert (figures["failed"], figures["turns"]) == (0, 120)


@pytest.mark.slow
def test_workers_play_a_game_that_the_script_has_registered(monkeypatch):
    pytest.importorskip("trl", reason="needs pz-agents[train]")
    Path("games.py").write_text(GAMES.replace('shared.execute("select 1"), ', ""))
    spec = gymnasium.envs.registration.EnvSpec("Mine-v0", runpy.run_path("games.py")["Walk"])
    monkeypatch.setitem(gymnasium.registry, spec.id, spec)
    values = {"env": spec.id, "model": "tiny", "workers": 1, "steps": 1, "max_turns": 1}
    values |= {"groups_per_step": 1, "group_size": 2, "max_new_tokens": 2, "verdict_episodes": 0}
    assert train(settings_of(values), Path("run")).is_dir()
