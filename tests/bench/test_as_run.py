"""The key `as_run`, and what a table says where it plays otherwise."""

import json
from dataclasses import replace
from pathlib import Path

import pytest
from typer.testing import CliRunner

import pz_bench
from pz_agents import cli
from pz_agents.rollout.evaluation import NO_LIMIT
from pz_bench import runner, store
from pz_bench.cell import identity
from pz_bench.cell.changes import Effect, list_changes
from pz_bench.cell.given import list_given
from pz_bench.cli import main
from pz_bench.commands import notes
from pz_bench.commands.play_notes import describe_differences, describe_unequal_rows
from pz_bench.matrix import expand, load_matrix
from pz_bench.matrix.selection import read_options
from pz_bench.runner.evaluation import evaluation_of

LINE, SOKOBAN = "pz/NumberLine-v0", "pz/Sokoban-v0"
TRAIN = {"as_run": True, "choose": True, "temperature": 3.0, "max_turns": 4, "steps": 1}

PARITY = """
from pz_envs.seeding import generator
from pz_envs.textenv import Outcome, TextEnv


class Parity(TextEnv):
    def _start(self, seed, options):
        self._task_id = str(generator(seed).integers(9))
        return Outcome(self._task_id, score=0.0, admissible_commands=("even", "odd"))

    def _advance(self, command):
        won = command == ("even", "odd")[int(self._task_id) % 2]
        return Outcome("Over.", score=float(won), reward=float(won), terminated=True, success=won)


class Weighted(Parity):
    weighs_tasks = True
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def cells(algorithms, **keys):
    row = {"algorithms": algorithms, "environments": [LINE], "models": ["mini"], "train": TRAIN}
    return expand(load_matrix({"rows": [row | keys]}))


def select(**options):
    names = "matrix agents envs data episodes models seeds overrides suite prices"
    return read_options(**dict.fromkeys(names.split()) | options)


def test_column_follows_its_run():
    specs = cells(["grpo", "zeroshot", "random"])
    trained, untrained, _ = evaluations = list(map(evaluation_of, specs))
    assert {(item.turns, item.mean) for item in evaluations} == {(4, "episodes")}
    assert trained.decoding["temperature"] == 0
    assert untrained.agent_kwargs == trained.decoding
    assert (describe_differences(specs), describe_unequal_rows(specs)) == (None, None)


def test_untrained_row_plays_as_a_run_of_recommended():
    trained, untrained = cells(["grpo", "zeroshot"], train={"preset": "recommended"})
    assert untrained.agent_kwargs["choose"]
    assert untrained.agent_kwargs == evaluation_of(trained).decoding


def test_given_values_stay():
    specs = cells(["grpo", "zeroshot"], max_repeats=2, agent_kwargs={"temperature": 0.5})
    for evaluation in map(evaluation_of, specs):
        assert (evaluation.repeats, evaluation.flatten()["temperature"]) == (2, 0.5)
    assert "temperature=0.5 (the run: 0.0), max_repeats=2" in describe_differences(specs)


def test_matrix_can_refuse():
    specs = cells(["grpo", "zeroshot"], as_run=False)
    assert evaluation_of(specs[0]).decoding["temperature"] == 3
    assert "temperature=3.0 (the run: 0.0)" in describe_differences(specs)
    assert "temperature (1.0 or 3.0) in NumberLine" in describe_unequal_rows(specs)


def test_other_model_keeps_its_decoding():
    rows = [{"algorithms": ["grpo"], "models": ["mini"], "train": TRAIN}]
    rows += [{"algorithms": ["zeroshot"], "models": ["tiny", "scripted:+"]}]
    matrix = {"rows": [row | {"environments": [LINE]} for row in rows]}
    assert [spec.agent_kwargs for spec in expand(load_matrix(matrix))] == [{}] * 3
    _, local, served = expand(load_matrix(matrix, ["as_run=true"]))
    assert (local.agent_kwargs["choose"], served.agent_kwargs) == (True, {"temperature": 0})


def test_added_row_follows_the_run():
    row = {"algorithms": ["grpo"], "environments": [LINE], "models": ["mini"], "train": TRAIN}
    [added] = select(matrix={"rows": [row]}, agents=["random"]).added
    assert (added.as_run, added.max_turns) == (True, 4)


def test_search_ignores_repeats():
    train = {"as_run": True, "preset": "smoke", "max_turns": 30}
    for spec in cells(["unizero", "random"], train=train):
        assert (spec.max_turns, spec.max_repeats) == (30, NO_LIMIT)


@pytest.mark.parametrize("as_run", [True, False])
def test_tests_have_their_own_turn_limit(as_run):
    tests = [{"environments": [SOKOBAN], "episodes": 2}]
    source, further = cells(["grpo"], tests=tests, as_run=as_run)
    assert (source.max_turns, further.max_turns) == (4 if as_run else 10, 100)
    assert further.source == source
    assert {spec.max_turns for spec in cells(["grpo"], tests=tests, max_turns=7)} == {7}


@pytest.mark.slow
def test_follower_is_measured_again_beside_a_run():
    [alone] = cells(["zeroshot"], episodes=1)
    assert main(["run", "-a", "zeroshot", "-e", LINE, "--model", "mini", "-n", "1"]) == 0
    _, beside = cells(["grpo", "zeroshot"], episodes=1)
    assert [job.state for job in runner.plan(Path("runs"), [alone, beside])] == ["done", "owed"]


@pytest.mark.parametrize(("game", "mean"), [("Parity", None), ("Weighted", "episodes")])
def test_cell_records_the_games_draw(game, mean, capsys):
    Path("game.py").write_text(PARITY)
    assert main(["run", "-a", "first", "-e", f"./game.py:{game}", "-n", "20", "--jobs", "1"]) == 0
    [folder] = store.cell_folders(Path("runs"))
    assert store.read_cell(folder).evaluation.mean == mean
    results = pz_bench.load("adhoc")
    is_plain_mean = results.to_frame().value.item() == pytest.approx(
        results.episodes().success.mean()
    )
    assert is_plain_mean == (mean == "episodes")
    assert ("repeated tasks count once" in capsys.readouterr().err) != is_plain_mean


def test_own_row_warns_of_its_test_split():
    row = {"algorithms": ["grpo"], "environments": [SOKOBAN], "models": ["mini"]}
    selection = select(matrix={"rows": [row]}, overrides=["env_kwargs.split=test"])
    assert "grpo trains on `test`" in "".join(notes.list_added(selection))


def test_model_spares_a_scripted_control():
    selection = select(matrix="real-math", models=["tiny"])
    models = {row.label: row.models for row in selection.matrix.rows}
    assert models.pop("most frequent answer")[0].startswith("scripted:")
    assert set(models.values()) == {("tiny",)}


@pytest.mark.slow
def test_readme_matrix_scores_as_eval(capsys, no_plots):
    row = {"algorithms": ["grpo", "priorzero"], "models": ["mini-math"], "episodes": 30}
    row |= {"environments": ["pz/Math-v0"], "env_kwargs": {"level": 1}}
    results = pz_bench.run(
        {"rows": [row | {"train": {"preset": "recommended", "steps": 1}}]}, jobs=1
    )
    scores = dict(results.to_frame()[["algorithm", "value"]].values)
    for folder in store.cell_folders(Path("runs")):
        words = ["eval", "--agent", str(folder / store.TRAIN), "-n", "30", "--json"]
        in_eval = json.loads(CliRunner().invoke(cli.app, words).stdout)["success"]
        assert scores.pop(store.read_cell(folder).spec.algorithm) == pytest.approx(
            in_eval, abs=1e-6
        )
    assert not scores


def test_old_test_column_is_marked(make_cell):
    source = {"env": LINE, "episodes": 1}
    cell = make_cell("grpo", SOKOBAN, [1], model="mini", trained_on=source, max_turns=10)
    for given, is_marked in (({}, True), ({"max_turns": 10}, False)):
        changes = list_changes(replace(cell, release="0.11.0", given=given), Effect.MARK)
        assert ("test-turns" in [change.name for change in changes]) == is_marked


@pytest.mark.parametrize("given", [None, {"seed": 0}])
def test_cell_of_an_earlier_release_is_kept(given):
    """Its `given` is another where it came from a matrix that includes this one."""
    runs = Path("runs")
    for spec in cells(["grpo", "zeroshot"], as_run=False):
        folder = store.create_cell(runs, spec, identity(spec))
        cell = replace(store.finish_cell(folder, "done"), release="0.11.0")
        store.write_cell(folder, cell if given is None else replace(cell, given=given))
    for job in runner.plan(runs, cells(["grpo", "zeroshot"])):
        assert (job.state, "as_run" in job.other_defaults) == ("done", True)


def test_refusal_finds_no_cell_that_was_played_as_run():
    [spec] = cells(["grpo"])
    store.finish_cell(store.create_cell(Path("runs"), spec, identity(spec)), "done")
    [job] = runner.plan(Path("runs"), cells(["grpo"], as_run=False))
    assert job.state == "owed"


def test_runs_keep_their_own_columns():
    for name, kwargs in (("near", {}), ("far", {"max_position": 7})):
        settings = {"algorithm": "unizero", "env": LINE, "env_kwargs": kwargs, "max_turns": 4}
        Path(name).mkdir()
        Path(name, "config.json").write_text(json.dumps(settings | {"seed": 3}))
    specs = select(agents=["near", "far"], as_run=True).cells
    assert [spec.env_kwargs for spec in specs] == [{}, {}, *[{"max_position": 7}] * 2]
    [named] = select(agents=["far"], envs=[LINE], as_run=True).cells
    assert (named.env_kwargs, named.seed, named.max_turns) == ({"max_position": 7}, 3, 4)


def test_flag_without_a_run_is_named():
    specs = select(agents=["random"], envs=[LINE], as_run=True).cells
    assert "played by a trained run" in describe_differences(specs)


def test_sft_before_a_test_has_no_given_turn_limit():
    """Else a stored cell of `sft` is not found, and all that starts from it is trained again."""
    specs = cells(["grpo"], sft={"steps": 1}, tests=[{"environments": SOKOBAN, "episodes": 1}])
    starts = [spec for spec in specs if spec.algorithm == "sft"]
    assert starts
    assert not any("max_turns" in list_given(spec, identity(spec)) for spec in starts)


def test_stored_test_with_its_sources_limit_is_kept():
    runs, tests = Path("runs"), [{"environments": SOKOBAN, "episodes": 1}]
    trained, tested = cells(["grpo"], tests=tests)
    earlier = tested._with_default_turns(trained.max_turns)._with_source_turns(trained.max_turns)
    assert earlier.max_turns != tested.max_turns
    for spec in (trained, earlier):
        folder = store.create_cell(runs, spec, identity(spec))
        store.write_cell(folder, replace(store.finish_cell(folder, "done"), release="0.11.0"))
    assert [job.state for job in runner.plan(runs, [trained, tested])] == ["done", "done"]
