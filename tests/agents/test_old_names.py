"""What other tools call our settings: each name leads to a place that exists."""

from __future__ import annotations

import json
import shlex
import subprocess
import sys

import pytest
import typer
from typer.testing import CliRunner

from pz_agents.algorithms import ALGORITHMS, TRAINERS, load_algorithm, load_trainer
from pz_agents.cli import app
from pz_agents.config import has_place, old_names, parse_settings
from pz_agents.priorzero.ppo.settings import PpoSettings
from pz_agents.priorzero.settings import PriorZeroSettings
from pz_agents.settings.sources import read_config
from pz_agents.training.settings import TrainSettings
from pz_agents.unizero.settings import LatentSettings
from pz_envs.errors import ConfigError

KINDS = (TrainSettings, *(load_trainer(name).Settings for name in TRAINERS))
OPTIONS = {name for each in ALGORITHMS for name in type(load_algorithm(each).defaults).model_fields}
FLAGS = {
    flag
    for parameter in typer.main.get_command(app).commands["train"].params
    for flag in parameter.opts
}
ENTRIES = [
    (name, entry)
    for names in old_names().values()
    for name, entries in names.items()
    for entry in entries
]


def exists(place: str) -> bool:
    if place.startswith("--"):
        return place in FLAGS
    parent, _, option = place.partition(".")
    return option in OPTIONS if parent == "options" else any(has_place(k, place) for k in KINDS)


@pytest.mark.parametrize(("name", "entry"), ENTRIES)
def test_an_old_name_leads_to_a_setting_that_exists(name: str, entry: str) -> None:
    place, _, remark = entry.partition(": ")
    assert remark if place == "none" else exists(place)
    assert name == name.lower()


def test_an_old_name_stands_in_the_table_once() -> None:
    names = [name for table in old_names().values() for name in table]
    assert len(names) == len(set(names))
    assert not exists("learner.lerning_rate")
    assert not exists("options.gama")


@pytest.mark.parametrize(
    ("kind", "name", "words"),
    [
        (PpoSettings, "wm_learning_rate", "here it is `learner.learning_rate`"),
        (PpoSettings, "wm_batch_size", "here it is `learner.batch_windows`"),
        (PpoSettings, "llm_micro_batch_size", "here it is `max_tokens_per_microbatch`"),
        (PriorZeroSettings, "llm_micro_batch_size", "here it is `language_learner.microbatch`"),
        (PriorZeroSettings, "replay_buffer_size", "here it is `replay.capacity`"),
        (LatentSettings, "batch_size", "here it is `learner.batch_windows`"),
        (TrainSettings, "BATCH_SIZE", "here it is `groups_per_step`"),
        (TrainSettings, "GROUP_EPOCHES", "here it is `iterations`"),
        (TrainSettings, "packing_max_len", "there is no such choice here"),
        (TrainSettings, "modle", "Did you mean `model`"),
    ],
)
def test_a_name_of_another_tool_is_answered_with_ours(kind, name, words):
    with pytest.raises(ConfigError, match=f"unknown key `{name}`.*{words}"):
        parse_settings(kind, {"env": "pz/Zork1-v0", "steps": 1, name: 8}, "--set")


def test_a_run_without_steps_says_how_to_give_them():
    with pytest.raises(ConfigError, match="`steps` is missing; give it a value"):
        parse_settings(TrainSettings, {"env": "pz/Zork1-v0"}, "train")


@pytest.mark.parametrize(
    ("word", "words"),
    [
        ("--max_iter", "here it is `steps`"),
        ("--learning-rate", "--set learning_rate=VALUE"),
        ("--stesp", "Did you mean `--steps`"),
    ],
)
def test_an_option_that_train_does_not_have_is_refused_with_the_right_one(word, words):
    command = [sys.executable, "-m", "pz_agents.cli", "train", word, "5"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert done.returncode == 2
    assert f"No such option: {word}" in done.stderr
    assert words in done.stderr


TRINITY = """
algorithm:
  algorithm_type: {kind}
  policy_loss_fn: {loss}
  repeat_times: {times}
  optimizer: {{lr: 2e-6}}
  kl_loss_fn_args: {{kl_coef: 0.01}}
model:
  model_path: ${{oc.env:SOME_MODEL_PATH,tiny}}
cluster: {{gpu_per_node: 8}}
buffer:
  total_epochs: 20
  batch_size: 96
  explorer_input:
    taskset: {{name: {tasks}}}
    default_workflow_type: {workflow}
explorer:
  rollout_model: {{engine_num: 6}}
"""


@pytest.mark.parametrize(
    ("loss", "times", "tasks", "workflow", "expected"),
    [
        ("ppo", 4, "alfworld", "grpo_baseline_alfworld_workflow", ("grpo", "pz/ALFWorld-v0", 4)),
        (
            "gspo",
            1,
            "countdown",
            "grpo_baseline_countdown_workflow",
            ("gspo", "pz/Countdown-v0", 8),
        ),
        ("ppo", 8, "dapo", "dapo_dapo_workflow", ("dapo", "pz/DAPOMath-v0", 8)),
        ("opmd", 8, "webshop", "R3L_webshop_workflow", ("r3l-trinity-fork", "pz/WebShop-v0", 8)),
    ],
)
def test_a_file_of_trinitys_is_answered_with_the_command_for_the_same_run(
    tmp_path, loss, times, tasks, workflow, expected
):
    path = tmp_path / "trinity.yaml"
    kind = "opmd_reweight_adv" if loss == "opmd" else "grpo"
    path.write_text(
        TRINITY.format(kind=kind, loss=loss, times=times, tasks=tasks, workflow=workflow)
    )
    with pytest.raises(ConfigError, match="The same run is: pz-agents train ") as error:
        read_config(path)
    assert "`total_epochs` 20: the run takes 740 steps" in str(error.value)
    words = shlex.split(str(error.value).partition("pz-agents ")[2])
    shown = CliRunner().invoke(app, [*words, "--print-config"])
    settings = json.loads(shown.stdout)
    assert (settings["algorithm"], settings["env"], settings["group_size"]) == expected
    assert (settings["model"], settings["learning_rate"], settings["steps"]) == ("tiny", 2e-6, 740)
    assert (settings["engines"], settings["learner_ranks"]) == (6, 2)
