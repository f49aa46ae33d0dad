"""``pz_agents.train`` does what the command does."""

import inspect
import json
import subprocess
import sys
from functools import partial

import pytest
import torch
from typer.testing import CliRunner

import pz_agents
from pz_agents.cli import app
from pz_agents.data.live_rows import list_data_files
from pz_agents.training.run import settings_of, train
from pz_envs import _audit_hook
from pz_envs.errors import ConfigError

pytestmark = pytest.mark.usefixtures("no_plots")

GRPO = {
    "env": "pz/Countdown-v0",
    "model": "tiny",
    "steps": 1,
    "groups_per_step": 1,
    "group_size": 3,
    "max_turns": 1,
    "max_new_tokens": 4,
    "reward_function": "fleet_toy:by_place",
    "verdict_episodes": 0,
}
PRIORZERO = {
    "algorithm": "priorzero",
    "env": "pz/FrozenLake-v0",
    "preset": "smoke",
    "steps": 1,
    "max_turns": 4,
    "verdict_episodes": 0,
}


def weights(policy):
    files = (path for path in policy.rglob("*") if path.suffix in (".safetensors", ".pt"))
    return {path.relative_to(policy): path.read_bytes() for path in files}


@pytest.mark.slow
@pytest.mark.parametrize("given", [GRPO | {"workers": 1}, PRIORZERO], ids=["grpo", "priorzero"])
def test_the_function_and_the_command_give_the_same_weights(given, tmp_path):
    policy = pz_agents.train(out=tmp_path / "python", **given)
    words = [f"--set={name}={value}" for name, value in given.items()]
    result = CliRunner().invoke(app, ["train", "--out", str(tmp_path / "command"), *words])
    assert result.exit_code == 0, result.output
    assert weights(policy) == weights(tmp_path / "command" / "policy") != {}
    assert any((policy.parent / "logs").glob("*orker*")) == ("workers" in given)
    assert callable(pz_agents.load_agent(policy.parent).act)


@pytest.mark.slow
def test_the_function_that_takes_settings_starts_their_workers_too(tmp_path):
    train(settings_of(GRPO | {"workers": 1}), tmp_path)
    assert any((tmp_path / "logs").glob("*orker*"))


def test_a_run_on_a_file_gets_a_folder_and_goes_on_by_it(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    data = tmp_path / "sums.csv"
    data.write_text("left,right\n" + "".join(f"{n}+1,{n + 1}\n" for n in range(30)))
    given = {name: value for name, value in GRPO.items() if name != "env"}
    run = pz_agents.train(data=data, input="left", output="right", **given).parent
    assert run.as_posix() == "runs/grpo-sums-tiny-s0"
    steps = []
    pz_agents.train(out=run, steps=2, on_progress=lambda step, *rest: steps.append(step))
    assert steps == [2]
    assert json.loads((run / "config.json").read_text())["datasets"][0]["output"] == "right"


def test_rows_in_memory_become_one_file_whatever_holds_them():
    datasets, pandas = map(pytest.importorskip, ("datasets", "pandas"))
    rows = [
        {"question": "1+1", "answer": 2, "hint": None},
        {"question": "é", "answer": 3, "hint": "a"},
    ]
    tables = (rows, datasets.Dataset.from_list(rows), pandas.DataFrame(rows))
    (path,) = {path for table in tables for path in list_data_files(table)}
    assert [*map(json.loads, path.read_text().splitlines())] == rows
    assert list_data_files(["a.csv", rows]) == ["a.csv", path]
    with pytest.raises(ConfigError, match="splits"):
        list_data_files({"train": rows})
    with pytest.raises(ConfigError, match="holds a bytes"):
        list_data_files([{"image": b""}])


def test_a_run_takes_rows_and_a_list_of_one_reward_function(tmp_path):
    rows = [{"question": f"{n}+1", "answer": n + 1} for n in range(30)]
    given = {name: value for name, value in GRPO.items() if name != "env"}
    given["reward_function"] = [given["reward_function"]]
    assert weights(pz_agents.train(data=rows, out=tmp_path, **given))
    with pytest.raises(ConfigError, match="Add them up in one"):
        pz_agents.train(data=rows, reward_function=[len, max], out=tmp_path / "other")


def test_a_preset_of_another_algorithm_is_refused_with_its_owners(tmp_path):
    with pytest.raises(ConfigError, match="have it are unizero, priorzero, priorzero-ppo;"):
        pz_agents.train(env="pz/Countdown-v0", preset="exploring", out=tmp_path)


def test_a_misspelled_setting_is_named_before_anything_is_written(tmp_path):
    with pytest.raises(ConfigError, match=r"group_sise.*group_size"):
        pz_agents.train(env="pz/Countdown-v0", group_sise=2, out=tmp_path / "run")
    assert not (tmp_path / "run").exists()


def test_the_package_loads_its_names_only_when_they_are_used():
    program = "import sys, pz_agents; sys.exit('gymnasium' in sys.modules)"
    subprocess.run([sys.executable, "-c", program], check=True)
    assert all(getattr(pz_agents, name).__name__ == name for name in pz_agents.__all__)
    assert pz_agents.__version__[0].isdigit()


GAME = "pz/NumberLine-v0"


def test_train_leaves_the_process_fast(no_plots, request, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    request.addfinalizer(partial(torch.set_num_threads, torch.get_num_threads()))
    torch.set_num_threads(2)
    _audit_hook.expect_users_code()
    pz_agents.train(algorithm="drrn", env=GAME, preset="smoke", steps=1, out="run")
    assert torch.get_num_threads() == 2
    assert inspect.isbuiltin(_audit_hook._hook.func)
