"""Programs of release 0.3.0 that 0.4.0 broke work again."""

import builtins
import json
import runpy
import shutil
import sys
from pathlib import Path

import pytest

from pz_agents.commands.train_options import choose_settings
from pz_agents.models import tiny_folder
from pz_agents.policy_records.play import PlayRecord, write_play_record
from pz_agents.training import run
from pz_agents.training.resuming import check_stored, keep_stored_values
from pz_bench import store
from pz_bench.cell import CellSpec
from pz_bench.report.content.namesakes import tell_apart, with_folders
from pz_envs.catalog import load_object

ROOT = Path(__file__).parents[2]
LINE, BOXES = "pz/NumberLine-v0", "pz/Sokoban-v0"


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_a_users_file_sees_added_and_patched_built_ins(monkeypatch):
    Path("asks.py").write_text(
        "import copy\ndef ask():\n    return _(input()), list(copy.copy(iter([len('ab')])))\n"
    )
    ask = load_object("./asks.py:ask")
    monkeypatch.setattr(builtins, "_", str.upper, raising=False)
    monkeypatch.setattr(builtins, "input", lambda: "yes")
    assert ask() == ("YES", [2])


def test_a_test_file_of_the_same_name_gets_the_runs_columns_if_it_has_them():
    rows = {"train": {"q1": "a", "a1": "b"}, "test": {"Q1": "c", "a1": "d"}, "other": {"x": "e"}}
    for folder, row in rows.items():
        Path(folder).mkdir()
        Path(folder, "rows.jsonl").write_text(json.dumps(row))
    columns = {"input": "q1", "output": "a1"}
    record = PlayRecord(files={"train/rows.jsonl": columns})
    assert [record.file_kwargs(f"{folder}/rows.jsonl") for folder in rows] == [columns, columns, {}]


def test_a_script_resumes_a_run_that_took_nothing_from_its_models_record(caplog):
    shutil.copytree(tiny_folder(), "start")
    values = {"env": LINE, "model": "start", "steps": 2}
    began = run.settings_of(values)
    run.write_settings(Path("run"), began)
    play = {LINE: {"max_turns": 3, "env_kwargs": {"max_position": 9}}}
    write_play_record(Path("start"), PlayRecord(choose=True, temperature=0.5, environments=play))
    today = run.settings_of(values)
    assert (today.choose, today.max_turns, today.env_kwargs) == (True, 3, {"max_position": 9})
    resumed = keep_stored_values(today, Path("run"), "auto")
    check_stored(Path("run/config.json"), resumed, Path("run"))
    assert resumed.resolved() == began.resolved()
    assert "`choose`" in caplog.text


@pytest.mark.parametrize("algorithm", ["grpo", "graph"])
def test_a_run_that_took_the_last_of_two_envs_goes_on_with_it(algorithm):
    def choose(*envs, **options):
        given = {"algorithm": algorithm, "steps": 2, "data": [], "config": None, "settings": []}
        return choose_settings(given | {"env": envs, **options}, Path("run"))[0]

    run.write_settings(Path("run"), began := choose(LINE))
    assert choose(BOXES, LINE) == began
    if algorithm == "grpo":
        assert choose(BOXES, LINE, resume="never").env == BOXES


def test_none_beside_a_named_preset_turns_off_the_matching_ones():
    values = {"env": "pz/ALFWorld-v0", "model": "mini", "steps": 2}
    assert "mini" in run.settings_of(values | {"preset": "quick"}).preset
    assert run.settings_of(values | {"preset": "quick,none"}).preset == "quick"


def test_only_objects_and_recipes_of_one_name_are_shown_with_their_folders():
    names = [
        f"/p/code/{digit * 16}/exp.py:{name}" for digit, name in zip("abc", "fgg", strict=True)
    ]
    models = [f"recipe:/p/{folder}/recipe.yaml" for folder in ("wide", "deep", "deep")]
    cells = tell_apart(
        [
            store.CellResult(CellSpec(algorithm=name, env=LINE, model=model))
            for name, model in zip(names, models, strict=True)
        ]
    )
    rows = [with_folders(cell, cell.spec.player, cell.spec.algorithm) for cell in cells]
    assert rows == ["exp.py:f", "bbbbbb/exp.py:g", "cccccc/exp.py:g"]
    shown = [with_folders(cell, "recipe:recipe.yaml", cell.spec.model) for cell in cells[:2]]
    assert shown == ["recipe:wide/recipe.yaml", "recipe:deep/recipe.yaml"]


def test_the_packing_tool_writes_a_suites_archive(monkeypatch):
    shutil.copytree(Path(__file__).parent / "cells" / "0f67a45", "store")
    monkeypatch.setattr(sys, "argv", ["pack.py", "mine", "store", "out"])
    runpy.run_path(str(ROOT / "tools" / "pack.py"), run_name="__main__")
    assert Path("out/mine.tar.xz").stat().st_size
