"""Runs that are stopped from outside: SIGTERM, and SIGKILL at twenty points that a seed chose.

The signals are real. What must come out is the exit status, a checkpoint of the last whole step,
handlers as they were before, and, from the same command, the bytes of a run that nobody stopped.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import fleet_toy
import pytest
import torch

pytest.importorskip("trl", reason="needs pz-agents[train]")

from pz_agents import cli
from pz_agents.rollout import ExperienceStore
from pz_agents.runtime import open_runtime
from pz_agents.training import checkpoint, steps
from pz_agents.training import run as training
from pz_agents.training.metrics import MetricsLog, read_metrics
from pz_agents.training.settings import TrainSettings
from tests.support.house import HOUSE, House

pytestmark = pytest.mark.timeout(600)


def settings(model: Path | str, **changes: Any) -> dict[str, Any]:
    given = {
        "env": "fleet_toy:ParityEnv",
        "model": str(model),
        "steps": 4,
        "groups_per_step": 2,
        "group_size": 2,
        "learning_rate": 1e-3,
        "max_new_tokens": 6,
        "max_turns": 1,
        "save_every": 2,
        **changes,
    }
    return TrainSettings(**given).model_dump(mode="json")


UNIZERO = {
    "algorithm": "unizero",
    "preset": "none",
    "env": HOUSE,
    "steps": 3,
    "slots": 2,
    "episodes_per_step": 2,
    "max_turns": 6,
    "network": {"embed": 32, "heads": 2, "buckets": 256, "dropout": 0.0, "layers": 1},
    "learner": {"batch_windows": 4, "precision": "fp32"},
    "replay": {"horizon": 4},
    "search": {"simulations": 4},
    "branching": 4,
    "eval_episodes": 0,
    "save_every": 50,
}


@pytest.fixture(autouse=True)
def _one_thread():
    before = torch.get_num_threads()
    yield
    torch.set_num_threads(before)


def contents(folder: Path) -> dict[str, bytes]:
    """What a run left: its newest checkpoint, policy, metrics and store."""
    newest = checkpoint.newest(folder / "checkpoints")
    found = {
        path.relative_to(folder).as_posix(): path.read_bytes()
        for top in (newest, folder / "policy", folder / "metrics.jsonl")
        for path in (top, *top.rglob("*"))
        if path.is_file()
    }
    # Equal values, but which of them are one object differs after a resume.
    found = {name: data for name, data in found.items() if not name.endswith("memory.pt")}
    if (folder / "experience.db").exists():
        copy = folder / "copy.db"
        with ExperienceStore(folder / "experience.db") as store:
            store.snapshot(copy)
        found["experience.db"] = copy.read_bytes()
        copy.unlink()
    return found


# SIGTERM.


def run_command(monkeypatch: pytest.MonkeyPatch, given: dict[str, Any], folder: Path) -> int:
    """Run ``pz-agents train`` in this process; returns the exit status."""
    file = folder.parent / f"{folder.name}.json"
    file.write_text(json.dumps(given))
    words = ["pz-agents", "train", "--config", str(file), "--out", str(folder)]
    monkeypatch.setattr(sys, "argv", words)
    with pytest.raises(SystemExit) as ended:
        cli.main()
    return int(ended.value.code or 0)


class Sender:
    """Sends this process a signal the first time that it is asked while ``when`` says so."""

    def __init__(self, number: int, when: Callable[[], bool]) -> None:
        self.number, self.when, self.sent = number, when, False
        self.turn = threading.Lock()  # environments step in threads

    def __call__(self) -> None:
        with self.turn:
            if not self.sent and self.when():
                self.sent = True
                os.kill(os.getpid(), self.number)


@pytest.mark.sweep_all_but("while episodes are played-grpo", "after the second step-unizero")
@pytest.mark.parametrize("algorithm", ["grpo", "ppo", "unizero"])
@pytest.mark.parametrize("place", ["while episodes are played", "after the second step"])
def test_sigterm_leaves_a_checkpoint_and_exits_143_and_the_same_command_goes_on(
    micro, tmp_path, monkeypatch, algorithm, place
):
    straight, cut = tmp_path / "straight", tmp_path / "cut"
    given = UNIZERO if algorithm == "unizero" else settings(micro, algorithm=algorithm, steps=3)
    given = given | {"save_every": 50}

    def steps_done() -> int:
        return len(read_metrics(cut / "metrics.jsonl")) if cut.exists() else 0

    stop = Sender(signal.SIGTERM, lambda: steps_done() == 2)
    playing = place.startswith("while")

    class Metrics(MetricsLog):
        def write(self, *given: Any) -> None:
            super().write(*given)
            if not playing:
                stop()

    if playing:
        monkeypatch.setattr(House, "breaks", staticmethod(stop))
        monkeypatch.setattr(fleet_toy.ParityEnv, "on_step", staticmethod(stop))
    monkeypatch.setattr(steps, "MetricsLog", Metrics)
    allowed = {"checkpoints/step_000003/manifest.json"} if algorithm == "unizero" else set()
    assert run_command(monkeypatch, given, straight) == 0
    handlers = [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)]
    assert run_command(monkeypatch, given, cut) == 143
    assert stop.sent
    assert [signal.getsignal(n) for n in (signal.SIGINT, signal.SIGTERM)] == handlers
    assert checkpoint.step_of(checkpoint.newest(cut / "checkpoints")) == 2
    assert run_command(monkeypatch, given, cut) == 0
    one, two = contents(straight), contents(cut)
    assert {name for name in one | two if one.get(name) != two.get(name)} <= allowed


def test_ctrl_c_still_exits_130(micro, tmp_path, monkeypatch):
    stop = Sender(signal.SIGINT, lambda: True)
    monkeypatch.setattr(fleet_toy.ParityEnv, "on_step", staticmethod(stop))
    assert run_command(monkeypatch, settings(micro), tmp_path / "run") == 130


def test_a_server_that_is_told_to_end_exits_143():
    process = subprocess.Popen(
        [sys.executable, "-m", "pz_agents.cli", "serve", "--model", "scripted:hello"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    try:
        assert process.stdout is not None
        assert re.search(r"http://127\.0\.0\.1:\d+/v1", process.stdout.readline())
        process.send_signal(signal.SIGTERM)
        _, errors = process.communicate(timeout=120)
    finally:
        process.kill()
    assert process.returncode == 143
    assert "Traceback" not in errors


# E18: SIGKILL at twenty points.


def killed(how: str, chosen: TrainSettings, folder: Path, points: int) -> list[list[str]]:
    """Run ``tests/support/kills.py`` and return the words of its lines."""
    words = [sys.executable, "-m", "kills", how, chosen.model_dump_json(), str(folder), str(points)]
    path = os.pathsep.join([os.environ["PYTHONPATH"], *sys.path])
    done = subprocess.run(
        words,
        capture_output=True,
        text=True,
        env={**os.environ, "OMP_NUM_THREADS": "1", "PYTHONPATH": path},
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return [line.split() for line in done.stdout.splitlines()]


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("points", [8, pytest.param(20, marks=pytest.mark.sweep)])
def test_a_run_killed_with_sigkill_at_any_point_resumes_to_the_same_bytes(micro, tmp_path, points):
    lines = killed("everywhere", TrainSettings(**settings(micro)), tmp_path, points)
    assert [(line[0], line[2]) for line in lines] == [("-9", "0")] * points, lines
    assert {line[1] for line in lines} == {"0", "2", "4"}, "before, between and after checkpoints"
    expected = contents(tmp_path / "straight-0")
    assert len(expected) >= 10
    assert contents(tmp_path / "straight-1") == expected
    for point in range(points):
        assert contents(tmp_path / f"point-{point}") == expected, lines[point]


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.sweep
def test_a_driver_of_ray_workers_killed_three_times_resumes_to_the_bytes_of_one_process(
    micro, tmp_path, monkeypatch
):
    pytest.importorskip("ray", reason="needs pz-agents[ray]")
    given = settings(micro, steps=6, save_every=1, resources={"worker": {"cpus": 0.1}})
    with contextlib.closing(open_runtime("ray", cpus=2)) as opened:
        address = opened.ray.get_runtime_context().gcs_address
        chosen = TrainSettings(**given | {"runtime": f"ray:{address}", "workers": 1})
        lines = killed("one_run", chosen, tmp_path, 3)
    assert [line[0] for line in lines] == ["-9"] * 3 + ["0"], lines
    saved = [int(line[1]) for line in lines]
    assert saved == sorted(saved)
    assert saved[-1] == 6
    training.train(TrainSettings(**given), tmp_path / "local")
    one = contents(tmp_path / "local")
    two = contents(tmp_path / "run")
    assert one.keys() == two.keys()
    ours = {name for name in one if one[name] != two[name]}
    assert {Path(name).name for name in ours} <= {"config.json", "manifest.json"}
