"""A file of Trinity-RFT is answered with the same run, or with what is left out."""

import json
import shlex

import pytest
from typer.testing import CliRunner

from pz_agents.cli import app
from pz_agents.config import set_nested
from pz_agents.settings.trinity import Translation

TASKS = "buffer.explorer_input.taskset"


def explain(kind="grpo", workflow="", tasks="alfworld", **keys):
    file = {}
    keys |= {"algorithm.algorithm_type": kind, f"{TASKS}.name": tasks}
    for key, value in {**keys, "buffer.explorer_input.default_workflow_type": workflow}.items():
        set_nested(file, key, value)
    return Translation(file).explain()


def settings_in(answer):
    words = shlex.split(answer.partition("run is: pz-agents ")[2])
    return json.loads(CliRunner().invoke(app, [*words, "--print-config"]).stdout)


@pytest.mark.parametrize(
    ("kind", "workflow", "pivot_mask", "success_advantage"),
    [
        ("opmd_reweight_adv", "R3L_alfworld_workflow", True, 3.0),
        ("opmd_reweight_adv", "R3L_alfworld_w_o_credit_workflow", False, 3.0),
        ("opmd", "R3L_alfworld_workflow", True, None),
    ],
)
def test_each_ablation_of_r3l_is_its_own_run(kind, workflow, pivot_mask, success_advantage):
    answer = explain(kind, workflow)
    assert answer.startswith("The same run is")
    options = settings_in(answer)["options"]
    assert (options["pivot_mask"], options["success_advantage"]) == (pivot_mask, success_advantage)


@pytest.mark.parametrize(
    ("given", "named"),
    [
        ({"workflow": "reflect_grpo_alfworld_workflow"}, "Reflect-GRPO"),
        ({"kind": "grpo_reweight_adv"}, "not reweighted"),
        ({"workflow": "my_workflow"}, "`my_workflow`"),
        ({"synchronizer.sync_interval": 10}, "`synchronizer.sync_interval` (10)"),
        ({"algorithm.policy_loss_fn": "rec"}, "`algorithm.policy_loss_fn` (rec)"),
        ({"algorithm.something_new": 1}, "`algorithm.something_new`"),
        ({"kind": "opmd", "algorithm.policy_loss_fn_args.clip_range": 0.1}, "clip_range` (0.1)"),
    ],
)
def test_what_has_no_counterpart_is_named_and_the_run_is_not_called_the_same(given, named):
    answer = explain(**given)
    assert named in answer
    assert "same run" not in answer
    assert settings_in(answer)["env"] == "pz/ALFWorld-v0"


@pytest.mark.parametrize("given", [{"kind": "topr"}, {"tasks": "geometry3k"}])
def test_there_is_no_command_for_an_unknown_algorithm_or_task_set(given):
    answer = explain(**given)
    assert f"`{next(iter(given.values()))}`" in answer
    assert "pz-agents train" not in answer


def test_the_adapter_the_task_set_and_the_kl_weight_are_kept():
    adapter = [{"name": "a", "lora_rank": 8, "lora_alpha": 4}]
    answer = explain("grpo", "math_workflow", "gsm8k", **{"model.lora_configs": adapter})
    settings = settings_in(answer)
    assert (settings["env"], settings["max_turns"]) == ("pz/GSM8K-v0", 1)
    assert (settings["lora_rank"], settings["options"]["beta"]) == ({"r": 8, "lora_alpha": 4}, 1e-3)
    other = settings_in(explain(tasks="math", **{f"{TASKS}.path": "mine.jsonl"}))
    assert (other["env"], other["env_kwargs"]) == ("pz/Math-v0", {"path": "mine.jsonl"})
