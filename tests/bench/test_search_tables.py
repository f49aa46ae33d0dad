"""The matrix from-rewards, and what its page shows: wins and costs."""

import subprocess
import sys
from dataclasses import replace

import pytest

from pz_agents import play_held_out
from pz_agents.sdk.loading import load_agent
from pz_agents.training.run import settings_of
from pz_bench import report, store
from pz_bench.cell import CellSpec, identity, training_settings
from pz_bench.commands.adding import find_prompting
from pz_bench.commands.sides import find_side
from pz_bench.layout import TableLayout
from pz_bench.matrix import expand, load_matrix
from pz_bench.matrix.additions import _make_row
from pz_bench.matrix.published_table import Column, make_row
from pz_bench.matrix.selection import Selection, read_options
from pz_bench.matrix.suites import update_suite
from pz_bench.runner import plan
from pz_bench.runner.cell_notes import storing_cpu_time

LINE, SHOP = "pz/NumberLine-v0", "pz/WebShop-v0"


def test_imagined_steps_outlast_the_transcript():
    (played,) = play_held_out(load_agent("random"), LINE, 1)
    assert "imagined_steps" not in store.to_line(store.record(0, played))
    steps = tuple(replace(played.steps[0], notes={"imagined_steps": n}) for n in (3, 4, "many"))
    kept = store.without_transcript(store.record(0, replace(played, steps=steps)))
    assert store.from_line(store.to_line(kept)).imagined_steps == 7


def test_costs_stand_beside_the_score(make_cell):
    cell = make_cell("unizero", LINE, [1, 0])
    episodes = tuple(replace(e, imagined_steps=100 * e.episode) for e in cell.episodes)
    cell = replace(cell, episodes=episodes, training_cpu_seconds=95.2)
    table = TableLayout(title="T", columns=[LINE], training=True)
    page = report.to_markdown(report.build([cell], "s", tables=[table]))
    assert "50 search steps" in page
    assert "95 CPU-s" in page


def test_costs_close_the_brackets_of_an_unranked_score(make_cell):
    part = replace(make_cell("unizero", LINE, [1, 0]), training_cpu_seconds=95.2)
    table = TableLayout(title="T", columns=[LINE], training=True)
    board = report.build([part, make_cell("drrn", LINE, [1, 0, 1, 1])], "s", tables=[table])
    assert "| unizero | (50.0) |" in report.to_markdown(board)


def test_cpu_time_adds_children_and_resumed_trainings(tmp_path):
    spec = CellSpec(algorithm="random", env=LINE)
    folder = store.create_cell(tmp_path, spec, identity(spec))
    store.write_cell(folder, replace(store.read_cell(folder), training_cpu_seconds=10.0))
    with storing_cpu_time(folder):
        busy = "import time\nwhile time.process_time() < 0.2: pass"
        subprocess.run([sys.executable, "-c", busy], check=True)
    assert store.read_cell(folder).training_cpu_seconds > 10.15


@pytest.mark.parametrize(("by_success", "value"), [([], 0.75), (["pz/Web*"], 0.5)])
def test_by_success_drops_partial_credit(make_cell, tmp_path, by_success, value):
    row = {"algorithms": ["random"], "environments": [SHOP], "episodes": 2}
    matrix = load_matrix({"name": "s", "rows": [row], "by_success": by_success})
    (job,) = plan(tmp_path, expand(matrix))
    folder = store.create_cell(tmp_path, job.spec, job.parts)
    episodes = make_cell("random", SHOP, [1, 0.5]).episodes
    (folder / store.EPISODES).write_text("".join(map(store.to_line, episodes)))
    store.finish_cell(folder, "done")
    update_suite(tmp_path, matrix, [job], (), by_hand=False)
    assert report.load(tmp_path, "s").rows[0].scores[0].value == value
    assert bool(find_side(tmp_path, "random", "s").cells[0].metric) == bool(by_success)


@pytest.mark.slow
def test_from_rewards_trains_on_no_scored_split():
    cells = [cell for cell in expand(load_matrix("from-rewards", ["seeds=[81]"])) if cell.trains]
    pairs = [(cell.env_kwargs, training_settings(cell).env_kwargs) for cell in cells]
    splits = {(scored["split"], own.get("split")) for scored, own in pairs if "split" in scored}
    assert splits == {("valid_unseen", None), ("product_test", "product_train")}


def test_added_learner_trains_on_the_columns_training_split(make_cell):
    train = {"env_kwargs": {"split": "product_train"}}
    cell = make_cell("drrn", SHOP, [1], env_kwargs={"split": "product_test"}, train=train)
    assert make_row(Column("Shop", (cell,)), "planner", None)["train"] == train
    row = _make_row(load_matrix("from-rewards"), "planner", "pz/ALFWorld-v0", ())
    assert row["train"]["env_kwargs"] == {}


def test_added_learner_avoids_a_further_tests_split(make_cell):
    source = {"env": SHOP, "env_kwargs": {}, "episodes": 1}
    cell = make_cell("drrn", SHOP, [1], env_kwargs={"split": "product_test"}, trained_on=source)
    assert make_row(Column("Shop", (cell,)), "planner", None)["train"] == {"env_kwargs": {}}


def test_added_learner_avoids_the_scored_split():
    row = {"algorithms": ["drrn"], "environments": [SHOP], "env_kwargs": {"split": "test"}}
    [added] = Selection(load_matrix({"rows": [row]}), ["planner"]).added
    assert added.env_kwargs["split"] == "test"
    assert "split" not in added._training_env_kwargs


def test_added_model_meets_no_row_without_a_language_model(monkeypatch):
    monkeypatch.setattr("pz_bench.commands.adding.find_published_store", str)
    assert "pz/Sokoban-v0" not in find_prompting("from-rewards", "tiny")


@pytest.mark.slow
def test_from_rewards_trains_once_as_the_command_line_does():
    matrix = load_matrix("from-rewards", ["seeds=[81]"])
    cells = expand(matrix.model_copy(update={"rows": matrix.rows[-1:]}))
    (cell,) = (cell for cell in cells if cell.algorithm == "planner" and cell.trains)
    values = {"algorithm": "planner", "seed": 81}
    values |= {"env": "pz/Sokoban-v0", "env_kwargs": cell.env_kwargs, "max_turns": 15}
    assert training_settings(cell).identity() == settings_of(values).identity()


@pytest.mark.parametrize("name", ["graph", "go-explore"])
def test_a_built_in_matrix_is_selected_from_by_either_name_of_a_method(name):
    unset = dict.fromkeys(("data", "episodes", "models", "seeds", "overrides", "suite", "prices"))
    chosen = read_options(matrix="priorzero", agents=[name], envs=["pz/Zork1-v0"], **unset)
    assert not chosen.added
    assert {cell.method for cell in chosen.split_cells()[0]} == {"go-explore"}
