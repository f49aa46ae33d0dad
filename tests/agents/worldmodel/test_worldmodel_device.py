"""The world model learns, resumes and plays on another device as it does on the CPU."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import torch

from pz_agents.priors.training.advantages import estimate_advantages
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.training.run import train
from pz_agents.unizero.agent import load_unizero
from pz_agents.unizero.trainer import LatentTrainer
from pz_envs.errors import ConfigError
from tests.agents.unizero.test_unizero import settings
from tests.support.house import HOUSE

SMALL = {"slots": 2, "episodes_per_step": 2, "max_turns": 3, "replay_ratio": 1.0}


def play(folder):
    agent = load_unizero(folder=str(folder))
    [episode] = play_held_out(agent, HOUSE, 1, limits=Limits(turns=2), seed=0)
    assert episode.error is None, episode.error
    return agent._model.device.type


def compare_with_the_cpu(device, folder):
    """Take a step on both devices; then resume, learn and play on ``device``."""
    metrics, advantages = {}, {}
    for name in ("cpu", device):
        trainer = LatentTrainer(settings(device=name, **SMALL), folder, None)
        trainer.collect(1)
        metrics[name] = trainer.learn(1)
        segment = trainer.latent.replay.segments[0]
        advantages[name] = estimate_advantages(trainer.latent.world, segment, trainer.latent.texts)
        assert trainer.latent.world.target.device.type == name
        trainer.save(folder)
        trainer.close()
    assert metrics["cpu"]["train/updates"] > 1
    assert metrics[device] == pytest.approx(metrics["cpu"], rel=1e-3, abs=1e-3)
    np.testing.assert_allclose(advantages[device], advantages["cpu"], atol=1e-3)
    trainer = LatentTrainer(settings(device=device, **SMALL), folder, folder)
    trainer.collect(2)
    assert trainer.learn(2)["train/updates"] > metrics[device]["train/updates"]
    trainer.close()
    assert play(folder) == device


def test_on_a_second_device_and_then_on_a_machine_without_it(tmp_path):
    command = [
        sys.executable,
        "-m",
        "tests.agents.worldmodel.test_worldmodel_device",
        str(tmp_path),
    ]
    subprocess.run(command, check=True, cwd=Path(__file__).parents[3])
    assert play(tmp_path) == "cpu"


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
def test_on_a_gpu(tmp_path):
    compare_with_the_cpu("cuda", tmp_path)


def test_a_missing_device_is_refused_and_ids_do_not_depend_on_it(tmp_path):
    with pytest.raises(ConfigError, match="`device` is cuda:99, and this machine has cpu"):
        train(settings(device="cuda:99"), tmp_path)
    assert "device" not in settings(device="cuda").identity()


if __name__ == "__main__":
    from tests.support import second_device

    second_device.install()
    with pytest.raises(RuntimeError, match="two devices"):
        torch.ones(2, device=second_device.NAME) + torch.ones(2)
    compare_with_the_cpu(second_device.NAME, Path(sys.argv[1]))
