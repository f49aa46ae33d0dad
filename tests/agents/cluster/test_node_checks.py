"""What is compared between nodes, and which variables reach them. No Ray is started."""

import json
import os
import shutil
import socket
from unittest import mock

import pytest

from pz_agents.cluster.node_needs import RUN_NEEDS, check_data, describe_data, list_games
from pz_agents.runtime import Resources
from pz_agents.runtime._interface import NodeCheck
from pz_agents.runtime._nodes import Problem, Reference, inspect_needs, report_problems
from pz_agents.runtime._variables import adopt_variables, build_runtime_env, list_variables
from pz_agents.runtime.ray import RayRuntime
from pz_agents.training.settings import TrainSettings
from pz_bench import runner
from pz_bench.cell import CellSpec
from pz_envs.errors import ConfigError, DataError

GAME = """
import pathlib, gymnasium

class Game(gymnasium.Env):
    observation_space = action_space = gymnasium.spaces.Text(100)

    def reset(self, seed=None, options=None):
        log = pathlib.Path.home() / "log.txt"
        log.write_text(str(log))
        log.read_text()
        return (pathlib.Path.home() / "words.txt").read_text(), {}

    def step(self, action):
        return "Done.", 0.0, True, False, {}
"""


@pytest.fixture
def compare(tmp_path, monkeypatch):
    """Compares the folders `node` and `driver`, each the home and working folder of its side."""
    for side in ("node", "driver"):
        (tmp_path / side).mkdir()

    def enter(side):
        monkeypatch.setenv("HOME", str(tmp_path / side))
        monkeypatch.chdir(tmp_path / side)

    def compare(factory=RUN_NEEDS, **needs):
        enter("node")
        report = json.loads(json.dumps(inspect_needs(factory, needs)))
        enter("driver")
        return list(Reference(NodeCheck(factory, needs)).compare(report))

    return compare


def test_file_that_a_game_reads_must_be_equal(compare, tmp_path):
    (tmp_path / "game.py").write_text(GAME)
    games = [[f"{tmp_path}/game.py:Game", {}, "train"]]
    assert compare(games=games) == [], "a game that fails everywhere is no fault of a node"
    (tmp_path / "driver" / "words.txt").write_text("north")
    assert "~/words.txt is missing there" in compare(games=games)[0].text
    (tmp_path / "node" / "words.txt").write_text("south")
    assert "~/words.txt has other content" in compare(games=games)[0].text
    (tmp_path / "node" / "words.txt").write_text("north")
    assert compare(games=games) == []


def test_model_and_data_set_must_be_equal(compare, tmp_path, micro):
    for side in ("node", "driver"):
        shutil.copytree(micro, tmp_path / side / "model")
        (tmp_path / side / "rows.jsonl").write_text("{}")
    needs = {"models": ["./model"], "texts": [("datasets.0.path", "rows.jsonl")]}
    assert compare(**needs) == []
    (tmp_path / "node" / "model" / "model.safetensors").write_text("other")
    (tmp_path / "node" / "rows.jsonl").unlink()
    model, rows = compare(**needs)
    assert model.text.startswith("the model ./model: ")
    assert rows.text.startswith("rows.jsonl (`datasets.0.path`): missing there")
    assert model.is_error
    assert rows.is_error


def test_other_pz_is_an_error_and_other_library_a_warning(tmp_path):
    marker = tmp_path / "marker"
    needs = {"marker": str(marker), "is_required": True}
    check = NodeCheck("pz_agents.runtime._nodes:Installation", needs)
    report = inspect_needs(check.factory, needs)
    report["facts"] |= {"pz": "0.9.0", "numpy": "1.0"}
    marker.touch()
    problems = {
        item.text.split(" there")[0]: item.is_error for item in Reference(check).compare(report)
    }
    unshared = f"the folder {tmp_path}: not shared"
    assert problems == {"pz: 0.9.0": True, "numpy: 1.0": False, unshared: True}


@pytest.mark.parametrize(("gpus", "is_error"), [(0, True), (1, False)])
def test_game_that_fails_without_its_gpu_only_warns(gpus, is_error):
    needs = {"games": [["pz/NumberLine-v0", {}, "train"]]}
    report = inspect_needs(RUN_NEEDS, needs) | {"failures": {"make pz/NumberLine-v0": "no CUDA"}}
    [problem] = Reference(NodeCheck(RUN_NEEDS, needs, Resources(gpus=gpus))).compare(report)
    assert problem.is_error == is_error


def test_cells_need_their_key_and_their_server(tmp_path, monkeypatch):
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        model = f"openai:m@http://127.0.0.1:{server.getsockname()[1]}/v1?key_env=MY_KEY"
        spec = {"algorithm": "zeroshot", "env": "pz/NumberLine-v0", "model": model}
        needs = {"specs": [spec], "cwd": os.getcwd(), "runs": str(tmp_path)}
        check = NodeCheck("pz_bench.runner.node_needs:CellNeeds", needs)
        report = inspect_needs(check.factory, needs)
        server.listen()
        monkeypatch.setenv("MY_KEY", "secret")
        key, unreached = Reference(check).compare(report)
    assert key.text.startswith("the key MY_KEY: missing there, set here")
    assert unreached.text.startswith("it cannot reach the server at 127.0.0.1")


@pytest.mark.slow
def test_node_with_its_own_cache_ignores_a_log(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    source = "def act(observation, info):\n    open('log.txt', 'a').write('x')\n    return '+'"
    (tmp_path / "mine.py").write_text(source)
    runs = tmp_path / "runs"
    spec = CellSpec(algorithm=f"{tmp_path}/mine.py:act", env="pz/NumberLine-v0", episodes=1)
    assert runner.run_jobs(runs, runner.plan(runs, [spec]), workers=1).counts() == {"done": 1}
    needs = {"specs": [spec.model_dump(mode="json")], "cwd": str(tmp_path), "runs": str(runs)}
    check = NodeCheck("pz_bench.runner.node_needs:CellNeeds", needs)
    with mock.patch.dict(os.environ, PZ_CACHE=str(tmp_path / "cache")):
        report = inspect_needs(check.factory, needs)
    assert list(Reference(check).compare(report)) == []
    (tmp_path / "mine.py").write_text(source.replace("+", "-"))
    (problem,) = Reference(check).compare(report)
    assert "mine.py:act" in problem.text


def test_one_error_names_all_nodes_that_differ(caplog):
    data, library = Problem("no data"), Problem("old numpy", is_error=False)
    with pytest.raises(ConfigError, match=":\na, c:\n  - no data\nd:\n  - no model\nFix"):
        report_problems({"a": [data], "b": [library], "c": [data], "d": [Problem("no model")]})
    assert "b:\n  - old numpy" in caplog.text


@pytest.mark.data
def test_worker_refuses_other_data(tmp_path, monkeypatch):
    settings = TrainSettings(env="pz/Countdown-v0", envs=[{"env": "pz/ALFWorld-v0"}], steps=1)
    expected = {name: fact.value for name, fact in describe_data(list_games(settings)).items()}
    check_data(settings, expected)
    for name in ("PZ_DATA", "PZ_CACHE", "ALFWORLD_DATA"):
        monkeypatch.setenv(name, str(tmp_path))
    (tmp_path / "alfworld").mkdir()
    (tmp_path / "alfworld" / "games_train.tar.xz").write_bytes(b"other games")
    with pytest.raises(DataError, match=r"for a worker .*pz-envs data get alfworld"):
        check_data(settings, expected)


def test_variables_reach_a_node_without_keys(tmp_path):
    driver = {"HF_HOME": f"{tmp_path}/$new", "PZ_DATA": f"{tmp_path}/absent", "PZ_OFFLINE": "1"}
    keys = dict.fromkeys(("HF_TOKEN", "OPENAI_API_KEY", "PZ_ENVS_TOKEN", "HF_ENDPOINT"), "secret")
    with mock.patch.dict(os.environ, driver | keys, clear=True):
        logged = build_runtime_env()["env_vars"]
        assert list_variables() == driver | {"PZ_ENVS_TOKEN": "secret", "HF_ENDPOINT": "secret"}
    with mock.patch.dict(os.environ, logged | {"PZ_DATA": "/own"}, clear=True):
        adopt_variables()
        assert dict(os.environ) == driver | {"PZ_DATA": "/own"}


def test_head_without_gpus_is_refused_at_once(monkeypatch):
    ray = mock.Mock()
    ray.util.get_node_ip_address.return_value = "127.0.0.1"
    node = {"NodeID": "ab", "NodeManagerHostname": "gpu1", "NodeManagerAddress": "127.0.0.2"}
    ray.nodes.return_value = [node | {"Alive": True, "Resources": {"GPU": 8}}]
    monkeypatch.setattr("pz_agents.runtime.ray.import_local_ray", lambda: ray)
    with pytest.raises(ConfigError, match="Start the same command on a node with GPUs: gpu1"):
        RayRuntime().reserve(2, Resources(gpus=1.0), 0.25)
    ray.util.placement_group.assert_not_called()
