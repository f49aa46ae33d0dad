"""The command line, Python and a matrix give a run the same settings."""

import json
import random

import pytest
from stored_samples import check_resumable, store_config, store_run
from typer.testing import CliRunner

from pz_agents.cli import app
from pz_agents.commands.train_options import choose_settings, explain_unknown_word
from pz_agents.settings import resolve
from pz_agents.settings.rules import policy
from pz_agents.training.resuming import keep_stored_values
from pz_agents.training.run import settings_of
from pz_bench.cell import training_settings
from pz_bench.matrix import expand, load_matrix
from pz_envs.errors import ConfigError

LINE, BOXES, SUMS = "pz/NumberLine-v0", "pz/Sokoban-v0", "pz/Countdown-v0"
FLAGS = ("algorithm", "env", "model", "seed", "preset")


def by_command(values, out=None):
    flags = {name: values[name] for name in FLAGS if name in values}
    rest = [f"{name}={json.dumps(values[name])}" for name in values if name not in FLAGS]
    return choose_settings({"data": [], "config": None, "settings": rest, **flags}, out)[0]


def by_matrix(values, rng):
    """Deal the settings to `defaults`, the row, `adjust` and --set; nested ones key by key."""
    row = {"algorithms": values["algorithm"], "environments": values["env"], "train": {}}
    row |= {"models": values.get("model"), "seeds": values["seed"]}
    matrix, overrides = {"defaults": {"train": {}}, "rows": [row], "adjust": [{"train": {}}]}, []
    for name in sorted(values.keys() - {"algorithm", "env", "model", "seed"}):
        value = values[name]
        for key, item in value.items() if isinstance(value, dict) else [(None, value)]:
            level = rng.choice([matrix["defaults"], row, matrix["adjust"][0], None])
            if level is None:
                overrides.append({"train": {name: {key: item} if key else item}})
            elif key:
                level["train"].setdefault(name, {})[key] = item
            else:
                (level if name == "max_turns" else level["train"])[name] = item
    (cell,) = expand(load_matrix(matrix, overrides))
    return training_settings(cell)


def draw(rng):
    values = {"env": rng.choice([LINE, BOXES, SUMS]), "seed": rng.randrange(9)}
    optional = {"max_turns": [2, 30, 100], "steps": [3, 50], "eval_episodes": [4]}
    if rng.random() < 0.3:
        values["algorithm"] = rng.choice(["unizero", "priorzero", "planner"])
        values["preset"] = "smoke" if values["algorithm"] == "planner" else "quick"
        if values["algorithm"] == "priorzero":
            optional |= {"model": ["mini"], "learner": [{"discount": 0.5, "td_steps": 2}]}
            if values["env"] == SUMS:  # the bundled prior gets easy tasks, but not in a matrix
                values["model"] = "mini"
    else:
        values["algorithm"] = rng.choice(["grpo", "dapo", "ppo", "sft", "gigpo"])
        values["model"] = rng.choice(["tiny", "mini", "mini-shop"])
        optional |= {
            "preset": ["recommended", "smoke", "quick", "gpu-lora", "countdown3"],
            "learning_rate": [3e-5],
            "choose": [True, "whole"],
            "envs": [["pz/Blackjack-v0"]],
        }
        if values["algorithm"] in ("grpo", "dapo"):
            optional["options"] = [{"clip_low": 0.1, "clip_high": 0.4}]
    return values | {name: rng.choice(optional[name]) for name in optional if rng.random() < 0.5}


@pytest.mark.parametrize("seed", range(60))
def test_the_same_choices_give_the_same_settings_everywhere(seed):
    rng = random.Random(seed)
    values = draw(rng)
    resolved = settings_of(values).resolved()
    assert by_command(values).resolved() == resolved == by_matrix(values, rng).resolved()
    for name in values.keys() & {"max_turns", "steps", "learning_rate", "choose"}:
        assert resolved[name] == values[name]


def test_python_takes_the_default():
    run = settings_of({"env": BOXES, "model": "tiny", "algorithm": "dapo"})
    assert (run.learning_rate, run.warmup_updates) == (2e-4, 20)
    assert settings_of({"env": BOXES, "steps": 1, "preset": "none"}).learning_rate == 1e-6


def test_a_run_that_took_no_matching_preset_resumes_as_it_began(tmp_path):
    values = {"env": SUMS, "envs": [BOXES], "model": "mini", "algorithm": "dapo", "steps": 2}
    began = settings_of(values | {"preset": "none"})
    store_config(tmp_path, began.resolved() | {"format_version": 13})
    resumed = keep_stored_values(settings_of(values), tmp_path, "auto")
    check_resumable(began.resolved(), resumed, "run")
    assert (resumed.learning_rate, resumed.max_turns) == (1e-6, 10)


def test_train_mixes_the_environments_of_a_repeated_option():
    words = ["train", "--env", SUMS, "--env", BOXES, "--set", f"envs=[{LINE}]", "--print-config"]
    result = CliRunner().invoke(app, [*words, "--model", "tiny"])
    config = json.loads(result.stdout)
    assert [config["env"], *(share["env"] for share in config["envs"])] == [SUMS, BOXES, LINE]


def test_a_bare_word_is_refused_by_name():
    assert "no argument `ppo`; write its option" in explain_unknown_word("ppo", None, [])


def test_help_lists_the_presets():
    shown = CliRunner().invoke(app, ["train", "--help"]).stdout
    assert all(name in shown for name in ("gpu-16gb", "tiny-countdown", "frontier"))
    assert shown.index("Examples:") < shown.index("Presets (")


def automatic(**values):
    return settings_of({"model": "mini", "env": LINE, **values})


def test_default_chooses_by_the_commands_and_the_engine():
    assert (automatic().choose, automatic(env=BOXES).choose) == ("whole", True)
    assert automatic(env=BOXES, engines=1).choose == "whole"
    free = automatic(env=SUMS)
    assert (free.choose, free.max_turns) == (False, 1)
    assert automatic(env_kwargs={"max_position": 40}).max_turns > automatic().max_turns


def test_what_the_user_set_wins_over_the_default():
    run = automatic(preset="smoke", choose=False, max_turns=3)
    assert (run.choose, run.max_turns, run.steps, run.group_size) == (False, 3, 2, 2)
    assert (run.max_new_tokens, run.learning_rate, run.warmup_updates) == (8, 2e-4, 5)


@pytest.mark.parametrize(("gigabytes", "rank", "rate"), [(80, 32, 1e-4)])
def test_default_fits_a_large_model_to_the_gpu(gigabytes, rank, rate):
    run = automatic(model="lab/chat-1.5b", preset_gpus=f"1x{gigabytes}")
    assert (run.lora_rank, run.learning_rate, run.choose, run.steps) == (rank, rate, False, 200)


def test_a_resumed_run_does_not_choose_again(tmp_path, monkeypatch):
    values = {"model": "mini", "env": LINE}
    began = automatic()
    store_run(tmp_path, began)
    monkeypatch.setattr(policy, "SMALL_MODEL", 0)
    assert automatic().steps == 20
    assert by_command(values, tmp_path).resolved() == began.resolved()
    assert keep_stored_values(automatic(), tmp_path, "auto").resolved() == began.resolved()
    assert by_command(values | {"steps": 99}, tmp_path).steps == 99


@pytest.mark.parametrize("more", [{"loop_penalty": 0}, {"preset": "exploring"}])
def test_misspelt_algorithm_is_blamed_before_its_settings(more):
    with pytest.raises(ConfigError, match="Did you mean `priorzero`"):
        resolve({"algorithm": "PRIORZERO", "env": "pz/NumberLine-v0", **more}, "test")
