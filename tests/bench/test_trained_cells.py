"""What becomes of a cell's training: an early end, the best checkpoint, further test sets."""

from __future__ import annotations

from functools import partial
from types import SimpleNamespace

import pytest
import torch
from safetensors.numpy import load_file

from pz_agents.learner.memory import Machine
from pz_agents.models import load_model, merge_adapter, tiny_folder
from pz_agents.training import checkpoint
from pz_agents.training.metrics import read_metrics
from pz_bench import cli, report, runner, store
from pz_bench.cell import CellSpec, training_settings
from pz_bench.matrix import expand, load_matrix, parse_matrix, select
from pz_bench.runner import cell_process
from pz_bench.runner.node import Node, Schedule

pytestmark = pytest.mark.usefixtures("no_plots")

# Rewards differ within a group and fall from step to step: the first checkpoint is the best.
REWARD = """
import itertools

calls = itertools.count()

def falling(completions, **_):
    call = next(calls)
    return [number % 2 - call for number in range(len(completions))]
"""


@pytest.fixture
def jobs(tmp_path):
    (tmp_path / "reward.py").write_text(REWARD)
    train = {"steps": 50, "groups_per_step": 1, "group_size": 4, "max_turns": 1, "save_every": 2}
    train |= {"max_new_tokens": 16, "learning_rate": 1e-3}
    row = {
        "algorithms": ["grpo"],
        "environments": ["pz/Countdown-v0"],
        "models": ["tiny"],
        "episodes": 2,
        "max_turns": 1,
        "agent_kwargs": {"max_new_tokens": 8},
        "train": train | {"reward_function": f"{tmp_path}/reward.py:falling"},
        "best": True,
        "tests": [{"environments": ["pz/Points24-v0"], "episodes": 1}],
    }
    jobs = runner.plan(tmp_path, expand(parse_matrix({"name": "m", "rows": [row]}, (), "test")))
    for job in jobs:
        store.create_cell(tmp_path, job.spec, job.parts)
    return jobs


def after_step(monkeypatch, step, action):
    def progress(self, phase, done, total, **_):
        if (phase, done) == ("train", step):
            action()

    monkeypatch.setattr(cell_process.Progress, "__call__", progress)


def test_a_cell_ended_early_has_its_last_and_its_best_on_every_test(tmp_path, jobs, monkeypatch):
    finish = ["finish", jobs[0].id[:6], "--runs", str(tmp_path)]
    assert cli.main(finish) == cli.USAGE
    after_step(monkeypatch, 2, lambda: cli.main(finish))
    for job in jobs:
        assert cell_process.measure(tmp_path / job.id) == cell_process.DONE
    assert cli.main(finish) == cli.USAGE
    assert store.verify(tmp_path) == []
    assert [path.parent.name for path in tmp_path.glob("*/train")] == [jobs[0].id]
    assert not list(tmp_path.glob("*/train/checkpoints"))

    board = report.build(store.load(tmp_path), "m")
    assert {row.label: [score.status for score in row.scores] for row in board.rows} == {
        "grpo · tiny": ["ranked", "ranked"],
        "grpo (best) · tiny": ["ranked", "ranked"],
    }
    assert [line.partition(": ")[2] for line in board.left_out] == [
        "training was ended after step 3 of 50",
        "the best checkpoint is that of step 2 of 3",
    ]
    last, best = (
        [episode.steps[0]["log_probs"] for episode in store.read_episodes(tmp_path / job.id)]
        for job in jobs
        if job.spec.env == "pz/Countdown-v0"
    )
    assert last != best

    # Trained anew, even by a command that does not name them, its evaluations are owed again.
    def interrupt(folder, job):
        raise KeyboardInterrupt

    runner.renew(jobs[:1], ["all"])
    with pytest.raises(KeyboardInterrupt):
        runner.run_jobs(tmp_path, jobs[:1], workers=1, view=lambda *_: None, launch=interrupt)
    assert {job.state for job in runner.plan(tmp_path, [job.spec for job in jobs])} == {"owed"}


def test_a_cell_that_crashed_is_ended_at_its_last_checkpoint(tmp_path, jobs, monkeypatch):
    spec = jobs[0].spec.model_copy(update={"train": {**jobs[0].spec.train, "keep_checkpoints": 1}})
    folder = store.create_cell(tmp_path, spec, jobs[0].parts)
    after_step(monkeypatch, 3, lambda: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        cell_process.measure(folder)
    assert cell_process.finish(folder) is False
    cell_process.measure(folder)
    assert store.read_cell(folder).status == "done"
    assert len(read_metrics(folder / "train" / "metrics.jsonl")) == 3
    assert checkpoint.last_step(folder / "train") == 3  # the last whole step was saved


def test_an_evaluation_without_its_policy_stays_owed(tmp_path, jobs):
    runner.run_jobs(tmp_path, jobs[1:], workers=1, view=lambda *_: None)
    assert all(job.state == "owed" and jobs[0].id in job.reason for job in jobs[1:])


def laptop(runs, *changes):
    small = ["models=[tiny]", "seeds=[0]", "environments=[pz/Countdown-v0]", "episodes=2"]
    cells = expand(load_matrix("laptop", [*small, *changes]))
    return runner.plan(runs, select(cells, ["grpo", "raft"])[0])


def test_algorithms_share_one_sft_cell_and_wait_for_it(tmp_path):
    sft, grpo, raft = jobs = laptop(tmp_path)
    assert [job.spec.player for job in jobs] == ["sft", "sft+grpo", "sft+raft"]
    assert [job.id for job in laptop(tmp_path, "algorithms=[grpo, raft]")] == [
        job.id for job in jobs
    ]
    assert laptop(tmp_path, "sft.steps=3")[1].id != grpo.id
    assert laptop(tmp_path, "train.steps=3")[0].id == sft.id
    schedule = Schedule([grpo, raft, sft], Node(Machine()))
    assert [schedule.take(), schedule.take()] == [sft, None]
    schedule.release(sft)
    assert [schedule.take(), schedule.take()] == [grpo, raft]
    runner.renew(jobs, [sft.id])
    assert all(job.fresh for job in jobs)


def test_what_goes_on_from_sft_gets_other_tasks_than_sft_had(tmp_path):
    sft, grpo, raft = (training_settings(job.spec).seed for job in laptop(tmp_path))
    assert sft == 0 != grpo == raft
    assert training_settings(laptop(tmp_path, "seeds=[1]")[1].spec).seed not in (1, grpo)


def test_a_cell_is_evaluated_with_the_threads_of_its_training_and_keeps_its_id(
    tmp_path, monkeypatch, request
):
    monkeypatch.setattr("pz_agents.training.run.plot_metrics", lambda *given: [])
    request.addfinalizer(partial(torch.set_num_threads, torch.get_num_threads()))
    seen, evaluate = [], cell_process._evaluate

    def noting(*given):
        seen.append(torch.get_num_threads())
        evaluate(*given)

    monkeypatch.setattr(cell_process, "_evaluate", noting)
    jobs = laptop(tmp_path, "sft.threads=2")
    assert [job.id for job in jobs] == [job.id for job in laptop(tmp_path)]
    cell_process.measure(store.create_cell(tmp_path, jobs[0].spec, jobs[0].parts))
    assert seen == [2]


@pytest.mark.parametrize("rank", [0, 2])
def test_rl_goes_on_from_the_weights_of_sft_and_is_compared_with_it(tmp_path, monkeypatch, rank):
    monkeypatch.setattr("pz_agents.training.run.plot_metrics", lambda *given: [])
    weights = [load_file(tiny_folder() / "model.safetensors")]
    changes = (f"sft.lora_rank={rank}", "train.steps=1", "train.learning_rate=1.0e-9")
    for job in laptop(tmp_path, *changes)[:2]:
        folder = store.create_cell(tmp_path, job.spec, job.parts)
        assert cell_process.measure(folder) == cell_process.DONE
        weights.append(load_file(merge_adapter(store.policy_folder(folder)) / "model.safetensors"))
    tiny, sft, grpo = (tensors["model.layers.0.mlp.up_proj.weight"] for tensors in weights)
    assert abs(grpo - sft).max() < 1e-6 < abs(sft - tiny).max()
    assert store.verify(tmp_path) == []
    assert len(report.build(store.load(tmp_path), "m").comparisons) == 1


@pytest.mark.parametrize(("turns", "episodes"), [(1, 32), (50, 15), (400, 8)])
def test_evaluated_episodes_fit_the_kv_cache(turns, episodes):
    spec = CellSpec(algorithm="zeroshot", env="pz/Countdown-v0", model="mini", max_turns=turns)
    model = SimpleNamespace(cpu_cache_tokens=48_000)
    assert cell_process.choose_concurrency(spec, model) == episodes


def test_small_models_keep_their_concurrency():
    spec = CellSpec(algorithm="zeroshot", env="pz/Countdown-v0", model="mini")
    assert load_model("tiny").cpu_cache_tokens == 0
    assert cell_process.choose_concurrency(spec, load_model("mini")) == 32
