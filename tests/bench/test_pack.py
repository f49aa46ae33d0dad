"""A store of scores gives the same table, and is merged, extended and viewed like any other."""

import io
import json
import shutil
import tarfile
from dataclasses import replace
from pathlib import Path

import pytest

from pz_bench import report, store
from pz_bench.cli import main
from pz_bench.store.merge import merge
from pz_bench.store.pack import _RelativePaths, pack, unpack
from pz_envs.errors import DataError


def run(folder, runs, seeds):
    words = ["run", "-a", str(folder / "mine.py"), "-e", "pz/NumberLine-v0", "-n", "6"]
    words += ["--out", str(folder / "leaderboards")]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(report, "write", lambda board, out: [])  # plots take seconds
        assert main([*words, "--suite", "s", "--seeds", seeds, "--runs", str(runs)]) == 0


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    folder = tmp_path_factory.mktemp("project")
    (folder / "mine.py").write_text("def up(observation, info):\n    return '+'\n")
    run(folder, folder / "runs", "0,1")
    words = ["pack", str(folder / "s.tar.xz"), "--runs", str(folder / "runs")]
    assert main([*words, "--transcripts", "2"]) == 0
    return folder


@pytest.fixture
def whole(project, tmp_path):
    return Path(shutil.copytree(project / "runs", tmp_path / "whole"))


@pytest.fixture
def scores(project, tmp_path):
    assert main(["merge", str(project / "s.tar.xz"), "--runs", str(tmp_path / "scores")]) == 0
    return tmp_path / "scores"


def transcripts(runs):
    cells = sorted(store.load(runs), key=lambda cell: cell.spec.seed)
    return [[e for e in cell.episodes if not e.scores_only] for cell in cells]


def test_a_store_of_scores_is_sound_and_gives_the_same_table(whole, scores):
    assert store.verify(scores) == []
    first, second = transcripts(scores)
    assert (sorted(episode.success for episode in first), second) == ([False, True], [])
    assert report.as_csv(report.load(scores, "s")) == report.as_csv(report.load(whole, "s"))


def test_an_archive_is_reproducible_and_holds_no_absolute_path(project, scores):
    packed = (project / "s.tar.xz").read_bytes()
    assert pack(project / "runs", transcripts=2) == packed == pack(scores, transcripts=2)
    assert str(project) in (project / "runs/suites/s.json").read_text().replace("\\\\", "\\")
    assert not any(project.name in path.read_text() for path in scores.rglob("*.json*"))


def test_paths_outside_the_project_stay_distinct_and_other_texts_stay(tmp_path, monkeypatch):
    monkeypatch.setattr(Path, "home", lambda: tmp_path / "home")
    paths = _RelativePaths(tmp_path / "project" / "runs")
    texts = ["https://host/v1/x", "/v1/completions", "pz/Zork1-v0", "3 / 4"]
    assert paths.rewrite(texts) == texts
    named = [f"vllm:{tmp_path / name / 'run' / 'policy'}" for name in ("a", "b", "a")]
    assert paths.rewrite(named) == ["vllm:./run/policy", "vllm:./b/run/policy", "vllm:./run/policy"]


def test_a_merge_in_either_direction_keeps_every_transcript(project, whole, scores):
    before = transcripts(whole)
    assert len(merge(whole, scores).equal) == len(merge(scores, whole).replaced) == 2
    assert transcripts(whole) == transcripts(scores) == before
    assert store.verify(scores) == []


@pytest.mark.parametrize("agrees", [True, False])
def test_scores_finish_a_partial_cell_only_if_its_transcripts_can_stay(whole, scores, agrees):
    folder = next(whole / cell.id for cell in store.load(whole) if cell.spec.seed == 1)
    played = replace(store.read_episodes(folder)[0], **({} if agrees else {"turns": 99}))
    store.reopen_cell(folder)
    (folder / store.EPISODES).write_text(store.to_line(played))
    store.policy_folder(folder, best=True).mkdir(parents=True)
    merged = merge(whole, scores)
    assert (merged.replaced if agrees else merged.conflicts) == (folder.name,)
    episodes = store.read_episodes(folder)
    assert (episodes[0], len(episodes)) == (played, 6 if agrees else 1)
    assert store.has_trained(folder)
    assert store.verify(whole) == []


def test_another_seed_is_added_and_packed_cells_are_not_measured_again(project, scores):
    run(project, scores, "0,1,2")
    assert [len(episodes) for episodes in transcripts(scores)] == [2, 0, 6]
    assert len(store.read_suite(scores, "s").cells) == 3


def test_the_viewer_says_where_a_transcript_was_left_out(scores, tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "200")
    first, second = (cell.id for cell in sorted(store.load(scores), key=lambda c: c.spec.seed))

    def view(*words):
        capsys.readouterr()
        assert main(["view", *words, "--runs", str(scores)]) == 0
        return capsys.readouterr().out

    assert "turn 0" in view(f"{first}:0")
    assert "only the scores of this episode" in view(f"{second}:0")
    assert f"Episodes with a transcript: {first[:6]}:0" in view(first)
    assert all(episode["scores_only"] for episode in json.loads(view(second, "--json"))["episodes"])
    view(second, "--html", str(tmp_path / "page.html"))
    assert "only the scores of this episode" in (tmp_path / "page.html").read_text("utf-8")
    view(second, "--inspect", str(tmp_path / "log.json"))
    assert len(json.loads((tmp_path / "log.json").read_bytes())["samples"]) == 6


def test_a_damaged_store_is_not_packed(whole):
    with (store.cell_folders(whole)[0] / store.EPISODES).open("a") as file:
        file.write(" ")
    with pytest.raises(DataError, match="sha256"):
        pack(whole)


def test_a_bad_archive_is_refused_and_nothing_is_copied(project, tmp_path):
    archive = tmp_path / "bad.tar.xz"
    archive.write_bytes((project / "s.tar.xz").read_bytes()[:-200])
    with pytest.raises(DataError, match="cannot be unpacked"):
        merge(tmp_path / "runs", archive)
    with tarfile.open(archive, "w:xz") as members:
        members.addfile(tarfile.TarInfo("../outside"), io.BytesIO())
    with pytest.raises(DataError, match="outside its store"):
        unpack(archive, tmp_path / "runs")
    assert list(tmp_path.iterdir()) == [archive]
