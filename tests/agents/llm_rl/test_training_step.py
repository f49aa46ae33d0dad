"""The language-model step: in TRL's loop, in a plain loop, and in the example."""

import runpy
from pathlib import Path

import pytest
import torch

pytest.importorskip("trl", reason="needs pz-agents[train]")

import trl

from pz_agents.algorithms import ALGORITHMS, TRAINERS, load_trainer
from pz_agents.llm_rl.trainer import LanguageModelTrainer
from pz_agents.models import load_model
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import settings_of, train
from pz_agents.training.trainer import Trainer

EXAMPLE = Path(__file__).parents[3] / "examples" / "train_loop.py"


def settings(**changes):
    given = {"env": "pz/Countdown-v0", "preset": "tiny-countdown", "verdict_episodes": 0}
    return settings_of(
        {**given, "steps": 2, "groups_per_step": 4, "group_size": 4, **changes}, "test"
    )


def test_every_trainer_implements_the_contract():
    for name in (*ALGORITHMS, *TRAINERS):
        for method in ("collect", "learn", "evaluate", "save", *["player"] * (name in TRAINERS)):
            assert getattr(load_trainer(name), method) is not getattr(Trainer, method)


def test_trls_loop_and_a_plain_loop_over_collect_and_learn_give_the_same_bytes(
    tmp_path, monkeypatch
):
    chosen = settings(policy_update_steps=2)
    in_trl = train(chosen, tmp_path / "trl")
    monkeypatch.setattr(LanguageModelTrainer, "take_steps", Trainer.take_steps)
    plain = train(chosen, tmp_path / "plain")
    metrics = read_metrics(in_trl.parent / "metrics.jsonl")
    assert any(line["grad_norm"] > 0 for line in metrics)
    assert metrics == read_metrics(plain.parent / "metrics.jsonl")
    assert (in_trl / "model.safetensors").read_bytes() == (plain / "model.safetensors").read_bytes()


@pytest.mark.parametrize("gpus", [2, 8])
def test_training_starts_when_several_gpus_are_visible(tmp_path, monkeypatch, gpus):
    real, seen = trl.GRPOConfig, []

    def as_on_a_gpu(**given):
        arguments = real(**given | {"use_cpu": False})
        seen.append(arguments.n_gpu)
        return arguments

    monkeypatch.setattr(trl, "GRPOConfig", as_on_a_gpu)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: gpus)
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)  # a CUDA build may count them
    train(settings(steps=1), tmp_path)
    assert seen == [gpus]
    assert len(read_metrics(tmp_path / "metrics.jsonl")) == 1


def test_the_example_is_short_and_its_update_favours_the_better_replies():
    assert len(EXAMPLE.read_text().splitlines()) < 100
    example = runpy.run_path(str(EXAMPLE))["train"].__globals__
    loss_of, losses = example["grpo_loss"], []

    def recorded(network, rows):
        loss = loss_of(network, rows)
        losses.append((rows, loss.item()))
        return loss

    example.update(grpo_loss=recorded, TASKS_PER_STEP=4)
    model = load_model("tiny")
    [reward] = example["train"](model, 1)
    [(rows, before)] = losses
    assert 0 < reward < 1
    assert loss_of(model.network, rows).item() < before
