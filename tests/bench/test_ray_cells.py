"""Cells through a runtime: the same files as on one machine, and a run that goes on."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import time
from dataclasses import replace
from unittest import mock

import pytest

from pz_agents.runtime import LostError, open_runtime, ray_runtime
from pz_bench import runner, store
from pz_bench.cell import CellSpec
from pz_bench.runner import launch_on

AGENT = """
import os, time

class Mine:
    def __init__(self, die=False):
        self.die = die
        self.ended = 0

    def end(self, trajectory):
        self.ended += 1

    def act(self, turns):
        if self.die:
            print("about to die", flush=True)
            os.kill(os.getpid(), 9)
        while self.ended >= 3 and "HOLD_AGENT" in os.environ:  # until the test stops it
            time.sleep(0.02)
        return [f"<answer>{turn.seed % 97}</answer>" for turn in turns]
"""


@pytest.fixture
def agent(tmp_path):
    path = tmp_path / "mine.py"
    path.write_text(AGENT)
    return path


def spec(agent, **changes):
    values = {"algorithm": f"{agent}:Mine", "env": "pz/Countdown-v0", "episodes": 4}
    return CellSpec(**(values | changes))


def ignore(board, ended):
    pass


def played(runs):
    return [
        (result.id, [replace(episode, seconds=0.0) for episode in result.episodes])
        for result in store.load(runs)
    ]


def run(runs, specs, launch=None):
    jobs = runner.plan(runs, specs)
    runner.run_jobs(runs, jobs, workers=2, view=ignore, launch=launch)
    return jobs


def wait_for(condition, seconds=90.0):
    give_up = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < give_up, "waited too long"
        time.sleep(0.05)


@pytest.mark.sweep_all_but("ray")
@pytest.mark.parametrize("name", ["local", "ray"])
def test_cells_in_actors_leave_the_files_of_cells_in_processes(tmp_path, agent, name):
    if name == "ray":
        pytest.importorskip("ray", reason="needs pz-agents[ray]")
    good = [spec(agent, seed=seed) for seed in (0, 1)]
    crash = spec(agent, agent_kwargs={"die": True})
    run(tmp_path / "here", good)
    with contextlib.closing(open_runtime(name, cpus=2)) as runtime:
        jobs = run(tmp_path / "there", [*good, crash], launch_on(runtime))
    assert [job.state for job in jobs] == ["done", "done", "failed"]
    assert jobs[2].attempts == 2
    assert "SIGKILL" in jobs[2].reason
    assert "about to die" in jobs[2].reason
    there = [cell for cell in played(tmp_path / "there") if cell[0] != crash.id]
    assert there == played(tmp_path / "here")
    assert store.verify(tmp_path / "there") == []
    names = [
        {path.name for path in (tmp_path / place / good[0].id).iterdir()}
        for place in ("here", "there")
    ]
    assert names[0] == names[1]


@pytest.mark.slow
def test_the_command_is_interrupted_on_ray_and_goes_on_without_it(tmp_path, agent):
    pytest.importorskip("ray", reason="needs pz-agents[ray]")
    cell = spec(agent, episodes=60)
    runs = tmp_path / "runs"
    command = [sys.executable, "-c", "import sys; from pz_bench.cli import main; sys.exit(main())"]
    options = ["run", "--agent", cell.algorithm, "--env", cell.env, "--episodes", "60"]
    options += ["--runs", str(runs), "--out", str(tmp_path / "out")]
    process = subprocess.Popen(
        [*command, *options, "--ray", "local"],
        env={**os.environ, "COLUMNS": "120", "HOLD_AGENT": "1"},
    )
    try:
        wait_for(
            lambda: any(f.read_bytes().count(b"\n") > 2 for f in runs.glob("*/episodes.jsonl"))
        )
        process.send_signal(signal.SIGINT)
        assert process.wait(90) == 130
    finally:
        process.kill()
        process.wait()
    (result,) = store.load(runs)
    assert result.status == "partial"
    assert 0 < len(result.episodes) < 60
    folder = runs / result.id
    assert not store.is_held(folder)
    (job,) = run(runs, [result.spec], None)
    assert job.state == "done"
    before = result.episodes
    (result,) = store.load(runs)
    # Episodes are played several at once: those that were done need not be the first ones.
    done = {each.episode for each in before}
    assert [each for each in result.episodes if each.episode in done] == list(before)
    assert len(result.episodes) == 60


def test_cell_whose_nodes_keep_dying_stays_pending(tmp_path, agent):
    runtime = mock.Mock()
    runtime.spawn.return_value = ["actor"]
    runtime.call.return_value.result.side_effect = LostError("the node died")
    (job,) = run(tmp_path / "runs", [spec(agent)], launch_on(runtime))
    assert (job.state, job.reason) == ("owed", "its actor or its node was lost 5 times")
    assert [job.state for job in runner.plan(tmp_path / "runs", [spec(agent)])] == ["owed"]


def test_the_option_names_a_runtime():
    assert [ray_runtime(text) for text in ("local", "auto", "10.0.0.1:6379")] == [
        "ray",
        "ray:auto",
        "ray:10.0.0.1:6379",
    ]
