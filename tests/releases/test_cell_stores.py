"""Stores written by earlier releases open whole, and files of a later release are refused."""

import json
import pickle
import shutil
from pathlib import Path

import pytest
from stored_samples import list_formats

import pz_bench
from pz_bench import report, store
from pz_bench.cli import main
from pz_bench.report.content.board import Row
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION, NewerFormatError
from pz_envs._version import VERSION
from pz_envs.errors import DataError

SAMPLES = Path(__file__).parent / "cells"
AGENT = 'def up(observation, info):\n    return "+"\n'
MATRIX = """
name: mine
defaults: {episodes: 3, max_turns: 4}
rows:
  - {algorithms: [random, "./mine.py:up"], environments: [pz/NumberLine-v0]}
"""
RUN = ["run", "--matrix", "mine.yaml"]
PLAN = ["plan", "--matrix", "mine.yaml"]


@pytest.fixture
def open_sample(tmp_path, monkeypatch):
    """Return a function that copies a release's store beside the matrix that it was made of."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COLUMNS", "200")
    monkeypatch.setattr(report, "write", lambda board, out: [])  # plots take seconds
    (tmp_path / "mine.py").write_text(AGENT)
    (tmp_path / "mine.yaml").write_text(MATRIX)
    return lambda release: Path(shutil.copytree(SAMPLES / release, tmp_path / "runs"))


def files_in(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def listed(runs):
    return [cell.id for cell in store.read_suite(runs, "mine").cells]


@pytest.mark.parametrize(
    ("release", "version"),
    [("bd5dc47", "0.1.0"), ("707f390", "0.2.0"), ("0f67a45", "0.3.0")]
    + [(name, f"0.{name.removeprefix('format-')}.0") for name in list_formats("envs")],
)
def test_finished_cells_are_not_measured_again(open_sample, capsys, release, version):
    runs = open_sample(release)
    ids = listed(runs)
    before = [files_in(runs / name) for name in ids]
    assert main(RUN) == 0
    assert "nothing to do: 2 of 2 cells are done" in capsys.readouterr().out
    assert listed(runs) == ids
    assert [files_in(runs / name) for name in ids] == before
    assert store.read_cell(runs / ids[0]).versions["pz-bench"] == version


def test_an_unselected_cell_whose_id_is_no_longer_the_matrixs_is_not_ranked(open_sample):
    def read_statuses():
        board = pz_bench.load("mine", runs="runs").board
        return {row.label: row.scores[0].status for row in board.rows}

    open_sample("0f67a45")
    assert main(RUN) == main([*RUN, "-a", "random"]) == 0
    assert set(read_statuses().values()) == {"ranked"}
    Path("mine.py").write_text(AGENT.replace("+", "-"))
    assert main([*RUN, "-a", "random"]) == 0
    assert read_statuses()["mine.py:up"] == "unranked"
    Path("mine.py").write_text(AGENT)
    assert main(RUN) == 0
    assert read_statuses()["mine.py:up"] == "ranked"


def test_cells_of_85e0d64_stay_in_their_table_beside_the_new_ones(open_sample, capsys):
    runs = open_sample("85e0d64")
    old = listed(runs)
    assert main(PLAN) == 0
    assert "seed 0 and 1 more: release 85e0d64 played other tasks" in (capsys.readouterr().err)
    assert main(RUN) == 0
    assert "to be measured again" in capsys.readouterr().err
    assert main(RUN) == 0
    assert "to be measured again" not in capsys.readouterr().err
    *new, first, second = listed(runs)
    assert (len(new), [first, second]) == (2, old)
    assert main(["status", "--json"]) == 0
    marks = {cell["id"]: cell["mark"] for cell in json.loads(capsys.readouterr().out)["cells"]}
    assert marks == dict.fromkeys(new, "") | dict.fromkeys(old, "old tasks")
    assert main(["status"]) == 0
    assert capsys.readouterr().out.count("seed 0 [old tasks]") == 2

    folder = runs / new[0]
    assert store.read_cell(folder).versions["pz-bench"] == VERSION
    texts = [(folder / store.CELL).read_text(), (runs / "suites" / "mine.json").read_text()]
    texts += (folder / store.EPISODES).read_text().splitlines()
    assert [json.loads(text)[FORMAT_KEY] for text in texts] == [FORMAT_VERSION] * 5


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        (["-n", "5"], "`episodes` was 3 and is 5"),
        (["--set", "env_kwargs.max_position=9"], "`env_kwargs.max_position` was not set and is 9"),
        (["--fresh", "all"], "--fresh names it"),
        (["--seeds", "1"], None),
    ],
)
def test_a_plan_says_why_a_finished_cell_is_measured_again(open_sample, capsys, options, cause):
    open_sample("bd5dc47")
    assert main([*PLAN, *options, "--json"]) == 0
    cells = json.loads(capsys.readouterr().out)["cells"]
    assert [(cell["state"], cell["changed"]) for cell in cells] == [("owed", cause)] * 2


def test_an_edited_agent_is_named_as_the_cause_and_its_old_cell_is_marked(open_sample, capsys):
    open_sample("bd5dc47")
    Path("mine.py").write_text(AGENT.replace("+", "-"))
    assert main(RUN) == 0
    assert "mine.py:up on pz/NumberLine-v0, seed 0: the agent's code" in capsys.readouterr().err
    assert main(["status"]) == 0
    assert capsys.readouterr().out.count("seed 0 [in no table]") == 1


@pytest.mark.parametrize("pattern", ["*/cell.json", "suites/mine.json", "*/episodes.jsonl"])
def test_a_newer_file_is_refused_by_name_and_nothing_changes(open_sample, capsys, pattern):
    runs = open_sample("bd5dc47")
    shutil.copytree(SAMPLES / "bd5dc47", "other")
    path = next(runs.glob(pattern))
    *before, last = path.read_text().splitlines() if path.suffix == ".jsonl" else [path.read_text()]
    newer = json.loads(last) | {FORMAT_KEY: FORMAT_VERSION + 1, "unknown": 1}
    path.write_text("\n".join([*before, json.dumps(newer), ""]))
    files = files_in(runs)
    for words in (
        PLAN,
        RUN,
        [*RUN, "--fresh", "all"],
        [*RUN, "-n", "4"],
        ["status"],
        ["report"],
        ["merge", "other"],
    ):
        assert main(words) == 1, words
        message = capsys.readouterr().err
        assert str(path.relative_to(Path.cwd())) in message, words
        assert f"format version {FORMAT_VERSION + 1}" in message
        assert "rm -r" not in message
    assert files_in(runs) == files


def test_a_newer_last_episode_is_not_dropped_as_a_torn_line(open_sample):
    folder = store.cell_folders(open_sample("bd5dc47"))[0]
    with open(folder / store.EPISODES, "a") as file:
        file.write(json.dumps({FORMAT_KEY: FORMAT_VERSION + 1}) + "\n")
    files = files_in(folder)
    with pytest.raises(NewerFormatError, match="line 4"):
        store.EpisodeLog(folder)
    assert files_in(folder) == files


def test_a_pickled_cell_keeps_its_fields():
    cell = store.read_result(store.cell_folders(SAMPLES / "format-12")[0])
    assert pickle.loads(pickle.dumps(cell)) == cell


@pytest.mark.parametrize(("kind", "field_count"), [(store.CellResult, 43), (Row, 31)])
def test_results_that_0_12_pickled_are_refused(kind, field_count):
    with pytest.raises(DataError, match="Another release"):
        kind.__new__(kind).__setstate__([None] * field_count)
