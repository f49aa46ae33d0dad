"""The matrix `grid`, cells that cannot run, and the dollars of a served prior."""

import json
from pathlib import Path

import pytest

from pz_agents.training.run import settings_of, train
from pz_bench.cell import training_settings
from pz_bench.cli import main
from pz_bench.matrix import expand, load_matrix
from pz_bench.matrix.expansion import label_cells
from pz_bench.runner.refusals import explain_refusal
from tests.support.chat_prior import ChatPrior, small_run

pytestmark = pytest.mark.usefixtures("no_plots")

METHODS = ("unizero", "priorzero", "priorzero-ppo", "grpo", "opmd", "raft", "r3l")
SCIENCE = "pz/ScienceWorld-FindNonLivingThing-v0"
API = "openai:m@http://127.0.0.1:9/v1"
EACH = "*=0,100000"
"""A price at which each reply of ``ChatPrior`` costs $0.10."""


@pytest.fixture
def bench(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)

    def bench(*words):
        code, printed = main(list(map(str, words))), capsys.readouterr()
        return code, printed.out, printed.err

    return bench


def cells_of(*overrides):
    return expand(load_matrix("grid", ["seeds=[0]", "episodes=2", *overrides]))


def refused(cells):
    return {(spec.algorithm, spec.env) for spec in cells if explain_refusal(spec)}


def test_only_unizero_without_a_list_cannot_run_and_columns_have_their_budgets():
    cells = cells_of()
    pairs = {(spec.algorithm, spec.env) for spec in cells if spec.algorithm in METHODS}
    assert len(pairs) == 7 * 6
    assert refused(cells) == {("unizero", "pz/Countdown-v0"), ("unizero", "pz/Math-v0")}
    runs = [(spec.env, training_settings(spec)) for spec in cells if spec.trains and spec.model]
    budgets = {(env, run.steps * run.groups_per_step * run.group_size) for env, run in runs}
    assert sorted(episodes for _, episodes in budgets) == [192, *[320] * 4, 768, 1296, 7680, 7680]


@pytest.mark.slow
def test_controls_play_the_weights_that_their_labels_name():
    matrix = load_matrix("grid", ["seeds=[0]", "episodes=2"])
    labels, cells = label_cells(matrix), expand(matrix)

    def teaches(label):
        row = (spec for spec in cells if labels[spec.model_dump_json()].row == label)
        return [training_settings(spec).trains_language for spec in row]

    assert teaches("taught model alone") == [True] * 5
    assert teaches("prior alone") == [False] * 6


def test_a_served_model_takes_the_rows_that_do_not_train_it():
    cells = cells_of(f"models=['{API}']")
    left = {spec.algorithm for spec in cells if not explain_refusal(spec)}
    controls = {"zeroshot", "random", "webshop-rule", "blind-search", "go-explore"}
    assert left == {"unizero", "priorzero", *controls}
    searches = [spec.env for spec in cells if spec.algorithm == "priorzero" and spec.trains]
    assert searches.count("pz/Math-v0") == searches.count(SCIENCE) == 1


@pytest.mark.slow
def test_a_model_that_does_not_know_the_games_keeps_the_latent_world_model():
    grid = load_matrix("grid", ["seeds=[0]", "episodes=2", "models=[tiny]"])
    frozen = tuple(row for row in grid.rows if row.label == "frozen prior")
    cells = expand(grid.model_copy(update={"rows": frozen}))
    assert {training_settings(spec).variant for spec in cells} == {"improve"}


@pytest.mark.slow
def test_a_column_runs_with_smoke_and_its_table_names_the_cell_that_cannot(bench):
    words = ["--matrix", "grid", "-e", "pz/Countdown-v0", "--seeds", 0, "-n", 2]
    words += ["--set", "train.steps=1"]
    words += ["--set", "train.preset=smoke", "--set", "models=[mini]"]
    words += ["-a", "unizero,priorzero,priorzero-ppo,grpo,random"]
    _, plan, warnings = bench("plan", *words)
    assert "not run" in plan
    assert "unizero chooses from a list of commands, and pz/Countdown-v0 lists none" in warnings
    assert bench("run", *words, "-j", 1, "--out", "tables")[0] == 0
    table = Path("tables/grid.md").read_text()
    assert "pz/Countdown-v0 lists none" in table
    assert "proposed by the language model" in table


def test_the_plan_has_the_dollars_of_a_served_prior(bench):
    def dollars(steps):
        words = ["-a", "priorzero", "-e", "pz/NumberLine-v0", "--model", API, "--seeds", 0]
        words += ["--set", "train.preset=cpu", "--set", f"train.steps={steps}"]
        words += ["--set", "train.eval_episodes=0", "--set", "train.language.max_new_tokens=100"]
        return json.loads(bench("plan", *words, "--price", "*=0,1", "--json")[1])["left"]["usd"]

    assert dollars(2) - dollars(1) == pytest.approx(600 * 100 / 1e6)


@pytest.mark.slow
def test_a_replay_states_and_limits_what_the_prior_costs(bench):
    with ChatPrior(lambda body: "1. +\n2. -") as server:
        run = small_run(f"{server.spec}?concurrency=1", steps=1)
        train(settings_of(run), Path("run"))
        before = len(server.seen)
        code, _, said = bench("view", "run", "--price", EACH, "--max-usd", 0.25)
        assert (code, len(server.seen) - before) == (2, 3)
        assert "API total: $0.3000 for 3 requests" in said
        assert bench("view", "run", "--price", EACH)[0] == 0
