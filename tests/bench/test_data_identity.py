"""Published data is known by its tasks, in ids, in the store and in paired tests."""

import gzip
import json
import zipfile
from dataclasses import replace

import pytest

from pz_bench import report, runner, store
from pz_bench.cell import CellSpec, identity
from pz_bench.cell.data import normalize_data
from pz_bench.cli import main
from pz_bench.commands.data_notes import find_lack
from pz_envs import ConfigError, DataError, datasets, make_env
from pz_envs._data_identity import identify_data
from pz_envs._editions import find_played_edition
from pz_envs.catalog import families, find_family
from pz_envs.datasets import hash_content

ALFWORLD = "pz/ALFWorld-v0"
ZIP = "json_2.1.3_tw-pddl.zip"
SPLITS = ("train", "valid_seen", "valid_unseen")
GAME = {"pddl_domain": "d", "grammar": "g", "pddl_problem": "p", "walkthrough": ["look"]}


def write_zip(root, splits=SPLITS, **changes):
    (root / "alfworld").mkdir(exist_ok=True)
    with zipfile.ZipFile(root / "alfworld" / ZIP, "w") as bundle:
        for split in splits:
            name = f"json_2.1.1/{split}/task/trial/game.tw-pddl"
            bundle.writestr(name, json.dumps(GAME | changes))
    return root / "alfworld" / ZIP


@pytest.fixture
def games(tmp_path, monkeypatch):
    """Make three games the published ones, and return their task set."""
    for name in ("PZ_DATA", "PZ_CACHE", "ALFWORLD_DATA"):
        monkeypatch.setenv(name, str(tmp_path))
    (task_set,) = find_family("alfworld")._task_sets
    real = task_set.hashes
    object.__setattr__(task_set, "hashes", task_set.hash_tasks({ZIP: write_zip(tmp_path)}))
    yield task_set
    object.__setattr__(task_set, "hashes", real)


def store_cell(runs, spec, data):
    folder = store.create_cell(runs, spec, identity(spec) | {"data": data})
    return store.finish_cell(folder, "done")


def test_zip_and_folder_are_the_same_data(games, tmp_path):
    archive = write_zip(tmp_path, ("valid_train", *reversed(SPLITS)))
    assert identify_data(ALFWORLD) == games.reference
    zipfile.ZipFile(archive).extractall(tmp_path)
    archive.unlink()
    assert identify_data(ALFWORLD) == games.reference


@pytest.mark.parametrize("had_games", [False, True])
def test_generated_households_are_found_with_or_without_the_games(games, tmp_path, had_games):
    spec = CellSpec(algorithm="random", env=ALFWORLD, env_kwargs={"source": "generated"})
    assert identify_data(ALFWORLD, spec.env_kwargs) == {}
    cell = store_cell(tmp_path / "runs", spec, dict(games.reference) if had_games else {})
    if had_games:
        (tmp_path / "alfworld" / ZIP).unlink()
    [job] = runner.plan(tmp_path / "runs", [spec])
    assert (job.id, job.state) == (cell.id, "done")


def test_games_count_if_only_training_plays_them(games):
    tasks = {"env": ALFWORLD, "env_kwargs": {"source": "generated"}}
    spec = CellSpec(algorithm="grpo", model="tiny", train={"env_kwargs": {}}, **tasks)
    assert normalize_data(spec, games.reference) == games.reference


@pytest.mark.parametrize("changes", [{"grammar": "old"}, {"splits": SPLITS[1:]}, {"grammar": 1}])
def test_other_games_are_other_data(games, tmp_path, changes):
    archive = write_zip(tmp_path, **changes)
    assert identify_data(ALFWORLD) == {ZIP: hash_content(archive)}


@pytest.mark.parametrize("release", ["0.7.0", "0.8.0"])
@pytest.mark.parametrize(("grammar", "mark"), [("g", ""), ("old", " (other data)")])
def test_heading_names_other_games(games, tmp_path, make_cell, release, grammar, mark):
    zipfile.ZipFile(write_zip(tmp_path, grammar=grammar)).extractall(tmp_path)
    data = {split: hash_content(tmp_path / "json_2.1.1" / split) for split in SPLITS}
    cell = make_cell("random", ALFWORLD, [1, 0])
    cell = replace(cell, identity={"data": data}, release=release, column_label="ALFWorld")
    assert report.build([cell], "s").environments[0].short == f"ALFWorld{mark}"


def test_old_cell_without_its_files_is_not_called_other_data(games):
    assert find_played_edition(ALFWORLD, {}, {"train": "ab"})
    assert not find_played_edition(ALFWORLD, {}, {"train": "ab"}, by_container=True)


PUBLISHED_FILES = [
    ("pz/GSM8K-v0", {}, "math/gsm8k_test.parquet"),
    ("pz/WebShop-v0", {"source": "products_1000"}, "webshop/products_1000.jsonl.gz"),
    ("pz/Countdown-v0", {"source": "tasks"}, "countdown/countdown_test1024_UFT.jsonl.gz"),
    ("pz/Sokoban-v0", {"source": "boxoban"}, "boxoban/unfiltered/test/000.txt"),
]


@pytest.mark.parametrize(("env", "kwargs", "file"), PUBLISHED_FILES)
def test_other_data_is_named_in_every_family(games, tmp_path, env, kwargs, file):
    (tmp_path / file).parent.mkdir(parents=True)
    (tmp_path / file).write_text("other")
    assert "(other data)" in find_played_edition(env, kwargs, identify_data(env, kwargs)).name


@pytest.mark.data
@pytest.mark.parametrize(("env", "kwargs", "file"), PUBLISHED_FILES)
def test_published_data_keeps_its_name(env, kwargs, file):
    edition = find_played_edition(env, kwargs, identify_data(env, kwargs))
    assert edition is None or edition.is_published


def test_copy_that_hides_the_download_is_named(games, tmp_path, monkeypatch, caplog):
    (tmp_path / "mirror").mkdir()
    write_zip(tmp_path / "mirror")
    monkeypatch.delenv("PZ_OFFLINE")
    monkeypatch.setenv("PZ_MIRROR", (tmp_path / "mirror").as_uri())
    archive = write_zip(tmp_path, grammar="old")
    datasets.get("alfworld")
    assert f"{archive} has other content" in caplog.text
    assert str(archive) in find_lack(CellSpec(algorithm="random", env=ALFWORLD)).reason


def test_walkthroughs_count_only_for_the_expert(games, tmp_path):
    random, expert = (CellSpec(algorithm=name, env=ALFWORLD) for name in ("random", "expert"))
    before = random.id, expert.id
    write_zip(tmp_path, walkthrough=["inventory"])
    assert random.id == before[0]
    assert expert.id != before[1]


def test_cell_stored_under_its_container_is_found(games, tmp_path):
    spec = CellSpec(algorithm="random", env=ALFWORLD)
    cell = store_cell(tmp_path / "runs", spec, {ZIP: hash_content(write_zip(tmp_path))})
    (job,) = runner.plan(tmp_path / "runs", [spec])
    assert (job.id, job.state) == (cell.id, "done")


def test_unread_file_does_not_hide_a_cell(tmp_path):
    spec = CellSpec(algorithm="random", env="pz/NumberLine-v0")
    cell = store_cell(tmp_path, spec, {"notes.txt": "0" * 64})
    assert runner.plan(tmp_path, [spec])[0].id == cell.id


@pytest.mark.parametrize("family", ["alfworld", "webshop"])
def test_pinned_download_is_the_reference(family):
    family = find_family(family)
    download = {file.name: file.sha256 for file in family.datasets[0].files}
    spec = CellSpec(algorithm="random", env=family.rows[0].id)
    assert normalize_data(spec, download) == family._task_sets[0].reference


@pytest.mark.data
def test_recorded_hashes_fit_the_real_data():
    for family in families().values():
        for task_set in family._task_sets:
            if files := task_set.find_files():
                assert task_set.hash_tasks(files).tasks == task_set.hashes.tasks


@pytest.mark.data
def test_countdown_is_the_same_in_another_gzip(tmp_path, monkeypatch):
    tasks = {"source": "tasks"}
    before = identify_data("pz/Countdown-v0", tasks)
    (tmp_path / "countdown").mkdir()
    for name, path in find_family("countdown").files(tasks).items():
        text = gzip.decompress(path.read_bytes())
        (tmp_path / "countdown" / name).write_bytes(gzip.compress(text, 1))
    monkeypatch.setenv("PZ_DATA", str(tmp_path))
    assert identify_data("pz/Countdown-v0", tasks) == before


def test_mirror_may_repack_but_not_change_the_games(games, tmp_path, monkeypatch):
    monkeypatch.delenv("PZ_DATA")
    monkeypatch.delenv("PZ_OFFLINE")
    monkeypatch.setenv("PZ_MIRROR", tmp_path.as_uri())
    write_zip(tmp_path, grammar="old")
    with pytest.raises(DataError, match="neither the sha256 nor the tasks"):
        datasets.get("alfworld")
    assert identify_data(ALFWORLD) == {}
    archive = write_zip(tmp_path)
    datasets.get("alfworld")
    archive.unlink()
    datasets.get("alfworld")
    assert identify_data(ALFWORLD) == games.reference


def test_plan_names_all_missing_data_in_one_command(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    for name in ("PZ_CACHE", "ALFWORLD_DATA"):
        monkeypatch.setenv(name, str(tmp_path))
    sources = [
        (ALFWORLD, None),
        ("pz/WebShop-v0", "products_1000"),
        ("pz/Countdown-v0", "generated"),
        ("pz/Countdown-v0", "tasks"),
        ("pz/Sokoban-v0", "boxoban"),
    ]
    rows = [
        {"algorithms": ["random"], "environments": [env], "env_kwargs": {"source": source}}
        for env, source in sources
    ]
    (tmp_path / "m.json").write_text(json.dumps({"rows": rows}))
    assert main(["plan", "--matrix", "m.json", "--json"]) == 0
    printed = capsys.readouterr()
    assert "pz-envs data get alfworld webshop countdown boxoban\n" in printed.err
    states = [cell["state"] for cell in json.loads(printed.out)["cells"]]
    assert states == ["not_run", "not_run", "owed", "not_run", "not_run"]


def test_zork_release_is_in_the_id_by_its_story(tmp_path, monkeypatch):
    monkeypatch.setenv("PZ_CACHE", str(tmp_path))
    default, free, old = (
        CellSpec(algorithm="random", env="pz/Zork1-v0", env_kwargs=kwargs).id
        for kwargs in ({}, {"release": 119}, {"release": 88})
    )
    assert default == free != old
    with pytest.raises(ConfigError, match=r"allowed for Zork I.*88, 119"):
        identify_data("pz/Zork1-v0", {"release": 5})


@pytest.mark.data
@pytest.mark.parametrize(("release", "task"), [(88, "zork1"), (119, "zork1-r119")])
def test_zork_release_chooses_the_story(release, task):
    pytest.importorskip("jericho")
    with make_env("pz/Zork1-v0", release=release) as env:
        assert env.reset(seed=0)[1]["task_id"].endswith(task)
