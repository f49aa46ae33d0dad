"""Matrix files as people save them, and the limits on what they may ask for."""

import json

import pytest

from pz_bench.matrix import expand, expansion, load_matrix, parse_matrix
from pz_envs.errors import ConfigError

ROW = {"algorithms": ["random"], "environments": ["pz/Countdown-v0"]}
YAML = "seeds: [3]\nrows:\n  - {algorithms: [random], environments: [pz/Countdown-v0]}\n"
TOML = 'seeds = 3\n[[rows]]\nalgorithms = "random"\nenvironments = ["pz/Countdown-v0"]\n'


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("My matrix (1).YAML", YAML.encode()),
        ("m.Yml", YAML.replace("\n", "\r\n").encode("utf-16")),
        ("m.TOML", TOML.encode("utf-8-sig")),
        ("m.json", json.dumps({"seeds": [3], "rows": [ROW]}).encode()),
        ("m.yaml", b"seeds: 3\nrows: {algorithms: random, environments: pz/Countdown-v0}"),
    ],
)
def test_a_matrix_gives_the_same_cells_however_it_is_saved(tmp_path, name, content):
    (tmp_path / name).write_bytes(content)
    (cell,) = expand(load_matrix(str(tmp_path / name), ["episodes=7"]))
    assert (cell.algorithm, cell.env, cell.seed) == ("random", "pz/Countdown-v0", 3)
    assert cell.episodes == 7


def test_a_missing_dash_is_named(tmp_path):
    row = "    algorithms: [random]\n    environments: [pz/Countdown-v0]\n"
    (tmp_path / "m.yaml").write_text(f"rows:\n  -\n{row}{row}")
    with pytest.raises(ConfigError, match="line 5: the key `algorithms` is repeated"):
        load_matrix(str(tmp_path / "m.yaml"))


def test_a_training_setting_in_a_row_is_sent_to_train():
    with pytest.raises(ConfigError, match=r"train\.learning_rate"):
        parse_matrix({"name": "m", "rows": [ROW | {"learning_rate": 0.1}]}, [], "m")


@pytest.mark.parametrize(
    "values",
    [
        {"seeds": list(range(1000)), "rows": [ROW | {"environments": ["pz/*"]}]},
        {"seeds": list(range(1000)), "rows": [ROW] * 101},
        {"rows": [ROW | {"environments": ["pz/*"]}], "adjust": [{"seeds": list(range(1000))}]},
        {"seeds": list(range(1000)), "rows": [ROW | {"tests": [{"environments": ["pz/*"]}]}]},
    ],
)
def test_too_many_cells_are_refused_before_one_is_built(values, monkeypatch):
    monkeypatch.delattr(expansion, "_expand_row")
    with pytest.raises(ConfigError, match=r"1,000 seeds.* the limit is 100,000"):
        expand(parse_matrix({"name": "m", **values}, [], "m"))


def test_too_many_episodes_are_refused():
    with pytest.raises(ConfigError, match="at most 1,000,000"):
        parse_matrix({"name": "m", "rows": [ROW]}, ["episodes=1000000000"], "m")


@pytest.mark.slow
def test_the_laptop_matrix_keeps_its_cells():
    assert len(expand(load_matrix("laptop"))) == 54


def test_defaults_reach_a_row_that_is_only_marked_included():
    matrix = load_matrix({"defaults": {"max_repeats": 3}, "rows": [ROW | {"included": True}]})
    assert [cell.max_repeats for cell in expand(matrix)] == [3]


def test_defaults_leave_included_rows_alone():
    defaults = {"train": {"group_size": 4}, "env_kwargs": {"tries": 2}, "max_repeats": 3}
    matrix = load_matrix({"include": "small-grid", "defaults": defaults, "rows": [ROW]})
    countdown = [row for row in matrix.rows if row.environments == ("pz/Countdown-v0",)]
    plain = matrix.model_copy(update={"rows": (countdown[0], countdown[-1])})
    own, *included = expand(plain)
    assert (own.max_repeats, own.env_kwargs) == (3, {"tries": 2})
    bare = plain.model_copy(update={"defaults": load_matrix("small-grid").defaults})
    assert included == expand(bare)[1:]


def test_paths_also_count_from_the_matrix(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    folder = tmp_path / "study"
    (folder / "random").mkdir(parents=True)
    for name in ("mine.py", "game.py", "both.py", "rows.csv", "log.txt", "../both.py"):
        (folder / name).touch()
    row = {
        "algorithms": ["./mine.py", "both.py:Agent", "program:python mine.py", "random"],
        "environments": ["game.py:Game"],
        "env_kwargs": {"path": "rows.csv"},
        "agent_kwargs": {"log": "log.txt"},
        "label": "mine.py",
    }
    (folder / "m.json").write_text(json.dumps({"rows": [row]}))
    [read] = load_matrix("study/m.json").rows
    mine = f"{folder}/mine.py"
    assert read.algorithms == (mine, "both.py:Agent", f"program:python {mine}", "random")
    assert read.environments == (f"{folder}/game.py:Game",)
    assert read.env_kwargs == {"path": f"{folder}/rows.csv"}
    assert (read.agent_kwargs, read.label) == (row["agent_kwargs"], "mine.py")
