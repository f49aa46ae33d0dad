"""Every kind of process that pz starts: it finds Python's own modules, and says why it died."""

import contextlib

import pytest

from pz_agents.runtime import LostError, open_runtime
from pz_bench import runner
from pz_bench.cell import CellSpec
from pz_envs.errors import InfraError
from pz_envs.pool import AsyncPool
from pz_envs.process import Worker

PLAY = "def play(observation, info):\n    return '1'\n"
NAMES = ("random", "types", "json", "enum", "socket", "queue")


ECHO = """
class Echo:
    def __init__(self, number=0):
        pass

    def say(self, text):
        return text
"""


def run_cell(folder, algorithm):
    spec = CellSpec(algorithm=algorithm, env="pz/Countdown-v0", episodes=1)
    (job,) = jobs = runner.plan(folder / "runs", [spec])
    runner.run_jobs(folder / "runs", jobs, workers=1, view=lambda board, ended: None)
    return job


def call_runtime():
    with contextlib.closing(open_runtime("local")) as runtime:
        (handle,) = runtime.spawn("echo:Echo")
        return runtime.call(handle, "say", "hello").result()


@pytest.fixture
def working_folder(tmp_path, monkeypatch, no_forks):
    """A working folder that Python finds modules in, as after ``python -m`` or in a notebook."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend("")
    (tmp_path / "echo.py").write_text(ECHO)
    return tmp_path


def test_files_named_like_python_s_modules_disturb_no_process(working_folder):
    for name in NAMES:
        (working_folder / f"{name}.py").write_text(PLAY)
    assert run_cell(working_folder, "random.py:play").state == "done"
    assert run_cell(working_folder, "types.py:play").state == "done"
    assert call_runtime() == "hello"
    with Worker("echo:Echo", {}) as worker:
        assert worker.call("say", "hello") == "hello"
    with contextlib.closing(AsyncPool("pz/Countdown-v0", 1)) as pool:
        pool.reset(seed=0)


def test_a_process_that_dies_at_its_start_says_why(working_folder):
    (working_folder / "gymnasium.py").write_text("raise RuntimeError('half an installation')\n")
    job = run_cell(working_folder, "random")
    assert job.state == "failed"
    assert "half an installation" in job.reason
    with pytest.raises(LostError, match="half an installation"):
        call_runtime()
    with pytest.raises(InfraError, match="half an installation"):
        AsyncPool("pz/Countdown-v0", 1)


def test_an_engine_that_dies_at_its_start_says_why(working_folder):
    (working_folder / "engine.py").write_text(
        "import os, sys\nprint('no licence found', file=sys.stderr, flush=True)\nos._exit(3)\n"
    )
    with (
        Worker("engine:Engine", {}) as worker,
        pytest.raises(InfraError, match=r"exit code 3(?s:.*)no licence found"),
    ):
        worker.call("say", "hello")
