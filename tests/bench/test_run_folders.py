"""A table of run folders says what a matrix's table says: models, budgets and curves."""

import csv
import shutil
from pathlib import Path

import pytest

from pz_agents import train
from pz_bench import report
from pz_bench.cli import main

LINE = "pz/NumberLine-v0"
SMALL = {"env": LINE, "max_turns": 2, "verdict_episodes": 0, "save_every": 1}

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_plots")]


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def tabulate(*words):
    assert main(["run", *words, "-n", "2", "--seeds", "0,1", "--suite", "t", "-j", "1"]) == 0
    shutil.rmtree("mine")  # the store alone says it all
    return report.load(Path("runs"), "t")


def test_table_names_each_runs_model_and_the_budget_of_the_step_that_plays():
    sizes = {"algorithm": "grpo", "steps": 3, "groups_per_step": 2, "group_size": 2, **SMALL}
    train(model="tiny", out="mine/a", **sizes)
    train(model="mini", out="mine/b", **sizes)
    board = tabulate("-a", "mine/a", "-a", "mine/b/checkpoints/step_000002", "-e", LINE)
    curves = {curve.model: (curve.seeds, curve.episodes) for curve in board.curves}
    assert curves == {"tiny": (1, (4, 8, 12)), "mini": (1, (4, 8))}
    lines = csv.DictReader(Path("leaderboards/t.csv").read_text().splitlines())
    stated = {(r["model"], r["trained"], r["training_episodes"]) for r in lines if r["episodes"]}
    assert stated == {("tiny", "True", "12.0"), ("mini", "True", "8.0")}
    page = Path("leaderboards/t.md").read_text()
    assert all(text in page for text in ("from tiny", "from mini", "Episodes of training: "))


def test_run_has_no_curve_in_a_game_that_it_was_not_trained_in():
    train(algorithm="go-explore", steps=2, turns_per_step=8, out="mine/a", **SMALL)
    board = tabulate("-a", "mine/a", "-e", LINE, "-e", "pz/Blackjack-v0")
    assert [curve.environment for curve in board.curves] == [LINE]
    assert board.rows[0].score(LINE).training_turns == 16
