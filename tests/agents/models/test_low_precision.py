"""What differs on a GPU, tried on a CPU: bfloat16 in the trials."""

from types import SimpleNamespace

import pytest
import torch
from transformers import AutoConfig, AutoModelForCausalLM, GenerationConfig

from pz_agents.models import vllm
from pz_agents.models.network import architecture
from pz_agents.models.sampler import twin

SIZES = {"vocab_size": 96, "hidden_size": 32, "intermediate_size": 32, "num_hidden_layers": 2}
HEADS = {"num_attention_heads": 2, "num_key_value_heads": 2, "head_dim": 16}
EXPERTS = {"num_experts": 2, "num_experts_per_tok": 2, "moe_intermediate_size": 16}
TOKENS = {"pad_token_id": 0, "bos_token_id": 1, "eos_token_id": 2}
SOUND = (architecture.continues_right, architecture.takes_padding, architecture.takes_batches)


def network_of(kind, dtype=torch.float32, **options):
    if kind in architecture.KNOWN_TYPES:
        options |= HEADS | (EXPERTS if kind.endswith("moe") else {})
        if kind not in architecture._WITHOUT_WINDOW:
            options["sliding_window"] = 8
    config = AutoConfig.for_model(kind, **SIZES, **TOKENS, **options)
    torch.manual_seed(0)
    network = AutoModelForCausalLM.from_config(config).to(dtype).eval()
    network.generation_config = GenerationConfig()
    return network


@pytest.mark.parametrize("kind", sorted(architecture.KNOWN_TYPES))
def test_a_known_architecture_would_pass_every_trial(kind, monkeypatch):
    expected = twin.is_pageable(network_of(kind))
    for module in (architecture, twin):
        monkeypatch.setattr(module, "is_known", lambda network: False)
    network = network_of(kind)
    assert not architecture.reads_ahead(network)
    assert all(trial(network) for trial in SOUND)
    assert twin.is_pageable(network) == expected


def test_a_known_architecture_is_not_run_for_its_trials():
    network = network_of("qwen2", torch.bfloat16)
    network.register_forward_pre_hook(lambda *_: pytest.fail("it was run"))
    assert not architecture.reads_ahead(network)
    assert all(trial(network) for trial in SOUND)


def test_a_known_architecture_with_a_harmful_setting_is_found_out():
    assert not architecture.continues_right(network_of("llama", sliding_window=8))
    assert architecture.reads_ahead(network_of("gemma3_text", use_bidirectional_attention=True))


@pytest.mark.parametrize("kind", ["gpt_neox", "opt"])
def test_rounding_decides_no_trial(kind, monkeypatch, caplog):
    monkeypatch.setattr(architecture, "_COARSE", -1.0)  # as if the model were very noisy
    network = network_of(kind, torch.bfloat16, num_attention_heads=2)
    weights = {name: value.clone() for name, value in network.state_dict().items()}
    assert not architecture.reads_ahead(network)
    assert all(trial(network) for trial in (*SOUND, twin.is_pageable))
    assert "float32" not in caplog.text
    torch.testing.assert_close(network.state_dict(), weights, rtol=0, atol=0)


def test_a_wrong_model_is_found_out_in_bfloat16_too():
    network = network_of("gpt_neox", torch.bfloat16, num_attention_heads=2)

    def spoil(module, inputs, output):
        return -output if output.shape[1] == 1 else output

    network.get_input_embeddings().register_forward_hook(spoil)
    assert not architecture.continues_right(network)


def test_a_model_that_cannot_run_in_float32_gets_a_warning_and_is_not_refused(monkeypatch, caplog):
    monkeypatch.setattr(architecture, "_COARSE", -1.0)
    network = network_of("gpt_neox", torch.bfloat16, num_attention_heads=2)

    def kernel(module, inputs, output):
        if output.dtype == torch.float32:
            raise RuntimeError("only 16 bits")

    network.get_input_embeddings().register_forward_hook(kernel)
    assert architecture.continues_right(network)
    assert "only 16 bits" in caplog.text


@pytest.mark.parametrize(
    ("supported", "asked", "dtype"),
    [
        ([torch.bfloat16, torch.float16], "auto", "bfloat16"),
        ([torch.float16, torch.float32], "auto", "float16"),
        ([torch.float16, torch.float32], "float32", "float32"),
    ],
)
def test_an_engine_takes_a_type_that_its_card_has(supported, asked, dtype):
    card = SimpleNamespace(is_cpu=lambda: False, supported_dtypes=supported)
    options = vllm._platform_options(card, None, vllm.EngineSettings(dtype=asked), 4096)
    assert options["dtype"] == dtype
