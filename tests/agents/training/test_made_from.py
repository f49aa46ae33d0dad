"""What a run knows of itself: its inputs, the tasks it trained on, its warnings and rollouts."""

from __future__ import annotations

import json
import shutil
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
from safe_game import Safes, by_turns
from typer.testing import CliRunner

pytest.importorskip("trl", reason="needs pz-agents[train]")

from pz_agents import cli
from pz_agents.commands.train_options import choose_settings
from pz_agents.policy_records.trained_tasks import chat_key, count_trained, read_trained, task_key
from pz_agents.settings import resolve
from pz_agents.training import checkpoint
from pz_agents.training._run_files import read_tensors
from pz_agents.training.inputs import Inputs
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import settings_of, train
from pz_agents.training.run_notes import RolloutSample, read_rollouts, read_warnings
from pz_agents.training.verdict.warning_signs import Warnings
from pz_envs._file_journal import record_files
from pz_envs.catalog import load_object
from pz_envs.errors import ConfigError
from tests.agents.llm_rl.test_rewards import episode
from tests.agents.training.test_stops import UNIZERO

pytestmark = pytest.mark.timeout(600)

SMALL = {"steps": 1, "groups_per_step": 4, "group_size": 2, "max_new_tokens": 3, "max_turns": 1}
SMALL["preset"] = "none"


def command(*words):
    result = CliRunner().invoke(cli.app, [str(word) for word in words], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result


def write_capitals(path, numbers):
    rows = ({"question": f"Capital {number}?", "answer": f"c{number}"} for number in numbers)
    Path(path).write_text("".join(json.dumps(row) + "\n" for row in rows))
    return str(path)


@pytest.fixture(scope="module")
def safes(micro, tmp_path_factory):
    """A finished run on a class that was given as an object."""
    folder = tmp_path_factory.mktemp("safes")
    given = {**SMALL, "env": Safes, "model": str(micro), "groups_per_step": 12, "eval_episodes": 3}
    train(settings_of(given, "test"), folder)
    return folder


def test_evaluated_tasks_of_an_own_environment_that_were_trained_on_are_counted(safes):
    assert len(read_trained(safes)) == 3
    assert read_metrics(safes / "metrics.jsonl")[-1]["eval_trained_tasks"] == 3
    assert any("3 of 3 evaluated tasks were trained on" in text for text in read_warnings(safes))


def test_a_run_stores_that_it_made_no_update_and_why(safes):
    texts = read_warnings(safes)
    assert texts[-1].startswith("no update")
    assert sum("every reward is 0" in text for text in texts) == 1


def test_a_world_model_records_its_tasks_too(tmp_path):
    given = {**UNIZERO, "env": Safes, "steps": 1, "episodes_per_step": 1, "eval_episodes": 3}
    policy = train(settings_of(given, "test"), tmp_path)
    assert len(read_trained(policy)) == 1
    assert read_metrics(tmp_path / "metrics.jsonl")[-1]["eval_trained_tasks"] == 1


def test_trained_rows_are_known_in_another_file_and_through_a_chain_of_runs(micro, tmp_path):
    first = {**SMALL, "algorithm": "sft", "model": str(micro), "lora_rank": 2}
    first["datasets"] = [write_capitals(tmp_path / "a.jsonl", range(4))]
    train(settings_of(first, "test"), tmp_path / "sft")
    second = {**SMALL, "model": str(tmp_path / "sft"), "eval_episodes": "all"}
    second["datasets"] = [
        write_capitals(tmp_path / "b.jsonl", range(10, 14)),
        {"path": write_capitals(tmp_path / "c.jsonl", [20, 21, 3, 0, 10]), "split": "eval"},
    ]
    train(settings_of(second, "test"), tmp_path / "rl")
    assert read_metrics(tmp_path / "rl/metrics.jsonl")[-1]["eval_trained_tasks"] == 3
    (merged,) = (tmp_path / "sft").glob("merged-*")
    assert len(read_trained(merged)) == 4
    assert len(read_trained(f"vllm:{tmp_path / 'rl'}?enable_thinking=false")) == 8
    assert read_trained("tiny") is read_trained(str(micro)) is None


def test_tasks_are_told_apart_by_text_or_by_id_as_their_source_allows():
    asked = [{"role": "user", "content": "Who  won?"}, {"role": "assistant", "content": "Ann"}]
    assert chat_key(asked) == task_key("pz/GSM8K-v0", "any/7", "who won?")
    assert task_key("pz/Sokoban-v0", "a", "#@ $.#") == task_key("pz/Sokoban-v0", "b", "#@ $.#")
    assert task_key("pz/Sokoban-v0", "a", "#@ $.#") != task_key("pz/Sokoban-v0", "a", "#@$ .#")
    own = [task_key("./w.py:W", *task) for task in (("1", "Go"), ("2", "Go"), ("1", "Stay"))]
    assert count_trained({own[0]}, [*own, own[0], ""]) == (1, 3)
    assert count_trained(None, own).text == ""


@pytest.mark.parametrize(
    ("file", "named"),
    [
        ("rows.jsonl", "rows.jsonl (`datasets.0.path`)"),
        ("pay.py", "pay.py (`reward_function`)"),
        ("judge_rules.py", "pay.py (`reward_function`)"),
        ("words.txt", "words.txt (`reward_function`)"),
        ("start/model.safetensors", "./start (`model`)"),
        ("calls.log", ""),
    ],
)
def test_each_kind_of_input_is_named_when_it_has_changed(file, named, micro, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    shutil.copytree(micro, "start")
    Path("pay.py").write_text("import judge_rules\nFILES = 'words.txt', 'calls.log'\n")
    for name in ("judge_rules.py", "words.txt", "calls.log"):
        Path(name).touch()
    given = {"steps": 1, "model": "./start", "reward_function": "pay.py:pay"}
    settings = settings_of({**given, "datasets": [write_capitals("rows.jsonl", range(3))]}, "test")
    inputs = Inputs(settings)
    Path("calls.log").write_text("the function writes this while the run trains")
    inputs.write(Path("saved"))
    assert Inputs(settings).describe_changes(Path("saved")) == ""
    with open(file, "a") as changed:
        changed.write("\n")
    assert Inputs(settings).describe_changes(Path("saved")) == named


def test_file_that_code_really_read_is_named(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("pay.py").write_text("open('LOG'.lower(), 'a+').write(open('RULES'.lower()).read())")
    for name in ("rules", "log"):
        Path(name).write_text("old")
    given = {"steps": 1, "model": "tiny", "env": "pz/Countdown-v0", "reward_function": "pay.py:pay"}
    with record_files():
        load_object("pay.py:__name__")
        inputs = Inputs(settings_of(given, "test"))
        inputs.write(saved := Path("run/checkpoints/1"))
    for name in ("rules", "log"):
        Path(name).write_text("new")
    assert inputs.describe_changes(saved) == "rules"


def test_a_run_goes_on_from_another_folder_and_names_its_edited_environment(
    micro, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    Path("game.py").write_text("from safe_game import Safes\n")
    given = {**SMALL, "env": "./game.py:Safes", "model": str(micro)}
    train(settings_of(given, "test"), Path("run"))
    config = json.loads(Path("run/config.json").read_text())
    Path("run/config.json").write_text(
        json.dumps(config | {"steps": 2, "max_tokens_per_microbatch": 64})
    )
    Path("game.py").write_text("from safe_game import Safes  # edited\n")
    monkeypatch.chdir(tmp_path / "run")
    command("train", "--out", ".")
    assert Path.cwd() == tmp_path / "run"
    assert checkpoint.policy_step(Path("policy")) == 2
    assert (
        read_tensors(Path("checkpoints/step_000002/training_state.pt"))["learner"]["budget"] == 64
    )
    texts = read_warnings(Path())
    assert any(text.startswith("changed since step 1 was trained: ./game.py") for text in texts)
    assert sum(text.startswith("no update") for text in texts) == 1


@pytest.mark.parametrize(
    ("end", "again"),
    [({}, {}), ({}, {"verdict_episodes": 3}), ({"steps": 9}, {})],
)
def test_finished_run_refuses_changed_code(end, again, tmp_path, monkeypatch, no_plots):
    def read_results():
        return [Path("run", name).read_bytes() for name in ("config.json", "verdict.json")]

    monkeypatch.chdir(tmp_path)
    Path("game.py").write_text("from pz_envs.lock.env import LockEnv\n")
    given = {"algorithm": "go-explore", "env": "./game.py:LockEnv", "steps": 1} | end
    given |= {"turns_per_step": 4, "verdict_episodes": 2}
    if end:  # it ends before its `steps`
        stop = Path("run", checkpoint.FINISH).touch
        train(settings_of(given, "test"), Path("run"), on_progress=lambda *unused: stop())
    for _ in range(2):
        train(settings_of(given, "test"), Path("run"))
    before = read_results()
    Path("game.py").write_text("from pz_envs.lock.env import LockEnv  # corrected\n")
    with pytest.raises(ConfigError, match=r"game\.py .* finished.*--resume never") as refusal:
        train(settings_of(given | again, "test"), Path("run"))
    assert not hasattr(refusal.value, "__notes__")
    assert read_results() == before
    assert train(settings_of(given, "test"), Path("run"), resume="never").verdict


def test_runs_on_two_files_get_two_default_folders(tmp_path, monkeypatch):
    def folder(file):
        return choose_settings({"data": [file], "model": "tiny", "settings": [], "config": None})

    monkeypatch.chdir(tmp_path)
    names = [folder(file)[1].name for file in ("first.csv", "b.csv")]
    assert names == ["grpo-first-tiny-s0", "grpo-b-tiny-s0"]


def test_the_sample_of_rollouts_outlasts_the_checkpoints_and_episodes_says_why(micro, tmp_path):
    given = {**SMALL, "env": Safes, "model": str(micro), "reward_function": by_turns}
    train(settings_of(given, "test"), tmp_path)
    assert not any(text.startswith("no update") for text in read_warnings(tmp_path))
    shutil.rmtree(tmp_path / "checkpoints")
    (tmp_path / "experience.db").unlink()
    result = command("episodes", tmp_path)
    assert "train.keep_checkpoints" in result.stderr
    best, worst = map(json.loads, result.stdout.splitlines())
    assert (best["reward"], worst["reward"]) == (1.0, 0.0)
    assert best["advantage"] == -worst["advantage"] == pytest.approx(0.707, abs=1e-3)
    assert "A safe." in best["prompt"]


def test_the_sample_of_rollouts_is_bounded_and_the_same_after_a_resume(tmp_path):
    policy = SimpleNamespace(encode=lambda text: np.zeros(1, np.int32))
    long = episode(policy, ["word " * 500] * 40)
    group = [replace(long, key=f"g/{number}", reward=float(number)) for number in range(8)]

    def add(folder, steps):
        sample = RolloutSample(tmp_path / folder, steps.start - 1, 75, lambda ids: "prompt " * 999)
        for step in steps:
            sample.add(step, group, [])

    add("whole", range(1, 76))
    add("cut", range(1, 61))
    add("cut", range(51, 76))
    lines = read_rollouts(tmp_path / "whole")
    assert lines == read_rollouts(tmp_path / "cut")
    assert sorted({line["step"] for line in lines}) == [1, *range(8, 75, 8), 75]
    assert [line["reward"] for line in lines[:4]] == [7, 6, 1, 0]
    assert (tmp_path / "whole/rollouts.jsonl").stat().st_size < 500_000


@pytest.mark.parametrize(
    ("imitates", "metrics", "warns"),
    [
        (True, {"truncated_turns": 0.25, "usable_groups": 8}, True),
        (False, {"truncated_turns": 1.0, "usable_groups": 0, "reward": -0.3}, True),
        (False, {"truncated_turns": 1.0, "usable_groups": 3, "reward": -0.3}, False),
        (False, {"truncated_turns": 0.6, "usable_groups": 0, "groups": 40, "reward": 0.0}, True),
        (False, {"truncated_turns": 0.0, "usable_groups": 0, "groups": 40, "reward": 0.0}, False),
    ],
)
def test_the_turn_limit_is_named_where_it_decides_what_is_learned(imitates, metrics, warns, caplog):
    Warnings(imitates=imitates).observe(metrics)
    assert ("`max_turns`" in caplog.text) == warns
    assert not (warns and "too hard" in caplog.text)


@pytest.mark.parametrize(
    ("given", "rate"),
    [
        ({"model": "meta-llama/Llama-3.1-8B-Instruct"}, 1e-5),
        ({"model": "mistralai/Mixtral-8x7B-v0.1"}, 1e-5),
        ({"preset": "qwen2.5-1.5b"}, 2e-5),
        ({"model": "Qwen/Qwen3-0.6B?enable_thinking=false"}, 5e-5),
        ({"model": "Qwen/Qwen2.5-7B", "lora_rank": 8}, 1e-4),
        ({"model": "Qwen/Qwen2.5-7B", "learning_rate": 3e-4}, 3e-4),
        ({"model": "Qwen/Qwen2.5-7B", "algorithm": "grpo"}, 1e-6),
        ({"model": "HuggingFaceTB/SmolLM2-135M"}, 4e-4),
        ({"model": "tiny"}, 1.5e-4),
    ],
)
def test_the_default_rate_fits_the_algorithm_and_the_size(given, rate):
    assert resolve({"algorithm": "sft", "env": "pz/NumberLine-v0", **given}).learning_rate == rate
