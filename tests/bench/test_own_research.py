"""Cells of a user's algorithm on a user's environment, and how they are played."""

import json
from dataclasses import replace
from pathlib import Path

import pytest
from old_cells import store_old_cell

from pz_bench import cli, report, runner, store
from pz_bench.cell import CellSpec, training_settings
from pz_bench.commands import notes
from pz_bench.matrix import expand, load_matrix
from pz_bench.matrix.changes import explain_changes
from pz_bench.runner import cell_process, launcher
from pz_bench.runner.evaluation import agent_kwargs_of
from pz_envs.catalog import make_env
from pz_envs.checks import check_env
from pz_envs.errors import ConfigError, EnvError

DOORS = """
from pz_envs.textenv import Outcome, TextEnv

class Doors(TextEnv):
    def __init__(self, first=0, end=6):
        super().__init__()
        self.task_range = range(first, end)

    def _start(self, seed, options):
        self._task_id, self._instruction = f"room {options['index']}", "Choose a door."
        return Outcome(self._task_id, score=0.0, admissible_commands=("1", "2"))

    def _advance(self, command):
        won = command == "1"
        return Outcome("", score=float(won), reward=float(won), terminated=True, success=won)

class Split(Doors):
    train_kwargs, eval_kwargs = {"end": 4}, {"first": 4}

class Leaky(Doors):
    train_kwargs, eval_kwargs = {"end": 4}, {"first": 3}

class Wrong(Doors):
    train_kwargs = "train"
"""
MINE = """
from pz_agents.algorithms.grpo import GRPO

def loss(tokens, options):
    usual = GRPO.loss(tokens, options)
    return type(usual)(+usual[0], usual[1])

MINE = GRPO._replace(loss=loss)
"""
POOL = """
import pickle
from pz_agents.rollout import run_episodes

class First:
    def act(self, turns):
        return ["1"] * len(turns)

class Pool(First):
    def play_episodes(self, specs, make_env, **options):
        sent = pickle.loads(pickle.dumps(make_env))
        return run_episodes(First(), specs, make_env=sent, **options)
"""
LINE = "pz/NumberLine-v0"
TRAIN = {"steps": 1, "groups_per_step": 3, "group_size": 8, "choose": True, "learning_rate": 1e-3}


@pytest.fixture(autouse=True)
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("doors.py").write_text(DOORS)
    Path("mine.py").write_text(MINE)


def plan(algorithms, env="./doors.py:Doors", train=(), **row):
    row = {"models": "mini", "episodes": "all", "train": TRAIN | dict(train), **row}
    matrix = load_matrix({"rows": {"algorithms": algorithms, "environments": env, **row}})
    jobs = runner.plan(Path("runs"), expand(matrix))
    explain_changes(Path("runs"), jobs)
    return jobs


def measure(job):
    folder = store.create_cell(Path("runs"), job.spec, job.parts)
    if job.fresh:
        store.reopen_cell(folder)
    assert cell_process.measure(folder) == cell_process.DONE
    return store.read_result(folder)


def test_an_edited_algorithm_trains_again_and_no_other_row_does():
    names = ["zeroshot", "grpo", "./mine.py:MINE"]
    start, grpo, mine = map(measure, plan(names))
    assert start.weights == grpo.start_weights != grpo.weights == mine.weights
    assert (start.trained_tasks, start.on_training_data) == (None, False)
    assert 0 < mine.trained_tasks <= 3 < mine.evaluated_tasks == 6
    assert mine.on_training_data
    episode = mine.episodes[0]
    assert episode.instruction == "Choose a door."
    assert f"{episode.task_id}<|" in store.prompts_of(episode.steps)[0].replace("\n1\n2", "")

    Path("mine.py").write_text(MINE.replace("+usual", "-usual"))
    *others, again = plan(names)
    assert [job.state for job in (*others, again)] == ["done", "done", "owed"]
    assert again.changed.startswith("the algorithm's code")
    assert measure(again).weights != mine.weights

    Path("mine.py").write_text("open('was run', 'w')")
    board = report.build([start, grpo, mine], "m")
    assert [row.trained for row in board.rows if "MINE" in row.label] == [True]
    assert not Path("was run").exists()


def test_an_agent_may_pickle_make_env():
    Path("pool.py").write_text(POOL)
    (cell,) = map(measure, plan("./pool.py:Pool", episodes=2))
    assert [episode.success for episode in cell.episodes] == [True, True]


def test_an_environment_with_splits_is_not_scored_on_trained_tasks():
    (cell,) = map(measure, plan("grpo", "./doors.py:Split", {"learning_rate": 1e-30}))
    assert {episode.task_id for episode in cell.episodes} == {"room 4", "room 5"}
    assert (cell.trained_tasks, cell.evaluated_tasks, cell.on_training_data) == (0, 2, False)
    # Its policy as another cell's model: the record of its tasks and of its play goes with it.
    (played,) = map(measure, plan("zeroshot", models=f"runs/{cell.id}/train"))
    assert 0 < played.trained_tasks <= 3
    assert (played.play["choose"], played.weights) == (True, cell.weights)


def test_the_check_finds_splits_that_overlap():
    assert "splits" in check_env("./doors.py:Split").passed
    with pytest.raises(EnvError, match="`splits`: 1 tasks are in both splits: room 3"):
        check_env("./doors.py:Leaky")
    with pytest.raises(ConfigError, match=r"`train_kwargs` of doors\.py:Wrong"):
        make_env("./doors.py:Wrong", purpose="train")


def test_a_cell_plays_as_its_verdict_unless_the_matrix_differs():
    train = {"max_new_tokens": 5, "temperature": 0.7, "choose": "whole"}
    (job,) = plan("grpo", train=train)
    assert agent_kwargs_of(job.spec) == train | {"temperature": 0.0}
    (job,) = plan("grpo", train=train, agent_kwargs={"temperature": 1})
    assert agent_kwargs_of(job.spec)["temperature"] == 1


def test_training_after_sft_goes_on_as_sft_played():
    _, job = plan("./mine.py:MINE", sft={"steps": 1, "max_new_tokens": 7, "choose": False})
    settings = training_settings(job.spec)
    assert (job.spec.player, settings.max_new_tokens, settings.choose) == (
        "sft+mine.py:MINE",
        7,
        True,
    )


def test_an_earlier_release_that_played_otherwise_is_named():
    train = {"choose": False, "max_new_tokens": 2, "groups_per_step": 1, "group_size": 2}
    cell = measure(*plan("grpo", train=train))
    assert "no update" in " ".join(cell.warnings)
    assert cell.no_update
    assert cell.weights == cell.start_weights
    folder = Path("runs", cell.id)
    store_old_cell(folder, replace(cell, play={}, release="0.2.0"), 2)
    jobs = plan("grpo", train=train)
    assert jobs[0].state == "done"
    assert "--fresh outdated" in "".join(notes.list_stale(jobs))


def test_a_change_of_pz_itself_is_named_with_the_remedy(monkeypatch, capsys):
    monkeypatch.setattr(report, "write", lambda board, out: [])  # plots take seconds
    cell = measure(*plan("random", episodes=2))
    words = ["run", "-a", "random", "-e", "./doors.py:Doors", "-n", "2"]
    store.write_cell(Path("runs", cell.id), replace(cell, code=("other",)))
    assert cli.main(words) == 0
    out, err = capsys.readouterr()
    assert "--fresh" in out.splitlines()[0]
    assert "pz's own code has changed since 1 of 1 cells" in err
    assert cli.main(["plan", *words[1:], "--fresh", "random", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["cells"][0]["state"] == "owed"
    # Installed, another release is an upgrade and no edit.
    monkeypatch.setattr(runner.planning, "is_library_file", lambda file: True)
    assert runner.is_stale(replace(cell, code=("other",)))
    assert not runner.is_stale(replace(cell, code=("other",), release="0.1.0"))


@pytest.mark.slow
def test_further_evaluations_take_no_new_process_and_play_the_same(monkeypatch):
    tests = [{"environments": "./doors.py:Split"}, {"environments": "./doors.py:Leaky"}]
    jobs = plan("grpo", tests=tests)
    measure(jobs[0])
    started, start_cell = [], launcher.start_cell
    monkeypatch.setattr(
        launcher, "start_cell", lambda *a, **k: started.append(start_cell(*a, **k)) or started[-1]
    )
    runner.run_jobs(Path("runs"), jobs[1:], workers=1)
    assert [job.state for job in jobs[1:]] == ["done", "done"]
    assert [child.poll() for child in started] == [0]
    for job in jobs[1:]:
        shared = store.read_result(Path("runs", job.id))
        assert Path("runs", job.id, store.LOG).is_file()
        Path("runs", job.id, store.EPISODES).unlink()
        assert [e.steps for e in measure(job).episodes] == [e.steps for e in shared.episodes]


@pytest.mark.slow
def test_trainings_by_pzs_own_code_share_a_process_and_end_with_the_same_weights(monkeypatch):
    specs = [
        CellSpec(algorithm="grpo", model="tiny", env=LINE, seed=seed, episodes=2, train=TRAIN)
        for seed in (0, 1)
    ]
    started, start_cell = [], launcher.start_cell
    monkeypatch.setattr(
        launcher, "start_cell", lambda *a, **k: started.append(start_cell(*a, **k)) or started[-1]
    )
    jobs = runner.run_jobs(Path("shared"), runner.plan(Path("shared"), specs), workers=1).jobs
    assert ([job.state for job in jobs], len(started)) == (["done", "done"], 1)
    (alone,) = runner.plan(Path("runs"), specs[1:])
    assert measure(alone).weights == store.read_cell(Path("shared", alone.id)).weights
    assert measure(alone).weights != store.read_cell(Path("shared", jobs[0].id)).weights


def test_a_cell_with_code_of_the_user_shares_no_process():
    line = {"algorithm": "grpo", "model": "tiny", "env": LINE, "train": TRAIN}
    others = [
        {"algorithm": "./mine.py:MINE"},
        {"env": "./doors.py:Split"},
        {},
        {"model": "recipe:sokoban"},
    ]
    jobs = runner.plan(Path("runs"), [CellSpec(**line | other) for other in others])
    assert [launcher._group_of(job) == job.id for job in jobs] == [True, True, False, False]


@pytest.mark.parametrize("word", ["grpo", "smoke", "cosine", "brief", "mini", "token_mean"])
def test_a_run_folder_with_the_name_of_a_setting_changes_no_cell(word):
    train = {"preset": "smoke", "schedule": "cosine", "template": "brief", "reward_model": "mini"}
    train["options"] = {"aggregation": "token_mean"}
    (before,) = plan("grpo", train=train)
    Path(word).mkdir()
    Path(word, "config.json").write_text("{}")
    (after,) = plan("grpo", train=train)
    assert (after.spec, after.id) == (before.spec, before.id)


def test_other_players_share_the_weights_and_have_rows_of_their_own():
    players = [{"agent_kwargs": {"temperature": 1}}]
    jobs = plan("grpo", players=players, agent_kwargs={"top_k": 5})
    assert jobs[0].id == jobs[1].source == plan("grpo", agent_kwargs={"top_k": 5})[0].id
    assert jobs[1].spec.agent_kwargs == {"top_k": 5, "temperature": 1}
    usual, sampled = map(measure, plan("grpo", players=players))
    assert (usual.play["temperature"], sampled.play["temperature"]) == (0, 1)
    assert usual.weights == sampled.weights
    board = report.build([usual, sampled], "m")
    assert (len(board.rows), board.same_weights) == (2, ())


def test_a_test_with_agent_arguments_is_a_column_of_the_same_row():
    free = {"environments": "./doors.py:Doors", "agent_kwargs": {"choose": False}}
    with pytest.raises(ConfigError, match="needs a `label`"):
        plan("grpo", tests=[free])
    usual, other = plan("grpo", tests=[free | {"label": "Free"}])
    assert other.source == usual.id
    cells = [measure(usual), replace(measure(other), column_label="Free")]
    (line,) = report.build(cells, "s").rows
    assert sorted(score.choose for score in line.scores) == ["no", "tokens"]
    assert "[choose" not in line.label
