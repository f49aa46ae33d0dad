"""A 16-bit model outside the CPU sampler plays in 16 bits, and trains in float32."""

import shutil

import numpy as np
import pytest
import torch
from learner_cases import wide_network
from peft import LoraConfig, get_peft_model
from tiny_recipe import tiny_tokenizer
from transformers import AutoModelForCausalLM

from pz_agents.llm_rl.collector import take_precision
from pz_agents.models import GenerateRequest
from pz_agents.models._cpu import half_precision
from pz_agents.models.transformers import TransformersModel
from pz_agents.models.weights import mapped
from pz_agents.priors.training.trainer import PriorTrainer
from pz_agents.priorzero.prior_trainer import SearchPriorTrainer
from pz_agents.settings import resolve
from pz_agents.training.settings import TrainSettings

PROMPT = np.arange(20, 60, dtype=np.int32)


def save(folder, architecture="smollm3", dtype=torch.bfloat16):
    tokenizer = tiny_tokenizer(128)
    wide_network(architecture, len(tokenizer)).to(dtype).save_pretrained(folder)
    tokenizer.save_pretrained(folder)
    return folder


def load_both(folder, monkeypatch):
    exact = TransformersModel(folder, device="cpu")
    monkeypatch.setattr(mapped, "LEAST_BYTES", 0)
    return TransformersModel(folder, device="cpu"), exact


def assert_plays_alike(model, exact):
    replies = model.generate([GenerateRequest(PROMPT, 4, seed) for seed in range(3)])
    candidates = [reply.token_ids for reply in replies]
    expected = np.concatenate(exact.score(PROMPT, candidates))
    [states] = model.read_hidden_states([(PROMPT, candidates)])
    sampled = [reply.log_probs for reply in replies]
    for log_probs in (sampled, model.score(PROMPT, candidates), states.log_probs):
        np.testing.assert_allclose(np.concatenate(log_probs), expected, atol=0.06)
    assert model.is_mapped


def assert_same_logits(model, exact):
    ids = torch.from_numpy(PROMPT).long()[None]
    assert torch.equal(model.network(ids).logits, exact.network(ids).logits)


@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16])
@pytest.mark.parametrize(("bfloat16", "integers"), [(True, True), (False, True), (False, False)])
def test_every_cpu_plays_in_16_bits(dtype, bfloat16, integers, tmp_path, monkeypatch):
    monkeypatch.setattr(half_precision, "has_bfloat16", lambda: bfloat16)
    monkeypatch.setattr(half_precision, "has_fast_integers", lambda: integers)
    assert_plays_alike(*load_both(save(tmp_path, dtype=dtype), monkeypatch))


@pytest.mark.slow
@pytest.mark.parametrize("bfloat16", [True, False])
@pytest.mark.parametrize("architecture", ["gemma2", "mixtral", "phi3", "gpt2", "gpt_neox", "mamba"])
def test_float32_network_is_exact_after_play(architecture, bfloat16, tmp_path, monkeypatch):
    monkeypatch.setattr(half_precision, "has_bfloat16", lambda: bfloat16)
    model, exact = load_both(save(tmp_path, architecture), monkeypatch)
    assert_plays_alike(model, exact)
    assert_same_logits(model, exact)


def test_adapter_plays_on_a_16_bit_base(tmp_path, monkeypatch):
    base = AutoModelForCausalLM.from_pretrained(save(tmp_path / "base"))
    config = LoraConfig(target_modules="all-linear", init_lora_weights=False)
    get_peft_model(base, config).save_pretrained(tmp_path / "adapter")
    model, exact = load_both(tmp_path / "adapter", monkeypatch)
    assert_plays_alike(model, exact)
    assert_same_logits(model, exact)


def test_network_outlives_its_folder(tmp_path, monkeypatch):
    model, exact = load_both(save(tmp_path / "model", "gpt2"), monkeypatch)
    shutil.rmtree(tmp_path / "model")
    assert_same_logits(model, exact)


def test_only_training_takes_float32(tmp_path, monkeypatch):
    model, _ = load_both(save(tmp_path), monkeypatch)
    settings = TrainSettings(env="pz/Countdown-v0", steps=1, model="mini")
    take_precision(model, settings)
    assert model.is_mapped
    take_precision(model, settings, is_trained=True)
    assert not model.is_mapped


def make_trainer(kind, folder, **learner):
    given = {"algorithm": "priorzero", "env": "pz/NumberLine-v0", "model": str(folder)}
    given |= {"variant": "plain", "language_learner": learner}
    return kind(resolve(given, "test"), str(folder), None)


@pytest.mark.parametrize(("precision", "is_mapped"), [("auto", True), ("float32", False)])
def test_frozen_prior_follows_precision(precision, is_mapped, tmp_path, monkeypatch):
    monkeypatch.setattr(mapped, "LEAST_BYTES", 0)
    trainer = make_trainer(PriorTrainer, save(tmp_path), precision=precision)
    assert trainer.model.is_mapped == is_mapped


def test_prior_frees_its_prefixes_for_an_update(tmp_path):
    trainer = make_trainer(SearchPriorTrainer, save(tmp_path))
    trainer.model.score(PROMPT, [PROMPT[:2]])
    assert len(trainer.model._sampler._pool.match(PROMPT).ids)
    with trainer._updating():
        assert trainer.model._sampler is None
