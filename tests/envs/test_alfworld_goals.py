"""ALFWorld's human goals, with made-up wordings for two generated households."""

import json
import lzma
import pickle
import shutil
from contextlib import closing

import pytest

from pz_envs import catalog, make_env
from pz_envs._data_identity import identify_data
from pz_envs._editions import edition_of
from pz_envs._fetching import missing_for
from pz_envs.alfworld import goals
from pz_envs.alfworld.household import generate, with_original_texts
from pz_envs.errors import ConfigError, DataError

ALFWORLD, HUMAN = "pz/ALFWorld-v0", {"goals": "human"}
GAMES = [f"valid_seen/pick_and_place_simple-{number}/trial" for number in range(2)]
WORDINGS = ["Tidy Ada's room", 'Fetch the "thing" #1# {now}.', " Put it\n away\b ", " "]
SHOWN = {f"Your task is to: {text}" for text in (*WORDINGS[:2], "Put it away")}


@pytest.fixture
def root(tmp_path, monkeypatch):
    """A data folder with two games, as ``alfworld-download`` leaves them, and no goals."""
    pytest.importorskip("alfworld")
    for name in ("PZ_DATA", "ALFWORLD_DATA", "PZ_CACHE"):
        monkeypatch.setenv(name, str(tmp_path))
    (tmp_path / "alfred").mkdir()
    for number, name in enumerate(GAMES):
        record = with_original_texts(generate("pick_and_place_simple", "valid_seen", number))
        texts = {"pddl_domain": record.domain, "pddl_problem": record.problem}
        write(tmp_path / "json_2.1.1" / name / "game.tw-pddl", texts | {"grammar": record.grammar})
    return tmp_path


def write(path, content):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(content))
    return path


def add_folder(root, wordings=WORDINGS, games=GAMES):
    content = {"turk_annotations": {"anns": [{"task_desc": text} for text in wordings]}}
    paths = [write(root / "json_2.1.1" / name / "traj_data.json", content) for name in games]
    return paths[0]


def add_archive(root, wordings=WORDINGS, games=GAMES):
    add_folder(root / "unpacked", wordings, [*games, "valid_seen/unplayable/trial"])
    shutil.make_archive(root / "alfred/json_2.1.1_json", "zip", root / "unpacked")
    return root / "alfred/json_2.1.1_json.zip"


def add_extract(root, wordings=WORDINGS, games=GAMES):
    path = root / "alfred/human_goals.json.xz"
    path.write_bytes(lzma.compress(json.dumps(dict.fromkeys(games, wordings)).encode()))
    return path


every_copy = pytest.mark.parametrize("add", [add_folder, add_archive, add_extract])


def list_instructions(**kwargs):
    env = make_env(ALFWORLD, purpose="eval", **HUMAN, **kwargs)
    return [env.reset(seed=seed, options={"index": 0})[1]["instruction"] for seed in range(20)]


@every_copy
def test_seed_picks_the_wording(root, add):
    add(root)
    assert set(list_instructions()) == SHOWN
    assert list_instructions() == list_instructions()


@pytest.mark.parametrize("engine", ["native", pytest.param("reference", marks=pytest.mark.slow)])
def test_only_the_goal_changes(root, engine):
    if engine == "reference":
        pytest.importorskip("fast_downward")
    add_extract(root)
    plain = make_env(ALFWORLD, purpose="eval")
    start, info = plain.reset(seed=1)
    template = info["instruction"]
    with closing(make_env(ALFWORLD, purpose="eval", engine=engine, **HUMAN)) as env:
        observation, info = env.reset(seed=1)
        assert info["instruction"] in SHOWN
        assert observation == start.replace(template, info["instruction"])
        for command in iter(plain.expert_action, None):
            step = env.step(command)
            assert step[:4] == plain.step(command)[:4]
            assert template not in repr(step)
    assert step[4]["success"]


def test_snapshot_and_pickle_keep_the_wording(root):
    add_extract(root)
    env = make_env(ALFWORLD, purpose="eval", **HUMAN)
    start = env.reset(seed=3)
    assert make_env(ALFWORLD, purpose="eval", **HUMAN).restore(env.snapshot()) == start
    assert pickle.loads(pickle.dumps(env)).reset(seed=3) == start


def test_source_prefers_its_own_goals(root):
    source = str(root / "json_2.1.1")
    add_extract(root)
    assert set(list_instructions(source=source)) == SHOWN
    add_folder(root, ["Mine."])
    assert set(list_instructions(source=source)) == {"Your task is to: Mine."}


def test_missing_goals_name_the_download(root):
    assert "data get alfred" in missing_for(catalog.find(ALFWORLD), HUMAN)
    with pytest.raises(DataError, match="data get alfred"):
        make_env(ALFWORLD, purpose="eval", **HUMAN)


def test_generated_games_never_stand_in(root):
    shutil.rmtree(root / "json_2.1.1")
    assert "data get alfworld" in missing_for(catalog.find(ALFWORLD), HUMAN)
    with pytest.raises(DataError, match="data get alfworld alfred"):
        make_env(ALFWORLD, purpose="eval", **HUMAN)
    with pytest.raises(ConfigError, match="has templates"):
        make_env(ALFWORLD, purpose="eval", source="generated", **HUMAN)


def test_unknown_goals_are_refused():
    with pytest.raises(ConfigError, match="template, human"):
        make_env(ALFWORLD, purpose="eval", goals="people")


@every_copy
def test_game_without_a_goal_is_named(root, add):
    add(root, games=GAMES[:1])
    with pytest.raises(DataError, match=f"1 of 2 games, such as {GAMES[1]}"):
        make_env(ALFWORLD, purpose="eval", **HUMAN)


@every_copy
def test_cut_file_is_named(root, add):
    path = add(root)
    path.write_bytes(path.read_bytes()[:60])
    with pytest.raises(DataError, match=f"{path.name} cannot be read"):
        make_env(ALFWORLD, purpose="eval", **HUMAN)


@every_copy
def test_goal_must_be_text(root, add):
    add(root, [None])
    with pytest.raises(DataError, match="list of texts"):
        make_env(ALFWORLD, purpose="eval", **HUMAN)


def test_damaged_cache_is_rebuilt(root):
    add_archive(root)
    before = list_instructions()
    (cached,) = root.glob("alfworld/*.goals")
    cached.write_bytes(b"")
    goals._load.cache_clear()
    assert list_instructions() == before


def test_identity_follows_the_goals_in_any_copy(root):
    hashes = set()
    for add in (add_folder, add_archive, add_extract):
        add(root)
        hashes.add(identify_data(ALFWORLD, HUMAN)["human goals"])
    assert len(hashes) == 1
    add_extract(root, ["Another."])
    assert identify_data(ALFWORLD, HUMAN)["human goals"] not in hashes
    assert "human goals" not in identify_data(ALFWORLD)


def test_tables_name_human_goals():
    assert edition_of(ALFWORLD, HUMAN, {}).name == "ALFWorld, human goals"


@pytest.mark.data
@pytest.mark.parametrize("split", ["train", "valid_seen", "valid_unseen"])
def test_every_published_game_has_three_goals(split):
    if problem := missing_for(catalog.find(ALFWORLD), HUMAN):
        pytest.skip(problem)
    env = make_env(ALFWORLD, purpose="eval", split=split, **HUMAN)
    assert min(map(len, env._human_goals.values())) >= 3
