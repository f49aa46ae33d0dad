"""The table of ``make bench``, alone and at the head of ``quickstart`` and ``starter``."""

import io
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest
from rich.console import Console

from pz_bench import report
from pz_bench.commands.measuring import _list_in_suite
from pz_bench.commands.notes import list_left_out
from pz_bench.commands.sides import _listed
from pz_bench.matrix import expand, load_matrix
from pz_bench.matrix.selection import Selection, read_options
from pz_bench.report.content.names import find_named_row, label_rows
from pz_bench.runner import first_owed
from pz_bench.runner.node import Schedule, find_node
from pz_bench.store import Suite, SuiteCell, load_suite, pack, write_suite
from pz_envs._records.splits import warn_once
from pz_envs.errors import ConfigError

ROOT = Path(__file__).parents[2]
LANGUAGE_METHODS = {"priorzero", "grpo", "opmd", "raft", "r3l"}
ROW = {"algorithms": ["random"], "environments": ["pz/NumberLine-v0"]}


@pytest.fixture
def no_data(tmp_path, monkeypatch):
    monkeypatch.delenv("PZ_DATA", raising=False)
    monkeypatch.setenv("PZ_CACHE", str(tmp_path))


def plan(name, runs):
    selection = Selection(load_matrix(name), built_in=True, trainings_of=name)
    return selection.plan_jobs(runs, selection.cells, False, ())


def select(matrix, **names):
    options = dict.fromkeys(["agents", "envs", "data", "episodes", "models", "seeds", "overrides"])
    return read_options(matrix=matrix, suite=None, prices=None, **options | names)


def test_make_bench_runs_this_matrix():
    command = ["make", "--dry-run", "--no-print-directory", "bench"]
    recipe = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    assert "pz-bench run --matrix small-grid --suite quickstart " in recipe


def test_six_methods_need_no_download(no_data):
    players = {}
    for cell in expand(load_matrix("small-grid")):
        players.setdefault(cell.env, set()).add(cell.method)
    written = {*LANGUAGE_METHODS, "zeroshot", "random"}
    assert players.pop("pz/Countdown-v0") == players.pop("pz/Math-v0") == written
    science = {"pz/ScienceWorld-FindNonLivingThing-v0": {*written, "unizero"}}
    assert players == (science if shutil.which("java") else {})


def test_alfworld_without_its_games_is_left_out(no_data):
    lines = list_left_out(Selection(load_matrix("small-grid")), has_fetched=True)
    [line] = [line for line in lines if "ALFWorld" in line]
    assert "pz-envs data get alfworld" in line


def test_played_stand_in_is_not_called_left_out(no_data):
    lines = list_left_out(Selection(load_matrix("starter")), has_fetched=True)
    [line] = [line for line in lines if "ALFWorld" in line]
    assert line.startswith("left out: some rows of pz/ALFWorld-v0")


def test_optional_row_plays_a_stand_in_on_request(no_data):
    row = {"algorithms": ["random"], "environments": ["pz/ALFWorld-v0"], "optional": True}
    row["env_kwargs"] = {"source": "generated"}
    assert len(expand(load_matrix({"rows": [row]}))) == 1


def test_include_keeps_a_single_row():
    matrix = load_matrix({"include": "small-grid", "rows": ROW})
    assert matrix._drop_included().rows == load_matrix({"rows": ROW}).rows


def test_include_rejects_another_matrix():
    with pytest.raises(ConfigError, match="`include` takes only `small-grid`, not `grid`"):
        load_matrix({"include": "grid", "rows": ROW})


@pytest.mark.parametrize("name", ["quickstart", "starter"])
def test_its_cells_come_first(name, no_data, tmp_path):
    ids = {job.id for job in plan("small-grid", tmp_path)}
    jobs = plan(name, tmp_path)
    assert len(jobs) > len(ids)
    assert {job.id for job in first_owed(jobs, len(ids))} == ids
    trainings = [job for job in Schedule(jobs, find_node(jobs, None)).waiting if not job.source]
    assert {job.id for job in trainings[: len(ids)]} == ids
    assert load_matrix(name).tables[0] == load_matrix("small-grid").tables[0]


@pytest.mark.parametrize(
    "names", [{"agents": ["opmd"]}, {"agents": ["grpo"], "envs": ["pz/Countdown-v0"]}]
)
def test_names_select_no_included_row(names, no_data):
    selection = select("starter", **names)
    chosen, others = selection.split_cells()
    assert chosen == selection.added
    assert len(others) == len(selection.cells)


@pytest.mark.parametrize("model", ["mini", "tiny"])
def test_model_selects_no_included_row(model, no_data):
    chosen, _ = select("quickstart", models=[model]).split_cells()
    assert model in {cell.model for cell in chosen}
    assert "pz/Math-v0" not in {cell.env for cell in chosen}


@pytest.mark.parametrize(
    "override",
    ["algorithms=[random]", "environments=[pz/Sokoban-v0]", "tables.0.title=Mine", "episodes=all"],
)
def test_override_leaves_the_included_matrix_out(override, no_data):
    matrix = load_matrix("quickstart", [override])
    assert matrix.rows == matrix._drop_included().rows
    assert matrix.tables[0].columns == ("Sokoban 6×6",)


@pytest.mark.parametrize("override", ["rows.0.episodes=2", "adjust.0.max_turns=3", "title=Mine"])
def test_local_override_keeps_the_included_matrix(override):
    matrix = load_matrix("quickstart", [override, "episodes=5"])
    included = [row for row in matrix.rows if row.included]
    plain = load_matrix("quickstart", ["episodes=5"])
    assert included == [row for row in plain.rows if row.included] != []


@pytest.mark.parametrize("name", ["quickstart", "starter"])
@pytest.mark.parametrize("override", ["environments=[pz/Sokoban-v0]", "episodes=2"])
def test_loaded_matrix_takes_overrides_alike(name, override):
    values = load_matrix(name).model_dump(mode="json", exclude_unset=True)
    assert load_matrix(values, [override]) == load_matrix(name, [override])


def test_matrix_without_tables_gets_its_own():
    _, table = load_matrix({"include": "small-grid", "rows": ROW}).tables
    assert table.columns == ("*",)
    assert {"grpo, short", "random, short"} <= set(table.omit_rows)


def test_override_gives_starter_a_table():
    values = load_matrix("starter").model_dump(mode="json", exclude_unset=True)
    for source in ("starter", values):
        [table] = load_matrix(source, ["tables.title=Mine", "tables.columns=[NumberLine]"]).tables
        assert table.title == "Mine"


def test_left_out_matrix_gets_a_warning(caplog):
    warn_once.cache_clear()
    load_matrix({"include": "small-grid", "rows": ROW}, ["max_turns=3"])
    assert "the rows of `small-grid` are left out" in caplog.text


def test_other_model_leaves_the_included_table_out(no_data):
    matrix = select("quickstart", models=["tiny"]).matrix
    assert load_matrix("small-grid").tables[0] not in matrix.tables


def test_seeds_and_episodes_reach_included_rows(no_data):
    cells = select("starter", seeds="7", episodes="3").cells
    assert {(cell.seed, cell.episodes) for cell in cells if cell.env == "pz/Math-v0"} == {(7, 3)}


def test_plain_name_means_the_earlier_row(make_cell):
    earlier = make_cell("grpo", "pz/NumberLine-v0", [1], model="mini", train={"choose": True})
    later = make_cell("grpo", "pz/Math-v0", [1], model="mini-math")
    rows = {"grpo · mini": [earlier], "grpo, short": [replace(later, row_label="grpo, short")]}
    assert find_named_row(rows, "grpo") == ["grpo · mini"]
    del rows["grpo · mini"]
    assert find_named_row(rows, "grpo") == ["grpo, short"]


def test_included_rows_change_no_label(make_cell):
    own = make_cell("grpo", "pz/NumberLine-v0", [1], model="mini", train={"choose": True})
    others = [
        make_cell("grpo", "pz/Math-v0", [1], model="mini-math"),
        make_cell("grpo", "pz/Sokoban-v0", [1], model="mini", train={"choose": True}),
    ]
    included = [replace(cell, row_label="grpo, short", included=True) for cell in others]
    assert dict(label_rows([own, *included])).keys() == {"grpo · mini [choose]", "grpo, short"}


def test_name_means_a_relabelled_own_row(no_data, tmp_path):
    selection = select({"include": "small-grid", "rows": {**ROW, "label": "mine"}})
    jobs = selection.plan_jobs(tmp_path, selection.cells, False, ())
    with _list_in_suite(tmp_path, selection, jobs, ()):
        rows = dict(label_rows(load_suite(tmp_path, "adhoc")))
    assert find_named_row(rows, "random") == ["mine"]
    assert find_named_row(rows, "random, short") == ["random, short"]


@pytest.mark.parametrize("other_suite", ["adhoc", "small-grid"])
def test_cell_of_two_suites_stays_included(other_suite, make_cell, tmp_path):
    spec = make_cell("random", "pz/Math-v0", [1]).spec
    entry = SuiteCell(spec.id, spec, row_label="random, short")
    write_suite(tmp_path, Suite("quickstart", cells=(replace(entry, included=True),)))
    write_suite(tmp_path, Suite(other_suite, cells=(entry,)))
    assert _listed(tmp_path, None)[entry.id].included
    assert not _listed(tmp_path, other_suite)[entry.id].included


@pytest.mark.slow
def test_published_table_fits_a_terminal(tmp_path):
    pack.unpack(ROOT / "leaderboards/quickstart.tar.xz", tmp_path)
    console = Console(width=80, record=True, file=io.StringIO())
    console.print(report.render_terminal(report.load(tmp_path, "quickstart")))
    text = console.export_text()
    table = text[text.index("Six methods") : text.index("A demonstration")]
    assert table.count("GRPO") == 1
    assert len(table.splitlines()) <= 25
