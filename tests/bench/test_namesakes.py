"""Files of one name in several folders: each has its own row or column, wherever the project is."""

import shutil
from pathlib import Path

import pytest

import pz_bench
from pz_bench import store
from pz_bench.cell import CellSpec
from pz_bench.report.content.names import column_namer, label_rows
from pz_bench.report.content.namesakes import tell_apart, with_folders

GAME = """
from pz_envs.textenv import Outcome, TextEnv

class Env(TextEnv):
    family = "door"

    def _start(self, seed, options):
        self._task_id = str(seed)
        return Outcome("Choose.", score=0.0)

    def _advance(self, command):
        won = command == {!r}
        return Outcome("Over.", score=float(won), terminated=True, success=won)
"""


def write(name, text):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(text)


def cell(identity=None, **values):
    spec = CellSpec(**{"algorithm": "random", "env": "pz/NumberLine-v0", **values})
    return store.CellResult(spec, identity=identity or {})


def test_agents_and_games_of_one_name_fill_a_table_also_after_a_move(tmp_path, monkeypatch):
    (tmp_path / "lab").mkdir()
    monkeypatch.chdir(tmp_path / "lab")
    for folder, word in ((".", "up"), ("new", "down")):
        write(f"{folder}/bot.py", f"def play(observation, info):\n    return {word!r}\n")
        write(f"games/{word}/env.py", GAME.format(word))
    games = ["./games/up/env.py:Env", "./games/down/env.py:Env"]
    row = {"algorithms": ["./bot.py", "./new/bot.py"], "environments": games, "episodes": 2}
    for place in ("lab", "moved"):
        if place == "moved":
            monkeypatch.chdir(shutil.move(tmp_path / "lab", tmp_path / place))
        results = pz_bench.run({"name": "n", "rows": [row]}, jobs=1, progress=False)
        assert {(s.row, s.column): s.value for s in results.to_frame().itertuples()} == {
            ("bot.py:play", "up/Env"): 1,
            ("bot.py:play", "down/Env"): 0,
            ("new/bot.py:play", "up/Env"): 0,
            ("new/bot.py:play", "down/Env"): 1,
        }
        assert sorted(results.compare("./new/bot.py:play", "./bot.py:play").difference) == [-1, 1]
    assert len(store.cell_folders(Path("runs"))) == 4


def test_two_copies_of_a_file_are_two_rows_and_one_measurement(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for folder in "ab":
        write(f"{folder}/bot.py", "def play(observation, info):\n    return '+'\n")
    row = {"algorithms": ["./a/bot.py", "./b/bot.py"], "environments": ["pz/NumberLine-v0"]}
    results = pz_bench.run({"name": "n", "rows": [row]}, jobs=2, progress=False)
    assert sorted(results.to_frame().row) == ["a/bot.py:play", "b/bot.py:play"]
    assert (len(store.cell_folders(Path("runs"))), results.problems) == (1, ())


@pytest.mark.parametrize(
    ("values", "labels"),
    [
        ({"algorithm": "external:python /p/{}/bot.js"}, None),
        (
            {"algorithm": "/p/{}/src/mine.py:A", "own_algorithm": True},
            ["a/src/mine.py:A", "b/src/mine.py:A"],
        ),
        (
            {"algorithm": "zeroshot", "model": "/p/{}/run/policy"},
            ["zeroshot · a/run", "zeroshot · b/run"],
        ),
        (
            {"algorithm": "grpo", "train": {"reward_function": "/p/{}/reward.py:f"}},
            ["grpo (reward_function=a/reward.py:f)", "grpo (reward_function=b/reward.py:f)"],
        ),
    ],
)
def test_a_row_has_the_folders_that_tell_it_from_its_namesake(values, labels):
    def fill(value, folder):
        if isinstance(value, dict):
            return {key: fill(item, folder) for key, item in value.items()}
        return value.format(folder) if isinstance(value, str) else value

    rows = label_rows(tell_apart([cell(**fill(values, folder)) for folder in "ab"]))
    assert len(rows) == 2
    assert labels in (None, [label for label, _ in rows])


def test_equal_data_in_two_places_is_one_column():
    def on(folder, content):
        identity = {"spec": {"env_kwargs": {"path": content}}}
        return cell(
            identity, env="pz_agents.data:Questions", env_kwargs={"path": folder + "/q.csv"}
        )

    cells = tell_apart([on("/old/easy", "1"), on("/new/easy", "1"), on("/new/hard", "2")])
    first, second, third = map(column_namer(cells), cells)
    assert first == second == "pz_agents.data:Questions (path=easy/q.csv)"
    assert third == "pz_agents.data:Questions (path=hard/q.csv)"


def test_a_cell_added_by_hand_replaces_its_namesake_only_if_that_file_is_gone(tmp_path):
    def suite(folder):
        spec = cell(algorithm=f"{tmp_path}/{folder}/bot.py:play").spec
        return store.Suite("s", cells=(store.SuiteCell(folder, spec, added=True),))

    assert [c.id for c in store.merge_suite(suite("a"), suite("b")).cells] == ["b"]
    write(tmp_path / "a" / "bot.py", "")
    assert [c.id for c in store.merge_suite(suite("a"), suite("b")).cells] == ["a", "b"]


LINE, BOXES = "pz/NumberLine-v0", "pz/Sokoban-v0"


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
