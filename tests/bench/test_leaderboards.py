"""The committed tables have the numbers of their stores, and `report --check` says what differs."""

from __future__ import annotations

import csv
import io
import json
import re
import runpy
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from matplotlib.image import imsave

from pz_bench import report, store
from pz_bench.matrix import load_matrix
from pz_bench.report._check import number_differences
from pz_bench.report.content.answer import FIGURE
from pz_bench.report.content.cells import score_cell
from pz_bench.store.pack import unpack
from pz_envs._formats import NewerFormatError

ROOT = Path(__file__).parents[2]
LEADERBOARDS = ROOT / "leaderboards"
TOOL = runpy.run_path(str(ROOT / "tools" / "leaderboards.py"))
RESULTS = TOOL["RESULTS"]
find_folder = RESULTS["find_folder"]
SUITES = TOOL["suites"]()


def test_the_repository_keeps_stores_tables_and_the_pictures_they_show():
    kept = {LEADERBOARDS / f"{suite}.tar.xz" for suite in SUITES}
    for suite in SUITES:
        folder = find_folder(suite)
        pictures = re.findall(r"!\[.*?\]\((.*?)\)", (folder / f"{suite}.md").read_text("utf-8"))
        kept.update(folder / f"{suite}.{kind}" for kind in ("md", "csv", "json"))
        kept.update(folder / name for name in (*pictures, "README.md"))
    assert kept <= set(LEADERBOARDS.rglob("*"))
    if not (ROOT / ".git").exists() or shutil.which("git") is None:
        pytest.skip("only git knows which other files are committed")
    listed = subprocess.check_output(["git", "ls-files"], cwd=LEADERBOARDS, text=True)
    assert {LEADERBOARDS / name for name in listed.split()} <= kept


def test_the_pages_that_quote_results_have_those_of_the_committed_tables():
    for path, text in RESULTS["pages"]().items():
        assert path.read_text("utf-8") == text, "run: python tools/results.py"
        links = re.findall(r"\]\(([\w./-]+)[#)]", text)
        assert [link for link in links if not (path.parent / link).exists()] == []


def test_every_table_but_the_demonstration_answers_a_question():
    asked = {entry["suite"] for entry in RESULTS["LIST"]["questions"]}
    assert asked == {*SUITES} - {"quickstart"}


def test_releases_of_a_table_are_in_numeric_order():
    board = replace(RESULTS["read_board"]("grid"), versions={"pz-bench": ("0.10.0", "0.9.0")})
    assert RESULTS["write_releases"](board) == "pz 0.9.0 to 0.10.0"


def test_a_question_gets_the_strongest_control_also_if_it_names_a_weaker_one():
    board = RESULTS["read_board"]("grid")
    column = next(column for column in board.environments if column.short == "Countdown")
    entry = {"row": "priorzero", "controls": {"grpo": "GRPO"}}
    assert RESULTS["find_strongest"](entry, board, column).label == "hand rule"
    with pytest.raises(ValueError, match="gpro"):
        RESULTS["find_strongest"](entry | {"controls": {"gpro": ""}}, board, column)


@pytest.mark.sweep
@pytest.mark.parametrize("suite", SUITES)
def test_a_committed_store_gives_its_committed_files(suite, tmp_path):
    unpack(LEADERBOARDS / f"{suite}.tar.xz", tmp_path)
    assert report.differences(tmp_path, [suite], find_folder(suite)) == []


def test_no_published_file_is_above_5_megabytes():
    assert [path.name for path in LEADERBOARDS.rglob("*") if path.stat().st_size > 5e6] == []


def test_from_rewards_keeps_no_human_goal(tmp_path):
    unpack(LEADERBOARDS / "from-rewards.tar.xz", tmp_path)
    cells = store.read_suite(tmp_path, "from-rewards").cells
    human = [cell.id for cell in cells if cell.spec.env_kwargs.get("goals") == "human"]
    episodes = [episode for name in human for episode in store.read_episodes(tmp_path / name)]
    assert {(episode.scores_only, episode.instruction) for episode in episodes} == {(True, "")}


def csv_values(text):
    lines = csv.DictReader(io.StringIO(text))
    return {(line["label"], line["environment"]): line["value"] for line in lines}


@pytest.mark.parametrize("suite", SUITES)
def test_a_committed_table_has_the_numbers_of_its_store(suite, tmp_path):
    unpack(LEADERBOARDS / f"{suite}.tar.xz", tmp_path)
    assert store.verify(tmp_path) == []
    stored = store.read_suite(tmp_path, suite)
    assert stored == TOOL["with_layout"](stored)
    board = report.load(tmp_path, suite)
    written = {
        k: (find_folder(suite) / f"{suite}.{k}").read_text("utf-8") for k in ("md", "csv", "json")
    }
    assert number_differences(json.loads(written["json"]), json.loads(report.as_json(board))) == []
    assert csv_values(written["csv"]) == csv_values(report.as_csv(board))
    assert (board.answer_problem, bool(board.question)) == ("", True)
    assert json.loads(written["json"])["answer"] == board.answer
    page = re.sub("</?sub>", "", written["md"]).replace("&nbsp;", " ")
    for row in board.rows:
        for score in row.scores:
            if score.value is not None:
                assert score_cell(row, board.column(score.environment)).text in page


@pytest.mark.parametrize("suite", SUITES)
def test_an_answer_takes_its_scores_from_the_results(suite):
    matrix = load_matrix(suite)
    prose = FIGURE.sub("", f"{matrix.question} {matrix.answer}")
    assert not re.search(r"\d\.\d|\d %", prose), "write scores as {ROW @ COLUMN}"


@pytest.fixture
def written(make_cell, tmp_path, monkeypatch):
    """Return a board whose kept files are in `tmp_path`, as if the store gave it."""
    board = report.build([make_cell("a.py:A", "pz/Countdown-v0", [1, 0, 0, 0])], "s")
    contents = {"s.md": b"page", "s.json": report.as_json(board).encode(), "s.html": b"page"}
    monkeypatch.setattr(report, "load", lambda runs, suite: board)
    monkeypatch.setattr(report, "files", lambda *_: contents)
    for name in ("s.md", "s.json"):
        (tmp_path / name).write_bytes(contents[name])
    return board


def rewrite(folder, version, value=0.25):
    values = json.loads((folder / "s.json").read_bytes())
    del values["format_version"]
    values["rows"][0]["scores"][0]["value"] = value
    (folder / "s.json").write_text(json.dumps(values | version))


def test_a_page_that_the_store_can_make_need_not_be_there(written, tmp_path):
    assert report.differences(tmp_path, ["s"], tmp_path) == []
    (tmp_path / "s.html").write_text("old")
    (problem,) = report.differences(tmp_path, ["s"], tmp_path)
    assert "s.html is not what the store gives" in problem


@pytest.mark.parametrize(
    ("value", "words"),
    [
        (0.25, "All its numbers are the same."),
        (0.5, "a.py:A on pz/Countdown-v0: value was 0.5, and is 0.25"),
    ],
)
def test_the_check_says_how_an_earlier_release_s_table_differs(written, tmp_path, value, words):
    rewrite(tmp_path, {}, value)
    (problem,) = report.differences(tmp_path, ["s"], tmp_path)
    assert f"written by an earlier release, with another layout.\n  {words}\n  Write it" in problem


def test_a_later_release_s_table_is_refused_and_stays(written, tmp_path):
    rewrite(tmp_path, {"format_version": 99})
    before = (tmp_path / "s.json").read_bytes()
    with pytest.raises(NewerFormatError, match="format version 99"):
        report.write(written, tmp_path)
    with pytest.raises(NewerFormatError):
        report.differences(tmp_path, ["s"], tmp_path)
    assert (tmp_path / "s.json").read_bytes() == before


@pytest.mark.parametrize(("pixels", "length", "same"), [(3, None, 1), (30, None, 0), (0, 60, 0)])
def test_a_png_may_differ_in_a_few_pixels_only(pixels, length, same, tmp_path, monkeypatch):
    path, picture = tmp_path / "plot.png", np.ones((300, 300, 3))
    imsave(path, picture)
    drawn = {path.name: path.read_bytes()}
    monkeypatch.setattr(report, "load", lambda runs, suite: None)
    monkeypatch.setattr(report, "files", lambda *_: drawn)
    picture[0, :pixels] = 0
    imsave(path, picture)
    path.write_bytes(path.read_bytes()[:length])
    assert (report.differences(tmp_path, ["suite"], tmp_path) == []) == same
