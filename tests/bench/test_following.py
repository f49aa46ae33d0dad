"""A table plays a run as its verdict did, and the run's column follows."""

import json
from dataclasses import replace
from pathlib import Path

import pytest
from typer.testing import CliRunner

import pz_bench
from pz_agents import cli
from pz_agents.rollout.episode import NO_LIMIT
from pz_bench import runner, store
from pz_bench.cell import identity, training_settings
from pz_bench.cell.given import list_given
from pz_bench.cli import main
from pz_bench.matrix import expand, load_matrix
from pz_bench.matrix.selection import read_options
from pz_bench.runner.evaluation import evaluation_of

pytestmark = pytest.mark.usefixtures("no_plots")

LINE, SOKOBAN = "pz/NumberLine-v0", "pz/Sokoban-v0"
TRAIN = {"choose": True, "temperature": 3.0, "max_turns": 4, "steps": 1}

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


def test_untrained_row_plays_as_a_run_of_recommended():
    trained, untrained = cells(["grpo", "zeroshot"], train={"preset": "recommended"})
    assert untrained.agent_kwargs["choose"]
    assert untrained.agent_kwargs == evaluation_of(trained).decoding


def test_given_values_stay():
    specs = cells(["grpo", "zeroshot"], max_repeats=2, agent_kwargs={"temperature": 0.5})
    for evaluation in map(evaluation_of, specs):
        assert (evaluation.repeats, evaluation.flatten()["temperature"]) == (2, 0.5)


def test_other_model_keeps_its_decoding():
    rows = [{"algorithms": ["grpo"], "models": ["mini"], "train": TRAIN}]
    rows += [{"algorithms": ["zeroshot"], "models": ["tiny", "scripted:+"]}]
    matrix = {"rows": [row | {"environments": [LINE]} for row in rows]}
    assert [spec.agent_kwargs for spec in expand(load_matrix(matrix))] == [{}] * 3


def test_added_row_follows_the_run():
    row = {"algorithms": ["grpo"], "environments": [LINE], "models": ["mini"], "train": TRAIN}
    [added] = select(matrix={"rows": [row]}, agents=["random"]).added
    assert added.max_turns == 4


def test_tests_have_their_own_turn_limit():
    tests = [{"environments": [SOKOBAN], "episodes": 2}]
    source, further = cells(["grpo"], tests=tests)
    assert (source.max_turns, further.max_turns) == (4, 100)
    assert further.source == source
    assert {spec.max_turns for spec in cells(["grpo"], tests=tests, max_turns=7)} == {7}


@pytest.mark.slow
def test_follower_is_measured_again_beside_a_run():
    [alone] = cells(["zeroshot"], episodes=1)
    assert main(["run", "-a", "zeroshot", "-e", LINE, "--model", "mini", "-n", "1"]) == 0
    _, beside = cells(["grpo", "zeroshot"], episodes=1)
    assert [job.state for job in runner.plan(Path("runs"), [alone, beside])] == ["done", "owed"]


def test_model_spares_a_scripted_control():
    selection = select(matrix="real-math", models=["tiny"])
    models = {row.label: row.models for row in selection.matrix.rows}
    assert models.pop("most frequent answer")[0].startswith("scripted:")
    assert set(models.values()) == {("tiny",)}


@pytest.mark.slow
def test_readme_matrix_scores_as_eval(capsys):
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


def test_runs_keep_their_own_columns():
    for name, kwargs in (("near", {}), ("far", {"max_position": 7})):
        settings = {"algorithm": "unizero", "env": LINE, "env_kwargs": kwargs, "max_turns": 4}
        Path(name).mkdir()
        Path(name, "config.json").write_text(json.dumps(settings | {"seed": 3}))
    specs = select(agents=["near", "far"]).cells
    assert [spec.env_kwargs for spec in specs] == [{}, {"max_position": 7}] * 2
    [named] = select(agents=["far"], envs=[LINE]).cells
    assert (named.env_kwargs, named.seed, named.max_turns) == ({"max_position": 7}, 3, 4)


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


@pytest.mark.parametrize(
    ("algorithm", "train"), [("grpo", TRAIN), ("unizero", {"preset": "smoke"})]
)
def test_no_score_has_a_limit_on_repeats(algorithm, train):
    for evaluation in map(evaluation_of, cells([algorithm, "random"], train=train)):
        assert (evaluation.repeats, evaluation.invalid_streak) == (NO_LIMIT, NO_LIMIT)


def test_score_is_the_mean_over_episodes():
    Path("game.py").write_text(PARITY)
    assert main(["run", "-a", "first", "-e", "./game.py:Parity", "-n", "20", "--jobs", "1"]) == 0
    results = pz_bench.load("adhoc")
    assert results.episodes().task_id.nunique() < 20
    assert results.to_frame().value.item() == pytest.approx(results.episodes().success.mean())


@pytest.mark.parametrize(
    ("train", "split"), [({}, None), ({"env_kwargs": {"split": "valid"}}, "valid")]
)
def test_rows_split_never_reaches_training(train, split):
    keys = {"environments": [SOKOBAN], "env_kwargs": {"split": "test"}, "train": TRAIN | train}
    [spec] = cells(["grpo"], **keys)
    assert training_settings(spec).env_kwargs.get("split") == split
    assert evaluation_of(spec).env_kwargs["split"] == "test"


def preset_cells(**keys):
    train = {"preset": "r3l-countdown"}
    return cells(["grpo", "random"], environments=["pz/Countdown-v0"], train=train, **keys)


def test_column_takes_the_arguments_of_its_training():
    trained, control, *_ = specs = preset_cells(players=[{"agent_kwargs": {"temperature": 0.3}}])
    assert training_settings(trained).env_kwargs["tries"] == 3
    assert [spec.env_kwargs["tries"] for spec in specs] == [3, 3, 3]
    assert control.source == trained


def test_exact_game_trains_with_the_columns_arguments():
    trained, control = preset_cells(exact_game=True)
    assert trained.env_kwargs == control.env_kwargs == {}
    assert training_settings(trained).env_kwargs["tries"] == 1


def test_stored_run_keeps_its_arguments_beside_given_ones_but_not_its_split():
    settings = {"algorithm": "unizero", "env": SOKOBAN, "max_turns": 4}
    settings["env_kwargs"] = {"size": 6, "boxes": 1, "split_by": "room", "split": "train"}
    Path("run").mkdir()
    Path("run/config.json").write_text(json.dumps(settings))
    specs = select(agents=["run", "random"], overrides=["env_kwargs.size=7"]).cells
    assert [spec.env_kwargs for spec in specs] == [{"size": 7, "boxes": 1, "split_by": "room"}] * 2
