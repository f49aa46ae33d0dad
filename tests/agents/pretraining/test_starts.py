"""Starts for RL: their teachers, their recipes, and models that are named by a recipe."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pytest

from pz_agents.models import find_recipe_model, load_model, model_identity
from pz_agents.policy_records.play import read_play_record
from pz_agents.policy_records.trained_tasks import read_trained
from pz_agents.pretraining import _make, kept
from pz_agents.pretraining._chats import play_chats
from pz_agents.pretraining._recipe import BUILT_IN, Demonstrations, read_recipe
from pz_agents.pretraining._teachers import blind_search, door_search, write_drills
from pz_agents.prompting._short_report import AFTER, NOTHING_WRONG
from pz_bench import runner
from pz_bench.cell import CellSpec
from pz_bench.runner import plan_table
from pz_bench.runner.node import USUAL, Node
from pz_envs import ConfigError, make_env

SMALL = {
    "demonstrations": [{"env": "pz/NumberLine-v0", "episodes": 6, "teacher": "random"}],
    **{"layers": 1, "width": 16, "heads": 2, "vocabulary": 300, "epochs": 1, "max_new_tokens": 5},
}


def first_chats(name, episodes, **changes):
    source = read_recipe(name).demonstrations[0]
    source = source.model_copy(update={"episodes": episodes, "reports": 0.0, **changes})
    return play_chats(source, 0.0, np.random.default_rng(0))


def check_equations(text):
    for left, operator, right, result in re.findall(r"(\d+)([-+*/])(\d+)=(?=(\d+))", text):
        assert eval(left + operator + right) == int(result)


@pytest.mark.parametrize("name", ["countdown", "math", "sokoban"])
def test_a_starts_teacher_wins_only_by_chance_and_never_asks_the_expert(name, monkeypatch):
    source = read_recipe(name).demonstrations[0]
    monkeypatch.setattr(type(make_env(source.env)), "expert_action", None)
    chats = first_chats(name, 80, reports=1.0)
    wins = sum(chat[-1]["content"] == NOTHING_WRONG for chat in chats)
    assert 12 <= wins <= 48
    assert chats[0][0]["content"] == read_recipe(name).phrases[0]


def test_the_blind_search_computes_correctly_and_answers_with_its_last_try():
    rng = np.random.default_rng(0)
    for numbers in ["20 16 4", "3 7 11", "2 9 4 6"] * 20:
        *tries, answer = blind_search(f"Numbers: {numbers}. Target: 32.", {"rng": rng}).split("\n")
        check_equations("\n".join(tries))
        assert sorted(re.findall(r"\d+", answer)) == sorted(numbers.split())
        assert all(line.endswith(" no") and "=32 no" not in line for line in tries[:-1])
        assert tries[-1].endswith("=32." if eval(answer) == 32 else f"={eval(answer)} no")


def test_the_math_start_is_shown_correct_arithmetic_with_every_operation():
    drills = "".join(write_drills(200, np.random.default_rng(0)))
    replies = "\n".join(chat[2]["content"] for chat in first_chats("math", 100))
    assert drills.count("\n") == 200
    for text in (drills, replies):
        check_equations(text)
        assert set("+-*/") <= set(text)


def test_the_math_teacher_names_an_operation_that_the_words_do_not_decide():
    signs = {"add": "+", "subtract": "-", "multiply": "*", "divide": "/"}
    for_sums = set()
    for _, question, reply, *_ in first_chats("math", 150):
        word, operation, equation, _ = reply["content"].split()
        assert f"{word}?" in question["content"]
        assert signs[operation] in equation
        if word == "now":
            for_sums.add(operation)
    assert {"add", "subtract", "multiply"} <= for_sums


def test_a_report_quotes_a_played_command_and_names_another():
    chats = first_chats("sokoban", 30, reports=1.0)
    reported = [chat for chat in chats if chat[-1]["content"].startswith("wrong:")]
    assert len(reported) > 5
    for chat in reported:
        _, wrong, _, better = chat[-1]["content"].split("\n")
        assert wrong != better
        assert wrong in [message["content"] for message in chat[2:-1:2]]


@pytest.mark.parametrize(
    ("last", "commands", "expected"),
    [
        (None, ["open door to hallway", "open door to kitchen"], "open door to kitchen"),
        ("open door to hallway", ["go to hallway", "open door to outside"], "go to hallway"),
        ("go to hallway", ["go to bedroom", "open door to workshop"], "open door to workshop"),
        ("go to kitchen", ["go to hallway", "focus on red box", "focus on cup"], "focus on cup"),
        ("focus on cup", ["move cup to sink", "move cup to red box"], "move cup to red box"),
    ],
)
def test_the_door_search_reads_the_task_and_has_no_map(last, commands, expected):
    info = {
        "instruction": "Then, move it to the red box in the kitchen.",
        "admissible_commands": ["look around", *commands],
        "last_command": last,
        "rng": np.random.default_rng(0),
    }
    assert door_search("", info) == expected


def test_only_the_scored_form_teaches_the_reward_and_a_commands_later_use():
    source = Demonstrations(env="pz/Vault-v0", episodes=60, mistakes=0.4)
    for is_scored in (False, True):
        chats = play_chats(source, 0.0, np.random.default_rng(0), is_scored=is_scored)
        assert any("Reward: 0\n" in chat[-2]["content"] for chat in chats) == is_scored
        assert any(AFTER in chat[-1]["content"] for chat in chats) == is_scored


def test_no_built_in_recipe_asks_for_a_test_split():
    for name in BUILT_IN:
        splits = {source.env_kwargs.get("split") for source in read_recipe(name).demonstrations}
        assert splits <= {None, "practice"}


@pytest.fixture
def spec(tmp_path, monkeypatch):
    monkeypatch.setenv("PZ_CACHE", str(tmp_path / "cache"))
    (tmp_path / "line.json").write_text(json.dumps(SMALL))
    return f"recipe:{tmp_path / 'line.json'}"


@pytest.mark.parametrize("role", ["teacher", "prior"])
def test_a_plan_counts_a_recipe_in_another_role_and_does_not_build_it(role, spec, tmp_path):
    student = {"algorithm": "distill", "model": "Qwen/Qwen2.5-1.5B-Instruct"}
    values = {
        "teacher": student | {"train": {"steps": 1, "options": {"teacher_model": spec}}},
        "prior": {"algorithm": "priorzero-planner", "train": {"language": {"model": spec}}},
    }
    jobs = runner.plan(tmp_path / "runs", [CellSpec(env="pz/NumberLine-v0", **values[role])])
    left = plan_table.as_data(plan_table.lines(jobs, {}), 1.0, Node.of(USUAL))["left"]
    assert left["models_to_build"] == ["recipe:line.json"]
    assert not find_recipe_model(spec).folder.exists()


def test_a_recipes_model_is_built_once_and_planned_alike_before_and_after(
    spec, tmp_path, monkeypatch
):
    cell = CellSpec(algorithm="grpo", env="pz/NumberLine-v0", model=spec, train={"steps": 1})

    def plan():
        lines = plan_table.lines(runner.plan(tmp_path / "runs", [cell]), {})
        return lines[0].job.id, plan_table.as_data(lines, 1.0, Node.of(USUAL))["left"]

    (first_id, before), record = plan(), read_play_record(spec)
    assert not find_recipe_model(spec).folder.exists()
    built, make = [], _make.make_model
    monkeypatch.setattr(_make, "make_model", lambda *args: built.append(make(*args)))
    with ThreadPoolExecutor(3) as pool:
        assert len(set(pool.map(lambda _: find_recipe_model(spec).build(), range(3)))) == 1
    assert load_model(spec).name == "recipe:line.json"
    assert len(built) == 1
    assert read_trained(spec)
    second_id, after = plan()
    assert (second_id, read_play_record(spec)) == (first_id, record)
    assert (before["models_to_build"], after["models_to_build"]) == (["recipe:line.json"], [])


def test_a_recipes_identity_follows_its_settings_and_files_and_not_its_place(spec, tmp_path):
    def identity(name, **changes):
        (tmp_path / name).write_text(json.dumps(SMALL | changes))
        return model_identity(f"recipe:{tmp_path / name}")

    assert identity("other.json", trial_episodes=3) == model_identity(spec)
    assert identity("other.json", seed=1) != model_identity(spec)
    teacher, seen = tmp_path / "teacher.py", set()
    for command in ("+", "left"):
        teacher.write_text(
            f"def play(observation, info):\n    return '{command}' * {len(seen) + 1}"
        )
        source = {"env": "pz/NumberLine-v0", "teacher": f"{teacher}:play"}
        seen.add(identity("other.json", demonstrations=[source]))
    assert len(seen) == 2


def test_a_recipes_identity_follows_what_its_teacher_reads_and_not_what_it_writes(
    tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PZ_CACHE", str(tmp_path / "cache"))
    Path("moves").mkdir()
    Path("teacher.py").write_text(
        "def play(observation, info):\n    print(observation, file=open('seen.log', 'a'))\n"
        "    return open(f'moves/{len(observation) % 1}.txt').read()\n"
    )
    source = {"env": "pz/NumberLine-v0", "teacher": "./teacher.py:play", "episodes": 4}
    Path("own.json").write_text(json.dumps(SMALL | {"demonstrations": [source]}))
    Path("moves/0.txt").write_text("+")
    built = kept.KeptModel("./own.json").build()
    assert Path("seen.log").is_file()
    assert kept.KeptModel("./own.json").folder == built
    Path("moves/0.txt").write_text("--")
    assert kept.KeptModel("./own.json").folder != built


def test_recipe_identity_follows_the_revision(spec, monkeypatch):
    first = model_identity(spec)
    monkeypatch.setattr(kept, "REVISION", 1)
    assert model_identity(spec) != first


def test_an_unknown_recipe_is_refused_with_the_nearest_name():
    with pytest.raises(ConfigError, match="Did you mean `sokoban`"):
        model_identity("recipe:sokobn")
