"""What saves memory for large models on a CPU changes no bit of their results."""

import copy
import shutil

import numpy as np
import pytest
import torch
from learner_cases import wide_network
from tiny_recipe import tiny_tokenizer

from pz_agents.errors import ModelError
from pz_agents.learner.memory import Machine, plan_memory
from pz_agents.learner.memory.footprint import LIBRARY_BYTES
from pz_agents.models._trie_scores import Arithmetic, text_states
from pz_agents.models.protocol import GenerateRequest
from pz_agents.models.transformers import TransformersModel
from pz_agents.models.weights import mapped
from pz_agents.models.weights.adapters import add_adapter
from pz_agents.training.settings import TrainSettings


def save(folder, architecture="llama", dtype=torch.bfloat16, **options):
    tokenizer = tiny_tokenizer(128)
    wide_network(architecture, len(tokenizer)).to(dtype).save_pretrained(folder, **options)
    tokenizer.save_pretrained(folder)
    return folder


def saved_files(model, folder):
    model.save(folder)
    return {path.name: path.read_bytes() for path in folder.iterdir()}


def play(model):
    prompt = model.render([{"role": "user", "content": "Hello"}])
    (done,) = model.generate([GenerateRequest(prompt, 6, seed=0)])
    return np.concatenate([done.log_probs, *model.score(prompt, [done.token_ids])]).tolist()


@pytest.mark.parametrize(
    "options", [{}, {"architecture": "qwen2", "dtype": torch.float16, "max_shard_size": "200KB"}]
)
def test_a_model_gets_float32_weights_only_when_they_are_asked_for(options, tmp_path, monkeypatch):
    folder = save(tmp_path / "model", **options)
    usual = TransformersModel(folder, device="cpu")
    monkeypatch.setattr(mapped, "LEAST_BYTES", 0)
    model = TransformersModel(folder, device="cpu")
    shutil.rmtree(folder)
    assert play(model) == play(usual)
    assert saved_files(model, tmp_path / "mapped") == saved_files(usual, tmp_path / "usual")
    assert "network" not in vars(model)
    with torch.inference_mode():
        assert play(copy.deepcopy(model)) == play(usual)
    assert model.network.config.dtype == torch.float32
    ids, before = torch.arange(9)[None], play(usual)
    for network in (model.network, usual.network):
        network(ids, labels=ids).loss.backward()
        torch.optim.SGD(network.parameters(), 0.1).step()
    assert play(model) == play(usual) != before


def test_transformers_samples_in_float32_and_a_cut_file_is_explained(tmp_path, monkeypatch):
    monkeypatch.setenv("PZ_SAMPLER", "transformers")
    expected = play(TransformersModel(save(tmp_path), device="cpu"))
    monkeypatch.setattr(mapped, "LEAST_BYTES", 0)
    assert play(TransformersModel(tmp_path, device="cpu")) == expected
    file = tmp_path / "model.safetensors"
    for damaged in (file.read_bytes()[:-99], b"\xff" * 99, b"version https", b""):
        file.write_bytes(damaged)
        with pytest.raises(ModelError, match="holds no causal language model"):
            TransformersModel(tmp_path, device="cpu")


def test_the_plan_counts_libraries_and_the_samplers_copy(monkeypatch):
    def beside_learner(**changes):
        settings = TrainSettings(env="pz/Countdown-v0", steps=1, model="mini", **changes)
        plan = plan_memory(settings, Machine())
        rest = plan.host_bytes - plan.learner_bytes + plan.learner.get("sampling", 0)
        processes, rest = divmod(rest, LIBRARY_BYTES)
        return processes, rest / plan.shape.parameters

    assert beside_learner() == (1, 4)
    assert beside_learner(workers=2) == (3, 16)
    monkeypatch.setenv("PZ_SAMPLER", "transformers")
    assert beside_learner() == (1, 0)


@pytest.mark.parametrize("integers", [False, True])
def test_weights_that_are_joined_again_give_the_same_gradient(integers, monkeypatch):
    def gradients():
        network, ids = wide_network(), torch.arange(9)[None]
        states, head = text_states(network, ids > 3, ids, Arithmetic(integers=integers))
        return torch.autograd.grad(head(states).square().sum(), [*network.parameters()])

    monkeypatch.setattr("pz_agents.models._cpu.INTEGER_WIDTH", 0)
    monkeypatch.setattr("pz_agents.models._cpu.learning._WIDE", 0)
    expected = gradients()
    monkeypatch.setattr("pz_agents.models._cpu.learning.REJOINED_WIDTH", 0)
    torch.testing.assert_close(gradients(), expected, atol=0, rtol=0)


@pytest.mark.parametrize("architecture", ["llama", "qwen2"])
def test_kept_rounded_weights_give_the_same_gradient(architecture, monkeypatch):
    monkeypatch.setattr("pz_agents.models._cpu.INTEGER_WIDTH", 0)
    monkeypatch.setattr("pz_agents.models._cpu.has_fast_integers", lambda: True)
    network, ids, rounded = wide_network(architecture), torch.arange(9)[None], {}
    add_adapter(network, 2, seed=0)
    network.model.layers[1].mlp.up_proj.weight.requires_grad_(True)
    trained = [weight for weight in network.parameters() if weight.requires_grad]

    def gradients(rounded):
        states, head = text_states(network, ids > 3, ids, Arithmetic(None, True, rounded=rounded))
        return torch.autograd.grad(head(states).square().sum(), trained)

    for _ in range(2):
        expected = gradients(None)
        torch.testing.assert_close(gradients(rounded), expected, atol=0, rtol=0)
        for weight, gradient in zip(trained, expected, strict=True):
            weight.data -= 0.01 * gradient
    assert len(rounded) == 8  # four products a layer and the head, less the trained one


def test_weights_that_are_overwritten_in_place_are_not_played_unasked(tmp_path, monkeypatch):
    folder = save(tmp_path / "model")
    monkeypatch.setattr(mapped, "LEAST_BYTES", 0)
    model = TransformersModel(folder, device="cpu")
    shutil.copy(save(tmp_path / "other") / "model.safetensors", folder)
    with pytest.raises(ModelError, match="changed while its model was in use"):
        play(model)
    model.load_weights(folder)
    assert play(model) == play(TransformersModel(tmp_path / "other", device="cpu"))
