"""Tools that came with a run's folder are run only on request."""

import json
import shutil

import pytest
from typer.testing import CliRunner

from pz_agents.cli import app
from pz_agents.models import model_folder
from pz_agents.settings import resolve
from pz_bench.cell import CellSpec
from pz_bench.runner.evaluation import evaluation_of
from pz_envs.errors import ConfigError

LINE = "pz/NumberLine-v0"
EVAL = ["eval", "--env", LINE, "-n", "1", "--max-turns", "1"]


@pytest.fixture
def run(tmp_path):
    folder = tmp_path / "run"
    shutil.copytree(model_folder("mini"), folder / "policy")
    (tools := folder / "tools.py").write_text("raise SystemExit('the tools were run')\n")
    given = {"env": LINE, "model": "mini", "agent": "tools", "agent_kwargs": {"tools": str(tools)}}
    settings = resolve({"algorithm": "grpo", "steps": 1, **given}, "test")
    (folder / "config.json").write_text(json.dumps(settings.resolved()))
    return str(folder)


def test_eval_of_the_run_is_refused(run):
    result = CliRunner().invoke(app, [*EVAL, "--agent", run])
    assert isinstance(result.exception, ConfigError)
    assert "only on request" in str(result.exception)


def test_eval_of_its_model_is_refused(run):
    result = CliRunner().invoke(app, [*EVAL, "--agent", "tools", "--model", run])
    assert "only on request" in str(result.exception)
    assert "tools were run" not in f"{result.output} {result.exception}"


def test_table_of_its_model_has_only_named_tools(run):
    spec = CellSpec(algorithm="tools", model=run, env=LINE)
    with pytest.raises(ConfigError, match="only on request"):
        evaluation_of(spec)
    named = spec.model_copy(update={"agent_kwargs": {"tools": "mine.py"}})
    assert evaluation_of(named).agent_kwargs == {"tools": "mine.py"}
