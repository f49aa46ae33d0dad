"""Training and a matrix on two real Ray nodes with different homes, caches and variables.

The tests share one cluster. Each node has its own copy of the file that their game reads.
"""

import contextlib
import os
import subprocess
import sys
from dataclasses import replace

import pytest

pytest.importorskip("ray", reason="needs pz-agents[ray]")

from ray_cluster import Cluster, wait_for

from pz_agents.rollout import ExperienceStore
from pz_agents.training.metrics import read_metrics
from pz_bench import store

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

WORDS = "north south east west"
KEY = "secret-5b1f0c"
GAME = """
import os, time
from pathlib import Path

import gymnasium

class Game(gymnasium.Env):
    observation_space = action_space = gymnasium.spaces.Text(100, min_length=0)

    def __init__(self):
        folder = os.environ.get("WORDS_FOLDER", "~")
        self.words = Path(folder, "words.txt").expanduser().read_text().split()

    def reset(self, seed=None, options=None):
        super().reset(seed=seed)
        self.word = str(self.np_random.choice(self.words))
        return f"Say {self.word}.", {"admissible_commands": self.words}

    def step(self, action):
        assert os.environ["PZ_OFFLINE"] == "1" and os.environ["PZ_ENVS_TOKEN"]
        node = os.environ.get("NODE", "driver")
        os.makedirs(f"played/{node}/{os.getpid()}", exist_ok=True)
        # The second node waits to be killed after one step, or after one cell. In a matrix the
        # head waits for that, so that it does not take all cells.
        while node == "head" and "PZ_HEAD_WAITS" in os.environ and not os.path.isdir("held"):
            time.sleep(0.05)
        has_step = any(Path("two/checkpoints").glob("step_*"))
        if node == "second" and (has_step or len(os.listdir("played/second")) > 1):
            os.makedirs("held", exist_ok=True)
            time.sleep(600)
        return "Done.", float(sum(map(ord, action + self.word)) % 3), True, False, {}
"""
AGENTS = "from pz_agents.cli import main; main()"
BENCH = "import sys; from pz_bench.cli import main; sys.exit(main())"
TRAIN = "train --env game.py:Game --model tiny --algorithm grpo --preset smoke --steps 3"
TRAIN += " --set temperature=3 --set max_new_tokens=4 --set save_every=1"
MATRIX = "run --agent random --env game.py:Game --episodes 3 --seeds 0,1,2"
JOINER = """
import os
from pz_agents.cluster.node_needs import RUN_NEEDS
from pz_agents.runtime import open_runtime
from pz_agents.runtime._interface import NodeCheck

runtime = open_runtime("ray:auto")
runtime.check_nodes([NodeCheck(RUN_NEEDS, {"games": [["game.py:Game", {}, "train"]]})], None)
handles = runtime.spawn("builtins:dict", 2)  # the head has room for one
os.mkdir("checked")
for handle in handles:
    runtime.call(handle, "get", "number").result()
"""


def start_node(cluster, name):
    """Start a node that has none of the driver's variables of pz, unless it runs."""
    home = cluster.folder / name
    home.mkdir(exist_ok=True)
    environment = {key: value for key, value in os.environ.items() if key != "PZ_OFFLINE"}
    environment |= {"NODE": name, "PZ_CACHE": str(home / "cache")}
    # The head keeps this process's home, so that the fork server can start its workers.
    environment["WORDS_FOLDER" if name == "head" else "HOME"] = str(home)
    if name not in cluster.nodes:
        cluster.start(name, environment)
    return home / "words.txt"


@pytest.fixture(scope="module")
def cluster():
    with contextlib.closing(Cluster()) as cluster:
        cluster.variables["RAY_health_check_period_ms"] = "500"  # notice a dead node sooner
        start_node(cluster, "head").write_text(WORDS)
        yield cluster


@pytest.fixture
def start(cluster, tmp_path):
    """Starts Python on the head, in a project with the game."""
    (tmp_path / "game.py").write_text(GAME)
    environment = {key: value for key, value in os.environ.items() if key != "PZ_CACHE"}
    environment |= cluster.variables | {"RAY_ADDRESS": "auto", "COLUMNS": "400"}
    environment |= {"WORDS_FOLDER": str(cluster.folder / "head"), "PZ_ENVS_TOKEN": KEY}
    environment |= {"XDG_CACHE_HOME": str(cluster.folder / "cache"), "OPENAI_API_KEY": KEY}
    with contextlib.ExitStack() as stack:

        def start(code, arguments="", **variables):
            process = subprocess.Popen(
                [sys.executable, "-c", code, *arguments.split()],
                cwd=tmp_path,
                env=environment | variables,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        yield start


def finish(process, code=0):
    output, _ = process.communicate(timeout=300)
    assert process.returncode == code, output
    return output


def assert_no_key(*folders):
    files = [path for folder in folders for path in folder.rglob("*") if path.is_file()]
    assert files
    assert [path for path in files if KEY.encode() in path.read_bytes()] == []


def trained_episodes(run):
    with ExperienceStore(run / "experience.db") as episodes:
        return {
            episode.key: [(step.observation, step.action, step.reward) for step in episode.steps]
            for episode in episodes.trajectories()
        }


def measured_episodes(runs):
    return {
        cell.id: [replace(episode, seconds=0.0) for episode in cell.episodes]
        for cell in store.load(runs)
    }


def test_node_that_joins_later_is_checked(cluster, start, tmp_path):
    if "second" in cluster.nodes:
        cluster.kill("second")
    (cluster.folder / "second" / "words.txt").unlink(missing_ok=True)
    driver = start(JOINER)
    wait_for((tmp_path / "checked").exists, driver)
    words = start_node(cluster, "second")
    error = finish(driver, 1).partition("ConfigError: nodes of the cluster differ")[2]
    assert str(words) in error


@pytest.mark.parametrize(
    "command",
    [
        # With `none`, pz does not try the game to choose the settings.
        (AGENTS, f"{TRAIN} --runtime ray:auto --set preset=none,smoke"),
        (BENCH, f"{MATRIX} --ray auto"),
    ],
    ids=["train", "matrix"],
)
def test_missing_data_stops_before_the_first_episode(cluster, start, tmp_path, command):
    words = start_node(cluster, "second")
    words.unlink(missing_ok=True)
    error = finish(start(*command), 2).partition("nodes of the cluster differ")[2]
    assert error.count("(127.0.0.1, node ") == 1
    assert str(words) in error
    assert not (tmp_path / "played").exists()


def test_training_equals_one_nodes_and_survives_a_kill(cluster, start, tmp_path):
    start_node(cluster, "second").write_text(WORDS)
    arguments = f"{TRAIN} --runtime ray:auto --set workers=2 --out two"
    driver = start(AGENTS, arguments)
    wait_for((tmp_path / "held").exists, driver)
    cluster.kill("second")
    assert "another plays its share again" in finish(driver)
    assert {"head", "second"} <= set(os.listdir(tmp_path / "played"))
    assert [line["step"] for line in read_metrics(tmp_path / "two" / "metrics.jsonl")] == [1, 2, 3]
    assert "no update" not in finish(start(AGENTS, f"{TRAIN} --out one"))
    assert trained_episodes(tmp_path / "two") == trained_episodes(tmp_path / "one") != {}
    assert_no_key(tmp_path, cluster.folder)


def test_trl_ranks_train_on_both_nodes(cluster, start, tmp_path):
    start_node(cluster, "second").write_text(WORDS)
    arguments = f"{TRAIN} --runtime ray:auto --set backend=trl --set learner_ranks=2 --out ranks"
    assert "no update" not in finish(start(AGENTS, arguments))
    assert set(os.listdir(tmp_path / "played")) - {"driver"} == {"head", "second"}  # it probes
    lines = read_metrics(tmp_path / "ranks" / "metrics.jsonl")
    assert [line["step"] for line in lines] == [1, 2, 3]
    assert max(line.get("engine_gap", 0) for line in lines) < 1e-3


def test_matrix_equals_one_nodes_and_survives_a_kill(cluster, start, tmp_path):
    start_node(cluster, "second").write_text(WORDS)
    driver = start(BENCH, f"{MATRIX} --ray auto --runs two", PZ_HEAD_WAITS="1")
    wait_for((tmp_path / "held").exists, driver)
    done = [cell for cell in store.load(tmp_path / "two") if cell.status == "done"]
    cluster.kill("second")
    assert "3 cells: 3 done" in finish(driver)
    assert done
    assert all(cell in store.load(tmp_path / "two") for cell in done)
    finish(start(BENCH, f"{MATRIX} --runs one"))
    assert measured_episodes(tmp_path / "two") == measured_episodes(tmp_path / "one")
    assert_no_key(tmp_path, cluster.folder)
