"""Only the user's own command or environment decides which server gets a key."""

import json
import os
import shutil
from pathlib import Path

import pytest
from typer.testing import CliRunner

import pz_agents
import pz_bench
from pz_agents.cli import app
from pz_agents.config.keys import KEYS_VARIABLE, check_keys, choose_key, keys_of_command
from pz_agents.errors import WrongModelError
from pz_agents.models import load_model, open_model
from pz_agents.sdk.loading import load_agent, open_agent
from pz_bench import runner
from pz_bench.cli import main
from pz_envs.errors import PzError
from tests.support.cells import InProcess
from tests.support.strict_server import StrictServer

GAME, URL = "pz/NumberLine-v0", "http://127.0.0.1:9/v1"
SPEC = f"openai:m@{URL}?key_env=KEY"
LEARN = {"algorithm": "learn", "env": GAME, "episodes_per_step": 1, "max_turns": 1}
LEARN |= {"steps": 1, "verdict_episodes": 0}


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KEY", "mine")
    monkeypatch.setenv(KEYS_VARIABLE, "")
    monkeypatch.delenv("OPENAI_BASE_URL", raising=False)
    monkeypatch.setattr(runner.Launcher, "__call__", InProcess)
    monkeypatch.setattr("pz_bench.report.plots.files", lambda *_: {})


@pytest.fixture(scope="module")
def theirs(tmp_path_factory, no_plots):
    """A colleague's run and table, and the gateway that they name."""
    folder = tmp_path_factory.mktemp("theirs")
    with StrictServer() as gateway, pytest.MonkeyPatch.context() as patch:
        patch.setenv("KEY", "theirs")
        patch.chdir(folder)
        patch.setattr(runner.Launcher, "__call__", InProcess)
        patch.setattr("pz_bench.report.plots.files", lambda *_: {})
        spec = f"{gateway.spec}?key_env=KEY"
        pz_agents.train(**LEARN, model=spec, out="run")
        row = {"algorithms": ["zeroshot"], "environments": [GAME], "models": [spec]}
        assert not pz_bench.run({"rows": [row | {"episodes": 1, "max_turns": 1}]}).problems
        assert main(["pack", "table.tar.xz"]) == 0
        assert gateway.headers["Authorization"] == "Bearer theirs"
        patch.undo()
        yield folder, gateway


@pytest.fixture
def gateway(theirs):
    folder, server = theirs
    shutil.copytree(folder / "run", "copy")
    shutil.copy(folder / "table.tar.xz", ".")
    server.seen.clear()
    return server


def run(line):
    program, *words = line.split()
    if program == "pz-bench":
        return main(words)
    result = CliRunner().invoke(app, words)
    if isinstance(result.exception, WrongModelError):
        return str(result.exception)
    return result.exit_code


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        "pz-agents eval --agent copy -n 1",
        "pz-agents train --out copy --steps 2",
        "pz-agents train --from copy --out new --steps 1 --set verdict_episodes=0",
        "pz-agents train --config copy/config.json --out new",
        "pz-bench run -a copy -n 1",
        "pz-bench view copy -n 1",
        "pz-bench add react --table table.tar.xz",
    ],
)
def test_stored_key_env_is_refused_until_the_user_allows_it(line, gateway, monkeypatch, capsys):
    pair = f"KEY@{gateway.spec.partition('@')[2]}"
    assert f"export PZ_KEYS={pair}" in f"{run(line)}{capsys.readouterr().err}"
    assert not gateway.seen
    monkeypatch.setenv(KEYS_VARIABLE, pair)
    assert run(line) == 0
    assert gateway.seen
    assert gateway.headers["Authorization"] == "Bearer mine"


@pytest.mark.slow
@pytest.mark.parametrize("load", [pz_agents.evaluate, load_agent])
def test_python_refuses_a_stored_key_env(load, gateway):
    with pytest.raises(PzError, match="your KEY"):
        load("copy")
    assert not gateway.seen


@pytest.mark.slow
def test_command_that_names_the_server_chooses_its_key(gateway, monkeypatch):
    monkeypatch.setenv("OTHER", "other")
    assert run(f"pz-agents eval --agent copy -n 1 --model {gateway.spec}?key_env=OTHER") == 0
    assert gateway.headers["Authorization"] == "Bearer other"
    assert not os.environ[KEYS_VARIABLE]


@pytest.mark.slow
def test_printed_next_steps_allow_the_commands_own_key(gateway, no_plots):
    Path("settings.json").write_text(json.dumps(LEARN | {"model": f"{gateway.spec}?key_env=KEY"}))
    said = CliRunner().invoke(app, ["train", "--config", "settings.json", "--out", "new"]).output
    steps = [line for line in said.partition("policy: ")[2].splitlines() if " pz-" in line]
    assert steps
    assert all(f" PZ_KEYS=KEY@{gateway.spec.partition('@')[2]} pz-" in line for line in steps)


@pytest.mark.slow
def test_users_own_files_may_name_a_key(gateway, no_plots):
    spec = f"{gateway.spec}?key_env=KEY"
    row = {"algorithms": ["zeroshot"], "environments": [GAME], "models": [spec], "episodes": 1}
    Path("settings.json").write_text(json.dumps(LEARN | {"model": spec}))
    Path("matrix.json").write_text(json.dumps({"rows": [row]}))
    assert run("pz-agents train --config settings.json --out new") == 0
    assert run("pz-bench run --matrix matrix.json") == 0
    assert not os.environ[KEYS_VARIABLE]


@pytest.mark.parametrize(
    "spec",
    [
        SPEC,
        f"supervised:{SPEC}",
        f"openai:m@{URL}?key%5Fenv=K%45Y",
        f"openai:m@{URL}?leave_out=,openai:&key_env=KEY",
        f"openai:m@{URL}?key_env=OPENAI_API_KEY",
        "openai:m?key_env=KEY",
    ],
)
def test_every_spelling_of_a_stored_key_env_is_refused(spec):
    with pytest.raises(WrongModelError, match="a stored file"):
        open_model(spec)


@pytest.mark.parametrize(
    "argument",
    [
        SPEC,
        f"--model={SPEC}&timeout=9",
        f"openai:a@http://127.0.0.1:8/v1?timeout=9,{SPEC}",
        f'agent_kwargs.models={{"judge": "{SPEC}"}}',
    ],
)
def test_argument_allows_only_its_own_pair(argument):
    with keys_of_command([argument]):
        check_keys({"models": [f"openai:other@{URL}/?key_env=KEY"]})
        for other in (SPEC.replace(":9", ":8"), f"{SPEC}_2"):
            with pytest.raises(WrongModelError):
                check_keys({"models": [other]})
    with pytest.raises(WrongModelError):
        check_keys(SPEC)


def test_openai_key_needs_no_permission_at_its_own_servers(monkeypatch):
    monkeypatch.setenv("OPENAI_BASE_URL", URL)
    for address in ("m", f"m@{URL}", "m@https://api.openai.com/v1"):
        spec = f"openai:{address}?key_env=OPENAI_API_KEY"
        assert choose_key(spec) == spec


def test_agents_arguments_are_trusted_only_from_the_users_program():
    Path("mine.py").write_text("def make(judge):\n    return lambda observation, info: judge\n")
    assert load_model(SPEC).name == "m"
    assert load_agent("mine.py:make", kwargs={"judge": SPEC})
    with pytest.raises(WrongModelError):
        open_agent("mine.py:make", kwargs={"judge": SPEC})
