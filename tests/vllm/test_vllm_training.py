"""Whole training runs whose engines are vLLM.

``engine_gap`` is how far the sampler's log-probs are from the learner's. It stays small only where
the weights of every step arrive, the tied head and an adapter included.
"""

from __future__ import annotations

import contextlib
import os
import signal
from pathlib import Path
from typing import Any

import pytest

from pz_agents.cluster.fleet import Fleet
from pz_agents.errors import ModelError
from pz_agents.llm_rl.collector import Player
from pz_agents.llm_rl.modes import train_both
from pz_agents.models.remote import SharedModel
from pz_agents.runtime import connect, open_runtime
from pz_agents.training import run
from pz_agents.training.metrics import read_metrics
from pz_agents.training.settings import TrainSettings


def settings(**changes: Any) -> TrainSettings:
    given = {
        "env": "fleet_toy:ParityEnv",
        "steps": 3,
        "groups_per_step": 3,
        "group_size": 4,
        "learning_rate": 1e-3,
        "temperature": 2.0,
        "max_new_tokens": 6,
        "max_turns": 3,
        "eval_episodes": 6,
        "engines": 1,
    }
    return TrainSettings(**given | changes)


def assert_on_policy(chosen: TrainSettings, folder: Path) -> None:
    lines = read_metrics(folder / "metrics.jsonl")
    assert [line["version"] for line in lines] == [0, 1, 2]
    assert all(line["grad_norm"] > 0 and line["engine_gap"] < 1e-3 for line in lines)
    for name, value in Player(chosen, folder / "policy").evaluate(6).items():
        assert lines[-1][f"eval_{name}"] == value


def test_an_engine_beside_the_learner_sleeps_while_an_adapter_is_trained(tmp_path, caplog):
    caplog.set_level("INFO", "pz_agents.training.progress")
    slept = []

    class Watched(Fleet):
        def make_room(self) -> None:
            super().make_room()
            model = SharedModel(connect(self.handles[-1].address))
            model.wanted = -2  # so that the request reaches vLLM
            with pytest.raises(ModelError, match="asleep"):
                model.score(model.encode("a"), [model.encode("b")])
            slept.append(self.requested)

    chosen = settings(colocate_all=True, lora_rank=4)
    with contextlib.closing(open_runtime("local")) as runtime:
        run.train(chosen, tmp_path, fleet=Watched(chosen, runtime))
    assert slept == [1, 2, 3]
    assert caplog.text.count("engines (1) sample with vLLM") == 1
    assert "files" not in caplog.text
    assert_on_policy(chosen, tmp_path)


def test_a_run_logs_its_children_and_the_share_of_cached_tokens(tmp_path):
    chosen = settings(env="toy_envs:Long", workers=2, steps=1, eval_episodes=0, vllm_required=True)
    train_both(chosen, tmp_path, resume="never")
    (line,) = read_metrics(tmp_path / "metrics.jsonl")
    assert line["failed"] == 0
    assert 0 < line["cached_share"] < 1
    logs = {path.name for path in (tmp_path / "logs").iterdir()}
    assert {"engine-0.log", "rolloutworker-1.log", "rolloutworker-2.log"} <= logs
    assert not list(tmp_path.glob("before-*"))


def test_an_engine_on_ray_that_is_killed_comes_back_with_the_newest_weights(tmp_path):
    chosen = settings(runtime="ray", vllm_required=True)
    with contextlib.closing(open_runtime("ray", cpus=2)) as runtime:
        fleet = Fleet(chosen, runtime)

        def kill(step: int, *_: Any) -> None:
            if step == 1:
                os.kill(runtime.pid(fleet.handles[-1]), signal.SIGKILL)

        run.train(chosen, tmp_path, fleet=fleet, on_progress=kill)
    assert fleet.replaced == 1
    assert_on_policy(chosen, tmp_path)


def test_ranks_that_lose_one_go_back_with_an_engine_that_plays_ahead(tmp_path, monkeypatch):
    chosen = settings(
        learner_ranks=2, max_staleness=1, correction="token_truncate", steps=4, save_every=2
    )
    seen, spawned = [], []
    with contextlib.closing(open_runtime("local")) as runtime:
        fleet, spawn = Fleet(chosen, runtime), runtime.spawn

        def spawn_ranks(*arguments: Any, **options: Any) -> Any:
            spawned[:] = spawn(*arguments, **options)
            return list(spawned)

        def kill(step: int, *_: Any) -> None:
            seen.append(step)
            if seen == [1, 2, 3]:
                os.kill(runtime.pid(spawned[1]), signal.SIGKILL)

        monkeypatch.setattr(runtime, "spawn", spawn_ranks)
        run.train(chosen, tmp_path, fleet=fleet, on_progress=kill)
    assert seen == [1, 2, 3, 3, 4]
    assert fleet.replaced == 0
    lines = read_metrics(tmp_path / "metrics.jsonl")
    assert [line["version"] for line in lines] == [0, 1, 2, 3]
    assert all(0 <= line["staleness"] <= 1 for line in lines)
    assert all(line["engine_gap"] < 1e-3 for line in lines if not line["staleness"])
