"""A public game has one true score in `eval`, `status` and the table."""

import json
import linecache
import sys
from types import ModuleType

import pytest
from typer.testing import CliRunner

import pz_bench
from pz_agents.cli import app
from pz_bench.commands.status import list_cells, read_status
from pz_envs import find, missing

NOTEBOOK = """
import gymnasium
class Hall(gymnasium.Env):
    action_space = gymnasium.spaces.Text(20)
    def reset(self, *, seed=None, options=None): return "A hall.", {"max_score": 1}
    def step(self, action): return "Out.", float(action.strip() == "north"), True, False, {}
def north(observation, info): return "north"
"""


@pytest.fixture(autouse=True)
def in_tmp_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def measure(agent, env, episodes, runs):
    row = {"algorithms": [agent], "environments": [env], "episodes": episodes}
    return pz_bench.run({"name": "m", "rows": [row]}, runs=runs, jobs=1).to_frame().value.iloc[0]


@pytest.mark.skipif(bool(missing(find("pz/Hanoi-v0"))), reason="needs textarena")
@pytest.mark.parametrize(("flag", "score"), [("", 1), ("--max-turns 64", 1 / 7)])
def test_eval_takes_the_games_limit_or_pays_at_its_own_and_says_so(flag, score):
    command = "eval --agent expert --env textarena:TowerOfHanoi-v0-extreme -n 2 --json"
    result = CliRunner().invoke(app, f"{command} {flag}")
    figures = json.loads(result.stdout)
    assert figures["score_norm"] == figures["reward"] == pytest.approx(score)
    assert ("turn limit of 64" in result.stderr) == bool(flag)


def test_status_has_the_tables_mean_over_episodes(tmp_path):
    value = measure("random", "pz/NumberLine-v0", 40, runs := tmp_path / "runs")
    status = read_status(runs, *list_cells(runs))
    assert status.success == pytest.approx(value, abs=1e-6)


def test_a_notebooks_game_gets_text_in_the_cells_process(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "__main__", main := ModuleType("__main__"))
    monkeypatch.setitem(linecache.cache, "<cell>", (0, None, NOTEBOOK.splitlines(True), "<cell>"))
    exec(compile(NOTEBOOK, "<cell>", "exec"), vars(main))
    assert measure(main.north, main.Hall, 1, tmp_path / "runs") == 1
