"""Models of other architectures than `tiny`: right numbers, or a refusal at loading.

The folders and the trials are those of tools/architectures.py, for a few architectures that
stand for all: windows, mixtures, states, convolutions, a vision part, no limit of length.
"""

from __future__ import annotations

from functools import cache
from pathlib import Path

import numpy as np
import pytest
import torch
from network_cases import tool
from transformers import AutoConfig, AutoModelForCausalLM, AutoTokenizer

from pz_agents.errors import ModelError
from pz_agents.models.transformers import TransformersModel
from pz_agents.models.weights.adapters import add_adapter, merged_state


@pytest.fixture(scope="module")
def folder_of(tmp_path_factory):
    torch.set_num_threads(1)

    @cache
    def written(kind: str) -> Path:
        folder = tmp_path_factory.mktemp(kind) / "model"
        tool().write_folder(kind, folder)
        return folder

    return written


def policy(folder: Path) -> TransformersModel:
    return TransformersModel(folder, device="cpu")


def plain(network, rows: torch.Tensor) -> torch.Tensor:
    with torch.no_grad():
        return network(rows, use_cache=False).logits


@pytest.mark.parametrize("kind", ["mistral", "gemma3", "mamba", "qwen3_next", "lfm2", "bloom"])
def test_samples_and_scores_are_those_of_plain_passes(folder_of, tmp_path, kind):
    for trial in (tool().try_generate, tool().try_score):
        for name, (gap, _) in trial(policy(folder_of(kind)), tmp_path).items():
            assert gap < 1e-3, name


@pytest.mark.parametrize("kind", ["mixtral", "llama4_text", "jamba"])
def test_an_adapter_is_trained_handed_over_and_saved(folder_of, tmp_path, kind):
    found = tool().try_training(policy(folder_of(kind)), tmp_path, rank=4)
    assert {name: gap < 1e-3 for name, (gap, _) in found.items()} == {"LoRA": True, "resume": True}


def test_prompts_of_several_lengths_answer_as_they_do_alone(folder_of):
    model = policy(folder_of("qwen3_next"))
    rows = tool().replies(model)
    for row in rows:
        prompt = row.ids[: int(row.mask.argmax())]
        seed = int(row.trajectory_id)
        (alone,) = model.generate([tool().GenerateRequest(prompt, tool().NEW, seed)])
        assert alone.token_ids.tolist() == row.ids[len(prompt) :].tolist()


def test_an_adapter_on_experts_that_was_made_elsewhere_is_merged(folder_of):
    import peft

    network = AutoModelForCausalLM.from_pretrained(folder_of("mixtral"))
    names = ["mlp.experts.gate_up_proj", "mlp.experts.down_proj"]
    config = peft.LoraConfig(r=2, target_modules=["q_proj"], target_parameters=names)
    network.add_adapter(config)
    torch.manual_seed(1)
    for name, parameter in network.named_parameters():
        if "lora_B" in name:
            torch.nn.init.normal_(parameter, std=0.1)
    rows = torch.arange(60, 80)[None]
    merged = AutoModelForCausalLM.from_pretrained(folder_of("mixtral"))
    start = plain(merged, rows)
    merged.load_state_dict(merged_state(network))
    torch.testing.assert_close(plain(merged, rows), plain(network, rows), atol=1e-4, rtol=1e-4)
    assert (plain(merged, rows) - start).abs().max() > 0.01


def test_an_adapter_leaves_experts_and_routers_alone(folder_of):
    network = AutoModelForCausalLM.from_pretrained(folder_of("mixtral"))
    add_adapter(network, 2, seed=0)
    trained = {name for name, parameter in network.named_parameters() if parameter.requires_grad}
    assert any("q_proj" in name for name in trained)
    assert not any("mlp" in name for name in trained)


def test_a_model_that_names_no_context_has_its_tokenizers(folder_of):
    assert not hasattr(AutoConfig.from_pretrained(folder_of("mamba")), "max_position_embeddings")
    assert policy(folder_of("mamba")).max_context == tool().CONTEXT


def test_a_model_that_sees_what_follows_is_refused(folder_of):
    with pytest.raises(ModelError, match=r"BertLMHeadModel .* sees what follows"):
        policy(folder_of("bert"))


def test_an_encoder_with_a_decoder_is_refused(folder_of, tmp_path):
    from transformers import BartConfig, BartForConditionalGeneration

    config = BartConfig(
        vocab_size=320,
        d_model=16,
        encoder_layers=1,
        decoder_layers=1,
        encoder_attention_heads=1,
        decoder_attention_heads=1,
        encoder_ffn_dim=16,
        decoder_ffn_dim=16,
    )
    BartForConditionalGeneration(config).save_pretrained(tmp_path)
    AutoTokenizer.from_pretrained(folder_of("llama")).save_pretrained(tmp_path)
    with pytest.raises(ModelError, match=r"an encoder and a decoder .*Use a causal language model"):
        policy(tmp_path)


def test_a_folder_without_the_weights_of_the_head_is_refused(folder_of, tmp_path):
    network = AutoModelForCausalLM.from_pretrained(folder_of("llama"))
    network.model.save_pretrained(tmp_path)
    AutoTokenizer.from_pretrained(folder_of("llama")).save_pretrained(tmp_path)
    with pytest.raises(ModelError, match=r"lacks 1 of the weights .*lm_head.weight"):
        policy(tmp_path)


def with_more_tokens(folder: Path, target: Path, *, special: bool) -> Path:
    """The folder with a tokenizer that has two tokens more than the model has embeddings."""
    AutoModelForCausalLM.from_pretrained(folder).save_pretrained(target)
    tokenizer = AutoTokenizer.from_pretrained(folder)
    fill = [f"<fill{number}>" for number in range(320 - len(tokenizer))]
    tokenizer.add_tokens(fill)
    tokenizer.add_tokens(["<image>", "<wave>"], special_tokens=special)
    tokenizer.save_pretrained(target)
    return target


def test_tokens_without_an_embedding_are_refused_unless_no_prompt_has_them(folder_of, tmp_path):
    with pytest.raises(ModelError, match=r"2 tokens .*`<image>`.*resize_token_embeddings"):
        policy(with_more_tokens(folder_of("llama"), tmp_path / "words", special=False))
    model = policy(with_more_tokens(folder_of("llama"), tmp_path / "marks", special=True))
    assert len(tool().replies(model)) == 4
    with pytest.raises(ModelError, match="no embedding for token 321"):
        model.score(np.array([5, 321]), [np.array([5])])
