"""Tables and bills of a game with several attempts."""

import csv
import json
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from pz_bench import report, store
from pz_bench.cell import CellSpec
from pz_bench.cli import main
from pz_bench.runner.bill_range import measure_bill
from pz_bench.runner.game_probe import probe_game

pytestmark = pytest.mark.usefixtures("no_plots")

LOCK, READER = "pz/Lock-v0", "tests.agents.rollout.test_attempt_scores:Reader"


@pytest.mark.slow
def test_table_shows_each_attempt_and_keeps_other_numbers_of_them_apart(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[2]))
    monkeypatch.chdir(tmp_path)
    row = {"environments": [LOCK], "episodes": "all", "algorithms": [READER]}
    rows = [
        row | {"label": "three", "env_kwargs": {"attempts": 3}},
        row | {"label": "two", "env_kwargs": {"attempts": 2}},
    ]
    Path("t.yaml").write_text(yaml.safe_dump({"name": "t", "seeds": [0], "rows": rows}))
    assert main(["run", "--matrix", "t.yaml", "-j", "1"]) == 0
    lines = [
        line
        for line in csv.DictReader(Path("leaderboards/t.csv").read_text().splitlines())
        if line["episodes"]
    ]
    three = {
        line["column"].partition(": ")[2]: round(float(line["value"]), 3)
        for line in lines
        if line["label"] == "three"
    }
    assert 0.111 <= three.pop("No memory, 2") <= three.pop("No memory, 3") < 1 / 3
    assert three == {"": 1.0, "Within 1": 0.111, "Within 2": 1.0}
    assert not any(line["reward"] for line in lines if ": " in line["column"])
    assert all(line["low"] and line["high"] for line in lines)
    columns = [{line["column"] for line in lines if line["label"] == n} for n in ("two", "three")]
    assert columns[0].isdisjoint(columns[1])
    assert not json.loads(Path("leaderboards/t.json").read_text())["comparisons"]
    for folder in store.cell_folders(Path("runs")):
        store.write_cell(folder, replace(store.read_cell(folder), release="0.13.0"))
    table = report.as_csv(report.load(Path("runs"), "t"))
    assert ("Within 2" in table, "No memory" in table) == (True, False)


@pytest.mark.slow
def test_game_that_is_scored_by_returns_shows_its_wins_by_attempt(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    row = {"environments": ["FrozenLake-v1"], "episodes": 40, "algorithms": ["random"]}
    row["env_kwargs"] = {"attempts": 3, "render_mode": "ansi"}
    Path("t.yaml").write_text(yaml.safe_dump({"name": "t", "seeds": [0], "rows": [row]}))
    assert main(["run", "--matrix", "t.yaml", "-j", "1"]) == 0
    lines = csv.DictReader(Path("leaderboards/t.csv").read_text().splitlines())
    (second,) = (line for line in lines if line["column"].endswith("Within 2"))
    assert second["metric"] == "success"
    assert float(second["value"]) > 0


@pytest.mark.parametrize(("algorithm", "reflections"), [("zeroshot", 0), ("reflexion", 5)])
def test_highest_bill_has_all_attempts_and_their_control(algorithm, reflections):
    def count_requests(name, kwargs):
        spec = CellSpec(algorithm=name, env=LOCK, model="openai:m", env_kwargs=kwargs, max_turns=2)
        return measure_bill(spec, probe_game(LOCK, json.dumps(kwargs), 2)).high.requests

    per_attempt = count_requests("zeroshot", {})
    expected = 8 * per_attempt + reflections * per_attempt / 2
    assert count_requests(algorithm, {"attempts": 3}) == pytest.approx(expected, abs=3)
