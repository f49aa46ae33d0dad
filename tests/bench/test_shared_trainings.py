"""A training is found by what decides it, and a trained cell plays its verdict's episodes."""

import json
import shlex
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from pz_agents.training.verdict.judge import count_episodes
from pz_bench import runner, store
from pz_bench.cell import cell_id, training_settings
from pz_bench.cell.revisions import list_revisions
from pz_bench.cli import main
from pz_bench.matrix import expand, load_matrix
from pz_bench.matrix.selection import read_options
from pz_bench.runner import cell_process
from tests.support.cells import InProcess

pytestmark = pytest.mark.usefixtures("no_plots")

RUNS, LINE = Path("runs"), "pz/NumberLine-v0"
SMALL = {"steps": 2, "groups_per_step": 1, "group_size": 2, "max_new_tokens": 4, "save_every": 1}
GRPO = {"algorithms": ["grpo"], "environments": [LINE], "models": ["tiny"], "train": SMALL}
GRPO |= {"max_turns": 1}
LEARNER = """
from pathlib import Path


class Memo:
    hint = ""

    def act(self, turns):
        return [turn.info["admissible_commands"][0] for turn in turns]

    def learn(self, trajectories):
        self.hint = Path("hint.txt").read_text()

    def save(self, folder):
        (folder / "memo.txt").write_text(self.hint)

    def load(self, folder):
        self.hint = (folder / "memo.txt").read_text()
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def plan(*rows, fresh=()):
    selection = read_options(matrix={"name": "m", "rows": list(rows)})
    return selection.plan_jobs(RUNS, selection.cells, False, fresh)


def measure(jobs):
    runner.run_jobs(RUNS, jobs, workers=1, launch=InProcess)
    assert [(job.state, job.reason) for job in jobs] == [("done", None)] * len(jobs)
    return jobs


def count_trainings():
    """No two trainings have the same times."""
    return len({file.read_text() for file in RUNS.rglob("timings.jsonl")})


def store_training(job):
    """Store a cell with a policy, as planning sees it."""
    folder = store.create_cell(RUNS, job.spec, job.parts)
    store.policy_folder(folder, best=True).mkdir(parents=True)
    cell = store.finish_cell(folder, "done")
    store.write_cell(folder, replace(cell, revisions=list_revisions(job.spec)))
    return job.id


@pytest.mark.parametrize(
    "scoring",
    [
        {"episodes": 20},
        {"max_tokens": 50},
        {"max_seconds": 9},
        {"max_repeats": 2},
        {"tasks": [3, 4]},
        {"agent_kwargs": {"temperature": 0.5}},
        {"env_kwargs": {"max_position": 9}},
        {"max_turns": 3},
    ],
    ids=str,
)
def test_other_scoring_takes_the_stored_training(scoring):
    row = GRPO | {"train": SMALL | {"max_turns": 1, "env_kwargs": {"max_position": 3}}}
    stored = store_training(*plan(row))
    (job,) = plan(row | scoring)
    assert (job.state, job.trained_by, job.trains) == ("owed", stored, False)


@pytest.mark.parametrize(
    "change",
    [
        {"train": SMALL | {"steps": 3}},
        {"seeds": [1]},
        {"max_turns": 3},
        {"env_kwargs": {"max_position": 9}},
        {"models": ["mini"]},
        {"algorithms": ["raft"]},
    ],
    ids=str,
)
def test_other_training_is_not_taken(change):
    store_training(*plan(GRPO))
    (job,) = plan(GRPO | change | {"episodes": 20})
    assert (job.trained_by, job.trains) == ("", True)


def test_only_the_trained_file_decides_a_training():
    def write(name, first):
        rows = (f"{n} + 1?,{n + 1}\n" for n in range(first, first + 30))
        Path(name).write_text("question,answer\n" + "".join(rows))

    write("train.csv", 0)
    write("test.csv", 100)
    row = GRPO | {"environments": ["pz_agents.data:Questions"], "env_kwargs": {"path": "test.csv"}}
    row["train"] = SMALL | {"env_kwargs": {"path": "train.csv"}}
    stored = store_training(*plan(row))
    write("test.csv", 2000)
    assert plan(row)[0].trained_by == stored
    write("train.csv", 3000)
    assert plan(row)[0].trained_by == ""


def test_training_with_earlier_defaults_is_taken_and_marked():
    (job,) = plan(GRPO)
    job.parts["spec"]["train"]["max_grad_norm"] = 7.0
    job.id = cell_id(job.parts)
    stored = store_training(job)
    (job,) = plan(GRPO | {"episodes": 20})
    assert (job.trained_by, job.parts["spec"]["train"]["max_grad_norm"]) == (stored, 7.0)
    assert "`train.max_grad_norm` was 7.0" in job.other_defaults
    assert plan(GRPO | {"episodes": 20}, fresh=["defaults"])[0].trains


@pytest.mark.slow
def test_more_episodes_train_neither_sft_nor_what_follows_it():
    row = GRPO | {"sft": {"steps": 1, "groups_per_step": 1}, "best": True, "episodes": 1}
    before = measure(plan(row))
    after = measure(plan(row | {"episodes": 2}))
    assert count_trainings() == 2
    old, new = ([store.read_result(RUNS / job.id) for job in jobs] for jobs in (before, after))
    assert [len(cell.episodes) for cell in new] == [2, 2, 2]
    for name in ("weights", "training_cpu_seconds", "train_metrics"):
        assert [getattr(cell, name) for cell in new] == [getattr(cell, name) for cell in old]

    for job in before:
        shutil.rmtree(RUNS / job.id)
    assert store.verify(RUNS) == []
    measure(plan(row | {"episodes": 3}))
    assert count_trainings() == 2
    assert all(job.trains for job in plan(row | {"episodes": 4}, fresh=["sft"]) if not job.source)


@pytest.mark.slow
def test_rows_that_differ_in_their_scoring_train_once():
    rows = [GRPO | {"episodes": 1, "agent_kwargs": {"temperature": value}} for value in (0, 1)]
    measure(plan(*rows))
    assert count_trainings() == 1


@pytest.mark.slow
def test_stopped_training_goes_on_under_other_scoring(monkeypatch):
    def stop(self, phase, done, total, **unused):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(cell_process.Progress, "__call__", stop)
        with pytest.raises(KeyboardInterrupt):
            measure(plan(GRPO | {"episodes": 1}))
    (stopped,) = RUNS.rglob("timings.jsonl")
    (job,) = measure(plan(GRPO | {"episodes": 2}))
    first, _ = (RUNS / job.id / "train/timings.jsonl").read_text().splitlines()
    assert stopped.read_text().splitlines() == [first]


@pytest.mark.slow
def test_taken_training_keeps_the_record_of_its_files(capsys):
    Path("memo.py").write_text(LEARNER)
    Path("hint.txt").write_text("left")
    line = "run -a learn -e pz/Vault-v0 --set train.agent=./memo.py --set train.steps=1 -n"
    assert [main(shlex.split(f"{line} {count}")) for count in (2, 3)] == [0, 0]
    assert "`episodes` was 2 and is 3 (its training is kept)" in "".join(capsys.readouterr())
    assert count_trainings() == 1
    Path("hint.txt").write_text("right")
    assert main(shlex.split(f"{line} 3")) == 0
    assert count_trainings() == 2


def test_trained_column_plays_the_longest_verdict():
    long = GRPO | {"train": SMALL | {"verdict_episodes": 150}, "best": True}
    long["tests"] = [{"environments": ["pz/Countdown-v0"], "episodes": 3}]
    rows = [long, GRPO | {"algorithms": ["raft", "random"]}]
    specs = expand(load_matrix({"rows": rows}))
    assert {(spec.env, spec.episodes) for spec in specs} == {(LINE, 150), ("pz/Countdown-v0", 3)}
    assert {spec.source.episodes for spec in specs} == {150}
    assert expand(load_matrix({"rows": [GRPO | {"episodes": 2}]}))[0].episodes == 2


@pytest.mark.slow
def test_new_training_is_not_held_to_a_small_table(capsys):
    assert main(shlex.split(f"run -a random -e {LINE}")) == 0
    capsys.readouterr()
    line = f"plan -a grpo -e {LINE} --model tiny --set train.verdict_episodes=40 --json"
    assert main(shlex.split(line)) == 0
    assert json.loads(capsys.readouterr().out)["cells"][0]["episodes"] == 40


def test_cells_with_the_earlier_five_episodes_are_found(monkeypatch):
    row = GRPO | {"algorithms": ["grpo", "random"], "best": True}
    with monkeypatch.context() as patch:
        patch.setattr("pz_bench.matrix.following.count_episodes", lambda settings: 0)
        stored = list(map(store_training, plan(row)))
    for name in stored:
        store.write_cell(RUNS / name, replace(store.read_cell(RUNS / name), release="0.13.0"))
    assert [(job.id, job.state) for job in plan(row)] == [(name, "done") for name in stored]
    renewed = plan(row, fresh=["defaults"])[0]
    assert (renewed.trained_by, renewed.trains) == (stored[0], False)
    assert renewed.spec.episodes == count_episodes(training_settings(renewed.spec)) > 5
