"""`pz-bench add`, on a small table that is measured and packed here."""

import json
import re
from dataclasses import replace
from pathlib import Path
from unittest import mock

import pytest

from pz_bench import report, store
from pz_bench.cell import CellSpec
from pz_bench.cli import main
from pz_bench.commands.adding import find_prompting
from pz_bench.matrix.loading import find_published_store
from pz_bench.matrix.published_table import Column, keep_other_rows, make_row, open_table
from pz_bench.report import plots
from pz_bench.report.drawings import reuse_drawings
from pz_bench.scores.comparisons import is_same_code
from pz_bench.store.sharing import SHARED
from pz_envs.files import is_taken

RUNS = Path("runs/published")
MATRIX = """
name: small
tables: [{title: Small, columns: [Line, Cards], rows: [random]}]
defaults: {episodes: 6, max_turns: 7}
rows:
  - {algorithms: [random], label: random, environments: [pz/NumberLine-v0], column_label: Line}
  - {algorithms: [random], label: random, environments: [pz/Blackjack-v0], column_label: Cards}
"""


@pytest.fixture(scope="module")
def archive(tmp_path_factory):
    folder = tmp_path_factory.mktemp("published")
    (folder / "small.yaml").write_text(MATRIX)
    runs = ["--runs", str(folder / "runs")]
    assert main(["run", "--matrix", str(folder / "small.yaml"), "--out", str(folder), *runs]) == 0
    assert main(["pack", str(folder / "small.tar.xz"), *runs]) == 0
    return folder / "small.tar.xz"


@pytest.fixture
def add(archive, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("pz_bench.report.plots.files", lambda *_: {})
    write_agent("0")

    def run(*words, code=0):
        capsys.readouterr()
        assert main(["add", *words, "--table", str(archive), "--json"]) == code
        return capsys.readouterr()

    return run


def write_agent(index):
    code = f"def mine(observation, info):\n    return info['admissible_commands'][{index}]\n"
    Path("mine.py").write_text(code)


def list_added():
    cells = store.read_suite(RUNS, "small").cells
    return sorted((cell.row_label, cell.column_label) for cell in cells if cell.added)


@pytest.mark.slow
def test_suite_is_written_under_its_lock(archive, tmp_path, monkeypatch):
    open_table(str(archive), tmp_path, replaces=True)
    lock, held = tmp_path / SHARED / "small.json.lock", []
    monkeypatch.setattr(store, "write_suite", lambda runs, suite: held.append(is_taken(lock)))
    open_table(str(archive), tmp_path, replaces=True)
    with keep_other_rows(tmp_path, "small", "mine", ()):
        pass
    assert held == [True] * 3


@pytest.mark.slow
def test_rows_with_earlier_seeds_keep_their_table(add):
    add("./mine.py")
    earlier = store.read_suite(RUNS, "small")
    Path("small.yaml").write_text(MATRIX + "seeds: [7]\n")
    assert main(["run", "--matrix", "small.yaml", "--runs", "next"]) == 0
    assert main(["pack", "next.tar.xz", "--runs", "next"]) == 0
    for _ in range(2):
        suite = open_table("next.tar.xz", RUNS, replaces=True)
    assert store.read_suite(RUNS, "small") == suite
    assert store.suite_names(RUNS) == ("small", "small-1")
    assert store.read_suite(RUNS, "small-1") == replace(earlier, name="small-1")


@pytest.mark.slow
def test_new_store_equals_a_merged_one(tmp_path):
    new, merged = tmp_path / "runs/new", tmp_path / "merged"
    merged.mkdir()
    suites = [open_table("from-rewards", runs, replaces=True) for runs in (new, merged)]
    assert suites[0] == suites[1]
    assert store.verify(new) == []
    assert store.load_suite(new, "from-rewards") == store.load_suite(merged, "from-rewards")
    assert list(new.parent.iterdir()) == [new]


@pytest.mark.slow
def test_row_is_paired_and_completed_later(add, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(Column, "has_same_data", lambda column: column.heading == "Line")
        printed = add("./mine.py")
    assert "1 of 2 columns can be measured as published: Line" in printed.err
    (line,) = json.loads(printed.out)["comparisons"]
    assert (line["row"], line["against"], line["short"]) == ("mine", "random", "Line")
    assert sum(cell.needs_all_columns for cell in store.load_suite(RUNS, "small")) == 1
    before = store.load(RUNS)
    add("./mine.py", "-e", "cards")
    (new,) = (cell for cell in store.load(RUNS) if cell not in before)
    assert (len(new.episodes), new.spec.max_turns) == (6, 7)
    assert list_added() == [("mine", "Cards"), ("mine", "Line")]
    assert "mine" in (RUNS / "leaderboards/small.md").read_text().partition("<details>")[0]


@pytest.mark.slow
def test_edit_replaces_the_row_unless_relabelled(add):
    add("./mine.py")
    write_agent("-1")
    assert "replaces 2 earlier results of the row `mine`" in add("./mine.py", "-e", "Line").err
    assert list_added() == [("mine", "Line")]
    write_agent("1 - 2")
    lines = json.loads(add("./mine.py", "-e", "Line", "--label", "v2").out)["comparisons"]
    assert {line["against"] for line in lines} == {"mine", "random"}
    Path("other.py").write_text(Path("mine.py").read_text())
    assert "`mine` is another player's" in add("./other.py", code=2).err


@pytest.mark.slow
@pytest.mark.parametrize("setting", ["agent_kwargs.say=x", "max_tokens=77"])
def test_other_settings_keep_the_earlier_row(add, setting):
    Path("mine.py").write_text("def mine(say='+'):\n    return lambda observation, info: say")
    add("./mine.py:mine", "-e", "Line")
    changed = ("./mine.py:mine", "-e", "Cards", "--set", setting)
    assert "stays as `mine (2)`" in add(*changed).err
    assert json.loads(add(*changed).out)["row"] == "mine"
    assert list_added() == [("mine", "Cards"), ("mine (2)", "Line")]
    assert "replaces" not in add("./mine.py:mine", "-e", "Cards").err
    assert list_added() == [("mine", "Cards"), ("mine", "Line"), ("mine (2)", "Cards")]


@pytest.mark.slow
def test_added_row_is_highlighted(add):
    page = RUNS / "leaderboards/small.html"
    add("first")
    highlighted = re.findall(r'class="label lead strong" data-sort="(\w+)', page.read_text())
    assert set(highlighted) == {"first"}


@pytest.mark.slow
def test_only_changed_plots_are_drawn(make_cell, tmp_path):
    trained = make_cell("grpo", "pz/NumberLine-v0", [1, 0], model="tiny")
    steps = {trained.id: [{"step": step, "success": step / 4} for step in (1, 2, 3)]}
    first, added = (make_cell(name, "pz/NumberLine-v0", [1, 1]) for name in ("a.py:A", "b.py:B"))
    for cells, figures in (([trained, first], 2), ([trained, first, added], 1)):
        board = report.build(cells, "s", training=steps)
        with (
            reuse_drawings(tmp_path, ""),
            mock.patch.object(plots, "_save", wraps=plots._save) as save,
        ):
            files = plots.files(board)
        assert save.call_count == figures
    assert files == plots.files(board)
    assert len(list(tmp_path.iterdir())) == len(files)


@pytest.mark.parametrize("revisions", [{}, {"agent": 0}])
def test_other_code_needs_a_correction(make_cell, revisions):
    cell = replace(make_cell("first", "pz/NumberLine-v0", [1]), release="0.8.0")
    published = replace(cell, code=("old",), revisions=revisions)
    added = replace(cell, code=("new",), needs_all_columns=True)
    assert is_same_code([added], [published]) == (not revisions)


def test_added_row_is_ranked_only_with_every_column(make_cell):
    envs = ("pz/NumberLine-v0", "pz/Blackjack-v0")
    published = [make_cell("a.py:A", env, [0] * 20) for env in envs]
    marks = {"row_label": "B", "needs_all_columns": True}
    added = [replace(make_cell("b.py:B", env, [1] * 20), **marks) for env in envs]
    for cells, ranks in (
        (added[:1], [("a.py:A", 1), ("B", None)]),
        (added, [("B", 1), ("a.py:A", 2)]),
    ):
        rows = report.build([*published, *cells], "s").rows
        assert [(row.label, row.rank) for row in rows] == ranks


def test_labelled_row_of_run_needs_no_further_column(tmp_path):
    spec = CellSpec(algorithm="explore", env="pz/NumberLine-v0")
    cell = store.SuiteCell(spec.id, spec, added=True, row_label="mine")
    store.write_suite(tmp_path, store.Suite("s", cells=(cell,)))
    assert [cell.needs_all_columns for cell in store.load_suite(tmp_path, "s")] == [False]


@pytest.mark.slow
def test_wrong_options_measure_nothing(add):
    for words, message in {
        "": "say what to add",
        "random": "has this row already",
        "./mine.py --label random": "--label",
        "./mine.py -e Lime": "Did you mean `Line`",
        "./mine.py --set max_turns=50": "the table decides the tasks",
        "./mine.py --seeds 0,7": "has no seed 7",
        "./mine.py --model tiny": "leave --model out",
    }.items():
        assert message in add(*words.split(), code=2).err
    assert len(json.loads(add("./mine.py", "--plan").out)["cells"]) == 2
    assert len(store.cell_folders(RUNS)) == 2


def test_row_inherits_only_what_fits_it():
    shared = {"env": "pz/Countdown-v0", "model": "mini", "agent_kwargs": {"choose": True}}
    start = CellSpec(algorithm="zeroshot", **shared)
    trained = CellSpec(algorithm="r3l", train={"steps": 3, "options": {"retries": 1}}, **shared)
    column = Column("Countdown", (store.CellResult(start), store.CellResult(trained)))
    row = make_row(column, "dapo", None)
    assert (row["models"], row["train"]) == (["mini"], {"steps": 3})
    assert row["agent_kwargs"] == {"choose": True}
    assert "agent_kwargs" not in make_row(column, "zeroshot", "openai:large")


@pytest.mark.parametrize(("others", "turns"), [([7, 7], 7), ([7], 7), ([1, 7], 1)])
def test_row_takes_the_limits_of_its_column_and_not_of_one_row(others, turns):
    shared = {"env": "pz/NumberLine-v0", "episodes": 6}
    short = shared | {"max_turns": 1, "max_seconds": 5, "episodes": 2}
    specs = [CellSpec(algorithm="zeroshot", model="mini", **short)]
    specs += [CellSpec(algorithm="random", max_turns=limit, **shared) for limit in others]
    row = make_row(Column("Line", tuple(map(store.CellResult, specs))), "expert", None)
    assert (row["max_turns"], row["max_seconds"], row["episodes"]) == (turns, None, 6)


@pytest.mark.slow
def test_added_model_is_prompted_as_in_the_matrix():
    model = "openai:m@http://127.0.0.1:1/v1"
    assert find_prompting("grid", model)["pz/Math-v0"] == {}, "an API model has its defaults"
    assert find_prompting("grid", "tiny")["pz/Math-v0"]["temperature"] == 0, "as after GRPO"
    assert find_prompting("small", model) == {}


def test_grid_comes_with_pz():
    assert find_published_store("grid").samefile(
        Path(__file__).parents[2] / "leaderboards/grid.tar.xz"
    )
