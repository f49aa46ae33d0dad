"""A model in one file is a model like any other, and ``smollm2`` comes from the hub."""

import numpy as np
import pytest
from safetensors.numpy import load_file

from pz_agents.errors import ModelError, WrongModelError
from pz_agents.models import GenerateRequest, load_model, model_folder, model_identity
from pz_agents.models.files.gguf import SMOLLM2_IDENTITY, get_smollm2


def test_smollm2_says_how_to_get_it(monkeypatch, tmp_path):
    monkeypatch.setenv("PZ_CACHE", str(tmp_path))
    with pytest.raises(WrongModelError, match="pz-agents models get smollm2"):
        load_model("smollm2")


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_smollm2_comes_from_the_hub_and_answers(monkeypatch, tmp_path):
    try:
        snapshot = model_folder("HuggingFaceTB/SmolLM2-135M-Instruct")
    except WrongModelError:
        pytest.skip("needs: pz-agents models get HuggingFaceTB/SmolLM2-135M-Instruct")
    monkeypatch.setattr("pz_agents.models.files.gguf.download_model", lambda *_, **__: snapshot)
    monkeypatch.setenv("PZ_CACHE", str(tmp_path))
    folder = get_smollm2()
    assert get_smollm2() == folder
    assert [path.name for path in folder.parent.iterdir()] == [folder.name]
    model = load_model("smollm2")
    assert (model.name, model.template, model.max_context) == ("smollm2", "brief", 8192)
    question = model.render([{"role": "user", "content": "What is the capital of France?"}])
    (answer,) = model.generate([GenerateRequest(question, 16, seed=0, temperature=0.0)])
    assert "Paris" in answer.text
    assert model_identity("smollm2") == model_identity(str(folder)) == SMOLLM2_IDENTITY
    # A step of RL, far below what bfloat16 can tell apart, survives saving.
    weight = model.network.model.norm.weight
    weight.data += 1e-5
    model.save(tmp_path / "trained")
    assert load_model(str(tmp_path / "trained")).network.model.norm.weight.equal(weight)


def test_without_the_hub_nothing_else_is_taken_for_smollm2(monkeypatch, tmp_path):
    monkeypatch.setenv("PZ_CACHE", str(tmp_path))
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_OFFLINE", True)
    with pytest.raises(ModelError, match=r"could not fetch .* from the hub.*--model FOLDER"):
        get_smollm2()
    assert not list((tmp_path / "models").iterdir())


def test_a_quantized_file_becomes_a_folder_of_plain_weights(monkeypatch, tmp_path):
    gguf = pytest.importorskip("gguf", reason="needs pz-agents[train]")
    monkeypatch.setenv("PZ_CACHE", str(tmp_path))
    writer = gguf.GGUFWriter(tmp_path / "model.gguf", "llama")
    sizes = {"block_count": 1, "attention.head_count": 1, "attention.head_count_kv": 1}
    wide = "context_length embedding_length feed_forward_length vocab_size rope.dimension_count"
    for name, size in (sizes | dict.fromkeys(wide.split(), 32)).items():
        writer.add_uint32(f"llama.{name}", size)
    writer.add_name("model")
    writer.add_layer_norm_rms_eps(1e-5)
    writer.add_tokenizer_model("gpt2")
    writer.add_token_list([*"abcdefghijklmnopqrstuvwxyz01234", "ab"])
    writer.add_token_types([1] * 32)
    writer.add_token_merges(["a b"])
    writer.add_bos_token_id(30)
    writer.add_eos_token_id(30)
    kind = gguf.GGMLQuantizationType.Q4_1
    packed = gguf.quantize(np.random.default_rng(0).random((32, 32), np.float32), kind)
    layers = ("attn_q", "attn_k", "attn_v", "attn_output", "ffn_gate", "ffn_up", "ffn_down")
    for name in ("token_embd", *(f"blk.0.{layer}" for layer in layers)):
        writer.add_tensor(f"{name}.weight", packed, raw_dtype=kind)
    for name in ("output_norm", "blk.0.attn_norm", "blk.0.ffn_norm"):
        writer.add_tensor(f"{name}.weight", np.ones(32, np.float32))
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()
    weights = load_file(model_folder(str(tmp_path / "model.gguf")) / "model.safetensors")
    assert np.allclose(weights["model.layers.0.mlp.up_proj.weight"], gguf.dequantize(packed, kind))
