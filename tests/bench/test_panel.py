"""Panels: what the files list is what the environments play, and no training has it."""

from __future__ import annotations

import json
import runpy
import tarfile
from pathlib import Path

import pytest

from pz_bench.panel import panel_names, read_panel
from pz_envs.alfworld.games import published
from pz_envs.scienceworld.tasks import episodes
from pz_envs.sokoban.levels import parse_level, split_of
from pz_envs.webshop.expert import without_price
from pz_envs.webshop.sources import open_shop

TOOL = runpy.run_path(str(Path(__file__).parents[2] / "tools" / "panels.py"))
hash_tasks, list_tasks = TOOL["hash_tasks"], TOOL["list_tasks"]


@pytest.mark.parametrize("name", panel_names())
def test_a_panel_has_its_hash_and_each_task_once(name):
    panel = read_panel(name)
    tasks = panel["tasks"]
    assert panel["name"] == name
    assert panel["sha256"] == hash_tasks(tasks)
    assert len(tasks) == panel["episodes"] * len(panel["environments"])
    assert len({task["id"] for task in tasks}) == len(tasks)


@pytest.mark.data
@pytest.mark.parametrize("name", ["alfworld", "sokoban", "webshop"])
def test_a_panel_is_what_its_environment_plays(name):
    panel = read_panel(name)
    assert json.loads(json.dumps(list(list_tasks(panel)))) == panel["tasks"]


@pytest.mark.java
def test_the_science_panel_is_what_its_environments_play():
    panel = read_panel("scienceworld")
    assert next(list_tasks(panel)) == panel["tasks"][0]


@pytest.mark.data
def test_no_training_game_is_in_the_alfworld_panel():
    with tarfile.open(published("train")) as archive:
        trained = {name.partition("/train/")[2] for name in archive.getnames()}
    tasks = read_panel("alfworld")["tasks"]
    panel = {task["game_file"].partition("/valid_seen/")[2] for task in tasks}
    assert (len(trained), len(panel)) == (3553, 140)
    assert not panel & trained


@pytest.mark.data
def test_no_training_goal_has_a_product_or_a_wish_of_the_webshop_panel():
    panel = read_panel("webshop")
    kwargs = panel["train_kwargs"]
    goals = open_shop(kwargs["source"], None).goals(kwargs["goals"], 0)
    trained = [goals[index] for index in goals.in_split(kwargs["split"])]
    assert len(trained) > 4000
    assert not {task["asin"] for task in panel["tasks"]} & {goal.product.asin for goal in trained}
    wishes = {without_price(goal.instruction_text) for goal in trained}
    assert not {without_price(task["goal"]) for task in panel["tasks"]} & wishes


def test_no_training_split_has_a_variation_of_the_science_panel():
    trained = {(task.name, variation) for task, variation in episodes(None, "train")}
    tasks = read_panel("scienceworld")["tasks"]
    assert not {(task["task"], task["variation"]) for task in tasks} & trained


def test_every_level_of_the_sokoban_panel_is_one_that_training_never_draws():
    starts = [task["start"] for task in read_panel("sokoban")["tasks"]]
    assert {split_of(parse_level(start)) for start in starts} == {"test"}
