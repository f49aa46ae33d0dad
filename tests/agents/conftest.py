"""The one-layer model that the tests of whole runs start from, and the runtimes they have."""

from __future__ import annotations

import contextlib
import signal
from pathlib import Path
from unittest import mock

import pytest
import torch
from stopping import StopHereError
from tiny_recipe import Recipe, tiny_config, tiny_tokenizer
from transformers import Qwen2ForCausalLM

from pz_agents.runtime import open_runtime
from pz_agents.training import run
from pz_agents.training.metrics import plot_metrics
from pz_agents.training.steps import Steps
from pz_agents.training.verdict import judge


@pytest.fixture(scope="module", autouse=True)
def with_plots():
    """Runs draw only inside ``with_plots()``; it takes longer than the rest of a small run."""
    with mock.patch.object(run, "plot_metrics", return_value=[]):
        yield lambda: mock.patch.object(run, "plot_metrics", plot_metrics)


@pytest.fixture(scope="module", autouse=True)
def _no_verdicts():
    """Runs get a verdict only where a test asks for one."""
    with mock.patch.object(judge, "count_episodes", lambda given: given.verdict_episodes or 0):
        yield


@pytest.fixture(scope="module", autouse=True)
def _stop_here_kills():
    """A test's ``StopHereError`` stands for SIGKILL: unlike other errors, it saves nothing."""
    save_after = Steps._save_after

    def unless_killed(steps, error):
        if not isinstance(error, StopHereError):
            save_after(steps, error)

    with mock.patch.object(Steps, "_save_after", unless_killed):
        yield


@pytest.fixture
def unwatched_random(monkeypatch):
    """Skip the watch on the global generators, which takes a third of a toy game's training."""
    monkeypatch.setattr("pz_agents.rollout.global_random._MOST_CHECKS", 0)


@pytest.fixture(scope="module")
def micro(tmp_path_factory) -> Path:
    folder = tmp_path_factory.mktemp("micro") / "model"
    torch.manual_seed(0)
    recipe = Recipe(layers=1, hidden=32, key_value_heads=1, feed_forward=32, context=128)
    Qwen2ForCausalLM(tiny_config(recipe)).save_pretrained(folder)
    tiny_tokenizer(recipe.context).save_pretrained(folder)
    return folder


@pytest.fixture(scope="module", params=["local", "ray"])
def runtime_name(request):
    """Both runtimes; Ray is started once for all the tests of a file."""
    if request.param == "local":
        yield "local"
        return
    pytest.importorskip("ray", reason="needs pz-agents[ray]")
    handler = signal.getsignal(signal.SIGTERM)
    session = open_runtime("ray", cpus=2)
    assert signal.getsignal(signal.SIGTERM) is handler, "Ray's own exits without a checkpoint"
    yield "ray"
    session.close()


@pytest.fixture
def runtime(runtime_name):
    with contextlib.closing(open_runtime(runtime_name)) as opened:
        yield opened


@pytest.fixture(autouse=True)
def _allow_bfloat16(monkeypatch):
    """Tests of bfloat16 compute in it on every CPU, also where that is slow."""
    monkeypatch.setattr("pz_agents.models._cpu._has_bfloat16", lambda: True)
