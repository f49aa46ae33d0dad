"""What evaluations play: set-aside tasks during training, and the limits that a user gives."""

import json

import pytest
from typer.testing import CliRunner

import pz_agents
from pz_agents.cli import app
from pz_bench.matrix import Matrix, expand
from pz_envs.errors import ConfigError

GAME = """
from pz_envs.textenv import Outcome, TextEnv

class Wait(TextEnv):
    train_kwargs, eval_kwargs = {"split": "train"}, {"split": "test"}
    task_range, default_max_turns = range(10), 30

    def __init__(self, split="train", **kwargs):
        super().__init__(**kwargs)
        self.split = split

    def _start(self, seed, options):
        self._task_id, self._instruction = f"{self.split} {options['index']}", "Wait."
        return Outcome("Still.", score=0.0, admissible_commands=("wait", "rest"))

    def _advance(self, command):
        with open("played.log", "a") as file:
            print(self._task_id, file=file)
        return Outcome("Still.", score=0.0, valid=False, admissible_commands=("wait", "rest"))
"""
WAIT = "./wait.py:Wait"


@pytest.fixture(autouse=True)
def game(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "wait.py").write_text(GAME)


def run_eval(*flags):
    words = ["eval", "--env", WAIT, "--agent", "first", "-n", "1", "--json", *flags]
    return CliRunner().invoke(app, words)


@pytest.mark.parametrize("name", ["max_repeats", "max_invalid_streak"])
def test_eval_keeps_a_given_limit(name):
    assert json.loads(run_eval().stdout)["turns"] == 30
    assert json.loads(run_eval("--set", f"{name}=3").stdout)["turns"] == 3
    assert isinstance(run_eval("--set", f"{name}=0").exception, ConfigError)


def test_matrix_with_best_sets_tasks_aside():
    row = {"algorithms": ["grpo"], "models": ["tiny"], "environments": [WAIT], "best": True}
    cells = expand(Matrix(name="m", rows=[row | {"train": {"eval_episodes": 2}}]))
    assert [cell.train["eval_tasks"] for cell in cells] == ["set_aside"] * 2


@pytest.mark.parametrize(
    "values",
    [
        {"algorithm": "grpo", "model": "tiny", "preset": "none", "choose": True, "group_size": 2},
        {"algorithm": "drrn", "preset": "quick", "episodes_per_step": 8, "turns_per_step": 0},
    ],
)
def test_set_aside_tasks_are_played_by_evaluations_alone(values, tmp_path):
    short = {"env": WAIT, "steps": 1, "max_turns": 1, "verdict_episodes": 0, "eval_episodes": 2}
    pz_agents.train(**values, **short, eval_tasks="set_aside", out="run")
    *trained, first, second = (tmp_path / "played.log").read_text().splitlines()
    assert first != second
    assert {task.split()[0] for task in (*trained[-8:], first, second)} == {"train"}
    assert {first, second}.isdisjoint(trained[-8:])
