"""A trained run leads on: to more training, to Python and into a table."""

import json
import shlex
import shutil
import sys
from pathlib import Path

import pytest

from pz_agents import cli
from pz_agents.algorithms import ALGORITHMS
from pz_agents.commands.listing import ABOUT
from pz_agents.commands.train_options import choose_settings
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.sdk import BUILT_IN, load_agent
from pz_agents.training.run import settings_of, train
from pz_bench import cli as bench_cli
from pz_bench import report, store
from pz_bench.matrix import expand, load_matrix
from pz_bench.matrix.selection import read_options
from pz_envs.errors import ConfigError

pytestmark = pytest.mark.usefixtures("no_plots")

LINE = "pz/NumberLine-v0"
SMALL = {"env": LINE, "env_kwargs": {"max_position": 3}, "preset": "smoke", "max_turns": 4}


@pytest.fixture(scope="module")
def trained(tmp_path_factory):
    folder = tmp_path_factory.mktemp("trained")
    train(settings_of({**SMALL, "algorithm": "go-explore"}), folder / "explored")
    language = {"algorithm": "grpo", "model": "tiny", "choose": "whole", "steps": 1}
    train(settings_of(SMALL | language), folder / "language")
    return folder


@pytest.fixture(autouse=True)
def here(trained, tmp_path, monkeypatch):
    shutil.copytree(trained, tmp_path, dirs_exist_ok=True)
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def command(monkeypatch, capsys):
    def call(line):
        monkeypatch.setattr(sys, "argv", shlex.split(line))
        with pytest.raises(SystemExit) as stop:
            cli.main()
        return stop.value.code or 0, *capsys.readouterr()

    return call


def select(**options):
    names = "matrix agents envs data episodes models seeds overrides suite prices"
    return read_options(**dict.fromkeys(names.split()) | options).split_cells()[0]


def test_a_run_names_the_command_that_trains_it_on(command):
    said = command("pz-agents train --out explored")[2]
    assert "pz-bench view ./explored" in said
    code, _, said = command(said.partition("train on:")[2].splitlines()[0])
    assert (code, "step 4/4" in said, "step 2/4" in said) == (0, True, False)


@pytest.mark.parametrize(
    ("options", "code", "cause"),
    [
        ("explored --algorithm go-explore --steps 3 --set save_every=1", 0, "step 3/3"),
        ("language --model tiny --steps 2", 0, "step 2/2"),
        ("explored --algorithm drrn", 2, "go-explore"),
        ("explored --seed 5 --steps 3", 2, "`seed`"),
        ("nowhere --steps 3", 2, "no environment"),
    ],
)
def test_options_change_the_stored_settings(command, options, code, cause):
    done = command(f"pz-agents train --out {options}")
    assert (done[0], cause in done[2]) == (code, True), done[2]


@pytest.mark.parametrize(
    "folder", ["explored", Path("explored/policy"), "explored/checkpoints/step_000002", "language"]
)
def test_a_run_is_an_agent_in_python(folder):
    played = list(play_held_out(load_agent(folder), LINE, 2))
    assert [episode.error for episode in played] == [None, None]
    assert all(step.valid for episode in played for step in episode.steps)


def test_eval_takes_a_run_as_its_agent_at_any_concurrency(command):
    code, out, _ = command("pz-agents eval --agent explored -n 70 --concurrency 70 --json")
    assert (code, json.loads(out)["failed"], json.loads(out)["episodes"]) == (0, 0, 70)


def test_runs_are_rows_on_their_own_tasks_and_train_nothing(monkeypatch):
    monkeypatch.setattr(report, "write", lambda board, out: [])  # plots are slow
    assert bench_cli.main(["run", "-a", "explored,language,random", "-n", "6", "-j", "1"]) == 0
    rows = {row.label.removesuffix(" [choose]") for row in report.load(Path("runs"), "adhoc").rows}
    assert rows == {"go-explore · explored", "grpo · language", "random"}
    cells = store.load(Path("runs"))
    assert {(cell.spec.max_turns, cell.spec.env_kwargs["max_position"]) for cell in cells} == {
        (4, 3)
    }
    assert {file.name for file in Path("runs").glob("*/train/*")} == {"metrics.jsonl"}
    assert all(cell.trained_tasks is not None for cell in cells if cell.spec.run_method)


@pytest.mark.parametrize("agent", ["go-explore", "graph", "zeroshot"])
def test_a_world_models_run_given_as_the_model_plays(agent):
    assert select(agents=[agent], models=["explored"]) == select(agents=["explored"])


def test_a_run_joins_a_matrix_and_is_no_language_model_there():
    matrix = {"name": "m", "rows": [{"algorithms": "random", "environments": LINE}]}
    cells = select(matrix=matrix, agents=["explored", "language", "random"])
    assert [spec.method for spec in cells] == ["random", "go-explore", "grpo"]
    row = {"algorithms": "zeroshot", "models": "explored", "environments": LINE}
    with pytest.raises(ConfigError, match="no language model"):
        expand(load_matrix({"rows": [row]}))


def test_a_rows_id_follows_the_policy_alone(command):
    before = select(agents=["explored"])[0].id
    Path("explored/notes.txt").write_text("a remark")
    assert select(agents=["explored"])[0].id == before
    command("pz-agents train --out explored --steps 3")
    assert select(agents=["explored"])[0].id != before


def test_a_default_folder_has_the_methods_name_and_no_colon():
    options = {"config": None, "data": [], "settings": [], "algorithm": "lookahead"}
    folder = choose_settings({**options, "env": ["games/mine.py:Mine"]})[1]
    assert folder == Path("runs/lookahead-mine-Mine-s0")


def test_unknown_keys_share_one_list_of_the_known_ones():
    with pytest.raises(ConfigError, match=r"`first_key`.*`second_key`") as refusal:
        settings_of({"env": LINE, "first_key": 1, "second_key": 2})
    assert str(refusal.value).count("Known:") == 1


def test_every_agent_and_algorithm_has_a_description():
    assert {*BUILT_IN, *ALGORITHMS} <= ABOUT.keys()
