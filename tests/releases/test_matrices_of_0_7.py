"""Matrices take the overrides, stores and nodes of 0.7.0, and tables keep their keys."""

from dataclasses import replace

import pytest

from pz_bench import store
from pz_bench._legacy import matrices
from pz_bench.cell import CellSpec, identity
from pz_bench.matrix import label_cells, load_matrix
from pz_bench.matrix.selection import read_options
from pz_bench.runner.node_needs import CellNeeds
from pz_bench.scores.eligibility import list_reasons
from pz_bench.store.merge import merge


def select(matrix, *overrides, suite=None, runs=None):
    return read_options(
        matrix=matrix, agents=None, envs=None, data=None, episodes="2", models=None, seeds="0",
        overrides=overrides, suite=suite, prices=None, runs=runs,
    )  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize(
    ("matrix", "override", "is_old"),
    [
        ("grid", "rows.6.train.steps=2", False),
        ("grid", "rows.0.train.preset=cpu", True),
        ("quickstart", "rows.7.train.root.mode=mix", True),
    ],
)
def test_override_gets_the_newest_matrix_that_takes_it(matrix, override, is_old, caplog):
    selection = select(matrix, override)
    assert label_cells(selection.matrix)
    assert selection.is_old == is_old == (f"{matrix} of 0.7.0" in caplog.text)


def test_wrong_override_gets_no_fallback():
    assert matrices.find_fallback("grid", ["rows.0.max_turn=5"]) is None


def test_named_suite_keeps_its_grid(tmp_path):
    spec = CellSpec(algorithm="random", env="pz/Math-v0")
    folder = store.create_cell(tmp_path, spec, identity(spec))
    store.write_cell(folder, replace(store.read_cell(folder), release="0.7.0"))
    suite = store.Suite("mine", cells=(store.SuiteCell(folder.name, spec),))
    for source, is_old in ((matrices.FILES["grid"], True), ("grid", False)):
        kwargs = load_matrix(source).rows[1].env_kwargs
        zork = CellSpec(algorithm="random", env="pz/Zork1-v0", env_kwargs=kwargs)
        store.write_suite(tmp_path, replace(suite, unselected=(zork,)))
        assert select("grid", suite="mine", runs=tmp_path).is_old == is_old


@pytest.mark.parametrize("order", [("old", "today"), ("today", "old")])
def test_merge_keeps_the_two_grids_apart(order, tmp_path):
    suites, runs = {}, tmp_path / "runs"
    for seed, (name, source) in enumerate([("old", matrices.FILES["grid"]), ("today", "grid")]):
        matrix = load_matrix(source)
        spec = CellSpec(algorithm="random", env="pz/Math-v0", seed=seed)
        zork = CellSpec(algorithm="random", env="pz/Zork1-v0", env_kwargs=matrix.rows[1].env_kwargs)
        cell = store.SuiteCell(store.create_cell(tmp_path / name, spec, identity(spec)).name, spec)
        suites[name] = store.Suite("grid", matrix.title, (cell,), (zork,))
        store.write_suite(tmp_path / name, suites[name])
    for name in order * 2:
        merge(runs, tmp_path / name)
    assert store.read_suite(runs, "grid") == suites["today"]
    assert store.read_suite(runs, "grid-0.7.0").cells == suites["old"].cells
    assert matrices.find_old_grid(runs, "grid-0.7.0")
    assert not matrices.find_old_grid(runs, "grid")


@pytest.mark.parametrize(("steps", "is_ranked"), [(10, True), (20, False)])
def test_seeds_are_compared_by_their_resolved_training(steps, is_ranked):
    cells = [
        store.CellResult(
            CellSpec(algorithm="grpo", model="mini", env="pz/Math-v0", seed=seed, train=given),
            identity={"spec": {"train": {"seed": seed, "steps": resolved}}},
        )
        for seed, given, resolved in [(0, {"preset": "grid"}, 10), (1, {"steps": steps}, steps)]
    ]
    reasons = list_reasons(cells, [0, 1], {})
    assert ("the seeds were run with different settings" not in reasons) == is_ranked


def test_priorzero_keeps_the_column_keys_of_its_csv():
    labels = {row.column_label for row in load_matrix("priorzero").rows}
    assert {f"{game} (the prior knows it)" for game in ("Temple", "Balances", "Murdac")} <= labels


def test_node_without_a_key_gets_only_a_warning(tmp_path, monkeypatch):
    monkeypatch.setenv("MY_KEY", "secret")
    monkeypatch.delattr("socket.getaddrinfo")  # no server is asked
    model = "openai:m@https://server.invalid/v1?key_env=MY_KEY"
    spec = {"algorithm": "zeroshot", "env": "pz/NumberLine-v0", "model": model}
    facts = CellNeeds([spec], str(tmp_path), str(tmp_path)).describe()
    assert not facts["the key MY_KEY"].is_required
