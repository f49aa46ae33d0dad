"""Cells on a user's own file of questions, and on a user's own trained model."""

import json
from dataclasses import replace
from pathlib import Path

import pytest
from old_cells import store_old_cell

from pz_agents.data import QUESTIONS_ENV
from pz_bench import cli, report, store
from pz_bench.cell import CellSpec, identity
from pz_bench.cli import main
from pz_bench.store.own_files import is_scored_on_training_data


@pytest.fixture(autouse=True)
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COLUMNS", "200")
    monkeypatch.setattr(report, "write", lambda board, out: [])  # plots take seconds


def write_questions(rows):
    path = Path("qa.csv").absolute()
    path.write_text("question,answer\n" + "".join(f"{n} + 1?,{n + 1}\n" for n in range(rows)))
    return str(path)


def test_data_scores_each_held_out_row_once(capsys):
    assert main(["run", "-a", "expert", "--data", write_questions(100)]) == 0
    out, err = capsys.readouterr()
    (cell,) = store.load(Path("runs"))
    tasks = {episode.task_id for episode in cell.episodes}
    assert 0 < len(tasks) == len(cell.episodes) < 30
    assert all(episode.success for episode in cell.episodes)
    assert f"qa.csv: {len(tasks)} of 100 rows are held out" in err
    assert "expert on Questions (qa.csv), seed 0" in out
    assert set(cell.data) == {"qa.csv", "split"}  # and none of pz's code


@pytest.mark.parametrize("options", [[], ["-n", "2"]])
def test_a_file_that_cannot_be_read_is_refused_before_anything_is_written(capsys, options):
    assert main(["run", "-a", "expert", "--data", "absent.csv", *options]) == cli.FAILED
    assert "absent.csv" in capsys.readouterr().err
    assert not Path("runs").exists()


@pytest.mark.parametrize(
    ("algorithm", "rows", "kwargs", "seen"),
    [
        ("grpo", 100, {}, False),
        ("grpo", 2, {}, True),
        ("grpo", 100, {"split": "all"}, True),
        ("zeroshot", 2, {}, False),
    ],
)
def test_a_score_on_training_rows_is_known_as_such(algorithm, rows, kwargs, seen):
    kwargs = {"path": write_questions(rows), **kwargs}
    spec = CellSpec(algorithm=algorithm, env=QUESTIONS_ENV, model="tiny", env_kwargs=kwargs)
    assert is_scored_on_training_data(spec) == seen


@pytest.mark.parametrize(("rows", "tasks"), [(100, "bd5dc47"), (2, "")])
def test_an_old_cell_on_a_file_that_is_split_now_played_other_tasks(rows, tasks):
    lines = (json.dumps({"nums": [n, 1], "target": n + 1}) for n in range(2, 2 + rows))
    Path("puzzles.jsonl").write_text("\n".join(lines))
    spec = CellSpec(
        algorithm="random", env="pz/Countdown-v0", env_kwargs={"source": "puzzles.jsonl"}
    )
    new = store.CellResult(spec, identity=identity(spec))
    old_data = {"puzzles.jsonl": new.data["puzzles.jsonl"]}
    for data, expected in ((new.data, ""), (old_data, tasks)):
        store_old_cell(Path("cell"), replace(new, identity={**new.identity, "data": data}), 1)
        assert store.read_cell(Path("cell")).earlier_tasks == expected


def test_a_trained_model_has_the_name_of_its_run():
    spec = CellSpec(algorithm="zeroshot", env="pz/Countdown-v0", model="/home/runs/mine/policy")
    assert spec.title == "zeroshot mine on pz/Countdown-v0, seed 0"
