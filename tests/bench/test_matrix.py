import pytest

from pz_agents.settings.report import list_remarks
from pz_bench import matrix
from pz_bench.cell import training_settings
from pz_bench.matrix import Matrix, expand, load_matrix
from pz_bench.matrix.loading import apply_override
from pz_bench.matrix.unused import list_unmatched_labels
from pz_envs import catalog
from pz_envs.errors import ConfigError

SMALL = """
name: small
seeds: [0, 1]
defaults: {episodes: 4, env_kwargs: {tries: 2}}
rows:
  - algorithms: [random, expert]
    environments: [pz/Countdown-v0]
    env_kwargs: {numbers: [3]}
"""


def write(tmp_path, text, name="small.yaml"):
    path = tmp_path / name
    path.write_text(text)
    return str(path)


def cells(tmp_path, text, *overrides):
    return expand(load_matrix(write(tmp_path, text), overrides))


def test_rows_multiply_their_lists_in_reading_order(tmp_path):
    found = cells(tmp_path, SMALL)
    assert [(cell.algorithm, cell.seed) for cell in found] == [
        ("random", 0),
        ("random", 1),
        ("expert", 0),
        ("expert", 1),
    ]
    assert {cell.episodes for cell in found} == {4}
    assert found[0].env_kwargs == {"tries": 2, "numbers": [3]}


def test_turns_left_out_are_the_environments_own(tmp_path):
    own = catalog.find("pz/Countdown-v0").max_turns
    assert {cell.max_turns for cell in cells(tmp_path, SMALL)} == {own}
    assert {cell.max_turns for cell in cells(tmp_path, SMALL, "max_turns=3")} == {3}


def test_a_null_counts_as_left_out(tmp_path):
    text = SMALL.replace("env_kwargs: {numbers: [3]}", "episodes: null\n    env_kwargs: null")
    assert {cell.episodes for cell in cells(tmp_path, text)} == {4}
    assert {len(cell.env_kwargs) for cell in cells(tmp_path, text, "max_turns=null")} == {1}


def test_a_family_stands_for_all_its_environments(tmp_path):
    text = SMALL.replace("[pz/Countdown-v0]", '["family:gymcards"]').replace("numbers: [3]", "")
    found = {cell.env for cell in cells(tmp_path, text)}
    assert found == {row.id for row in catalog.rows() if row.family == "gymcards"}
    with pytest.raises(ConfigError, match="Did you mean `gymcards`"):
        cells(tmp_path, text.replace("gymcards", "gymcard"))


def test_toml_says_the_same_as_yaml(tmp_path):
    toml = """
name = "small"
seeds = [0, 1]
defaults = { episodes = 4, env_kwargs = { tries = 2 } }
[[rows]]
algorithms = ["random", "expert"]
environments = ["pz/Countdown-v0"]
env_kwargs = { numbers = [3] }
"""
    other = expand(load_matrix(write(tmp_path, toml, "small.toml")))
    assert other == cells(tmp_path, SMALL)


def test_globs_name_every_environment_they_match_once(tmp_path):
    text = "rows: [{algorithms: [random], environments: ['pz/*', pz/Countdown-v0]}]"
    assert [cell.env for cell in cells(tmp_path, text)] == [row.id for row in catalog.rows()]


def test_a_glob_that_matches_nothing_is_an_error(tmp_path):
    with pytest.raises(ConfigError, match="no environment matches `qq/"):
        cells(tmp_path, "rows: [{algorithms: [random], environments: ['qq/*']}]")


def test_excluded_cells_are_left_out(tmp_path):
    text = SMALL + "exclude: [{algorithm: exp*, env: 'pz/Count*'}]\n"
    assert {cell.algorithm for cell in cells(tmp_path, text)} == {"random"}
    with pytest.raises(ConfigError, match="every cell is excluded"):
        cells(tmp_path, SMALL + "exclude: [{env: '*'}]\n")


def test_models_and_training_reach_only_the_algorithms_that_take_them(tmp_path):
    text = """
seeds: [0]
rows:
  - algorithms: [random, zeroshot, grpo]
    environments: [pz/Countdown-v0]
    models: [tiny]
    train: {steps: 2}
"""
    found = {cell.algorithm: cell for cell in cells(tmp_path, text)}
    assert found["random"].model is None
    assert found["zeroshot"].model == "tiny"
    assert [name for name, cell in found.items() if cell.train] == ["grpo"]


def test_a_model_guides_the_search_that_priorzero_trains(tmp_path):
    row = (
        "name: small\nrows: [{algorithms: [priorzero, random], environments: [pz/Detective-v0], "
        "models: [tiny, other], train: {preset: debug}}]"
    )
    one, two, plain = cells(tmp_path, row)
    assert [training_settings(cell).language.model for cell in (one, two)] == ["tiny", "other"]
    assert (one.model, plain.model, plain.algorithm) == (None, None, "random")
    with pytest.raises(ConfigError, match="`priorzero` has no language model"):
        cells(tmp_path, row.replace("preset: debug", "preset: 'debug,pure'"))


def test_an_algorithm_that_needs_a_model_says_so(tmp_path):
    with pytest.raises(ConfigError, match="`zeroshot` needs a model"):
        cells(tmp_path, "rows: [{algorithms: [zeroshot], environments: [pz/Countdown-v0]}]")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (SMALL + "sedes: [1]\n", "unknown key `sedes`. Did you mean `seeds`"),
        (SMALL.replace("algorithms", "algoritms"), "Did you mean `algorithms`"),
        (SMALL.replace("episodes: 4", "episode: 4"), "Did you mean `episodes`"),
        (SMALL.replace("expert", "expart"), "Did you mean `expert`"),
        (SMALL.replace("Countdown-v0", "Countdwn-v0"), "Did you mean `pz/Countdown-v0`"),
        (SMALL.replace("episodes: 4", "episodes: 0"), "defaults.episodes"),
        ("rows: []", "rows"),
        ("- 1", "must be KEY: VALUE lines"),
        ("a: [", "cannot be read"),
    ],
)
def test_a_wrong_file_is_explained(tmp_path, text, message):
    with pytest.raises(ConfigError) as caught:
        cells(tmp_path, text)
    assert message in str(caught.value)


def test_wrong_training_settings_are_found_before_anything_runs(tmp_path):
    text = """
rows:
  - {algorithms: [grpo], environments: [pz/Countdown-v0], models: [tiny], train: {stepz: 2}}
"""
    with pytest.raises(ConfigError, match="Did you mean `steps`"):
        cells(tmp_path, text)


def test_set_reaches_the_matrix_a_row_or_every_row(tmp_path):
    assert {cell.episodes for cell in cells(tmp_path, SMALL, "episodes=9")} == {9}
    assert {cell.episodes for cell in cells(tmp_path, SMALL, "defaults.episodes=9")} == {9}
    assert {cell.episodes for cell in cells(tmp_path, SMALL, "rows.0.episodes=9")} == {9}
    assert {cell.seed for cell in cells(tmp_path, SMALL, "seeds=[5]")} == {5}
    changed = cells(tmp_path, SMALL, "env_kwargs.tries=7")
    assert changed[0].env_kwargs == {"tries": 7, "numbers": [3]}


def test_override_reaches_a_tuple_of_rows():
    rows = ({"algorithms": ["random"], "environments": ["pz/NumberLine-v0"]},)
    assert load_matrix({"rows": rows}, ["episodes=2"]).rows[0].episodes == 2


@pytest.mark.parametrize(
    ("override", "message"),
    [
        ("episodes", "path=value"),
        ("episods=3", "Did you mean `episodes`"),
        ("rows.7.episodes=3", "no index below 1"),
        ("episodes=[", "not a YAML value"),
        ("name.a=3", "holds no keys"),
    ],
)
def test_a_wrong_set_is_explained(override, message):
    with pytest.raises(ConfigError, match=message):
        apply_override({"name": "x", "rows": [{}]}, override)


def test_set_leaves_what_it_was_given_alone():
    values = {"rows": [{"episodes": 1}]}
    assert apply_override(values, "episodes=2") == {"rows": [{"episodes": 2}]}
    assert values == {"rows": [{"episodes": 1}]}


def test_a_matrix_that_is_not_there_is_named_with_the_nearest():
    with pytest.raises(ConfigError, match="Did you mean `starter`"):
        load_matrix("startr")
    with pytest.raises(ConfigError, match="No matrix file"):
        load_matrix("nowhere.yaml")


@pytest.mark.sweep_all_but("quickstart", "starter")
@pytest.mark.parametrize("name", matrix.matrix_names())
def test_every_built_in_matrix_is_named_like_its_file_and_expands(name):
    loaded = load_matrix(name)
    assert isinstance(loaded, Matrix)
    assert loaded.name == name
    assert expand(loaded)


def expand_own_rows(name):
    return expand(load_matrix(name)._drop_included())


def test_the_quickstart_needs_no_data_and_its_rows_are_the_methods_that_they_name():
    found = expand_own_rows("quickstart")
    assert {"planner", "unizero", "priorzero", "grpo"} <= {cell.method for cell in found}
    assert all(cell.method == cell.algorithm for cell in found)
    assert {cell.model or "mini" for cell in found} == {"mini"}
    households = [cell for cell in found if cell.env == "pz/ALFWorld-v0"]
    assert {cell.env_kwargs["source"] for cell in households} == {"generated"}
    assert {"grpo", "priorzero"} <= {cell.method for cell in households}


@pytest.mark.parametrize(("name", "number"), [("quickstart", 0), ("starter", 12)])
def test_row_with_a_warm_start_takes_another_preset(name, number):
    loaded = load_matrix(name, ["train.preset=smoke"])
    cell, *_ = expand(loaded.model_copy(update={"rows": (loaded.rows[number],)}))
    assert training_settings(cell).warm_start
    assert list_remarks(training_settings(cell)) == []


def test_starter_label_changes_no_cell():
    labelled = load_matrix("starter", ["rows.2.label=mine", "rows.7.label=mine"])
    assert expand(labelled) == expand(load_matrix("starter"))


def test_exclude_takes_a_row_label():
    line = {"environments": ["pz/NumberLine-v0"]}
    rows = [line | {"algorithms": ["random"]}, line | {"algorithms": ["expert"], "label": "slow"}]
    loaded = load_matrix({"rows": rows}, ["exclude=[{row_label: sl*}, {row_label: slov}]"])
    assert [cell.algorithm for cell in expand(loaded)] == ["random"]
    [warning] = list_unmatched_labels(loaded)
    assert "Did you mean `slow`" in warning


def test_the_starter_plays_four_games_that_need_no_data():
    found = expand_own_rows("starter")
    games = ("pz/ALFWorld-v0", "pz/WebShop-v0", "pz/NumberLine-v0", "pz/Sokoban-v0")
    rows = ("unizero", "priorzero", "random", "expert")
    required = [cell for cell in found if cell.env != "pz/Zork1-v0"]
    assert {(cell.algorithm, cell.env) for cell in required} == {
        ("grpo-shuffled", "pz/ALFWorld-v0"),
        *((row, game) for row in rows for game in games),
        *((row, game) for row in ("grpo", "zeroshot") for game in games[:3]),
        *(("planner", game) for game in games[2:]),
    }
    assert {"unizero", "planner"} <= {cell.method for cell in required}
    assert all(cell.max_turns > 1 for cell in required)
    own_rows = load_matrix("starter")._drop_included().rows
    assert [row.environments for row in own_rows if row.optional] == [("pz/Zork1-v0",)]


def test_the_study_gives_every_algorithm_of_a_family_the_same_number_of_episodes():
    budgets = {}
    for cell in expand(load_matrix("study")):
        # DAPO plays more tasks than `groups_per_step`, as many as its filter asks for.
        if cell.is_trained and cell.algorithm != "dapo":
            episodes = (
                cell.train["steps"] * cell.train["groups_per_step"] * cell.train["group_size"]
            )
            budgets.setdefault(cell.env, set()).add(episodes)
    assert [len(each) for each in budgets.values()] == [1] * 6
    assert max(budgets["pz/ALFWorld-v0"]) <= 960


def test_all_episodes_are_one_for_each_task_of_a_finite_set(tmp_path):
    tasks = tmp_path / "tasks.jsonl"
    tasks.write_text('{"nums": [1, 2], "target": 3}\n{"nums": [2, 2], "target": 4}\n')
    finite = f"rows.0.env_kwargs={{source: {tasks}}}"
    found = cells(tmp_path, SMALL, "episodes=all", "defaults.env_kwargs={}", finite)
    assert {cell.episodes for cell in found} == {2}
    with pytest.raises(ConfigError, match="pz/Countdown-v0 makes a task of every seed"):
        cells(tmp_path, SMALL, "episodes=all")


def test_all_episodes_of_what_is_not_here_stop_no_plan(tmp_path, monkeypatch):
    monkeypatch.setenv("PZ_CACHE", str(tmp_path))
    aime = SMALL.replace("pz/Countdown-v0", "pz/AIME25-v0").replace("numbers: [3]", "tries: 1")
    assert cells(tmp_path, aime, "episodes=all")


def test_tasks_leave_tests_out(caplog):
    row = {"algorithms": ["drrn"], "environments": ["pz/NumberLine-v0"], "train": {"steps": 1}}
    row["tests"] = [{"environments": ["pz/Sokoban-v0"], "episodes": 1}]
    cells = expand(load_matrix({"name": "picked", "rows": [row]}, ["tasks=[1, 2]"]))
    assert [cell.env for cell in cells] == ["pz/NumberLine-v0"]
    assert "its `tests` are left out" in caplog.text
