"""Small networks with random weights, for tests of what computes with them."""

import importlib.util
from functools import cache
from pathlib import Path

import numpy as np
import torch
from transformers import AutoConfig, AutoModelForCausalLM

LLAMA3 = {
    "rope_type": "llama3",
    "rope_theta": 500.0,
    "factor": 8.0,
    "low_freq_factor": 1.0,
    "high_freq_factor": 4.0,
    "original_max_position_embeddings": 32,
}
NETWORKS = {
    "llama": ("llama", {"num_key_value_heads": 4}),
    "llama3": ("llama", {"rope_parameters": LLAMA3, "attention_bias": True, "mlp_bias": True}),
    "qwen2": ("qwen2", {"hidden_size": 132, "num_attention_heads": 3, "num_key_value_heads": 1}),
    "qwen3": ("qwen3", {"head_dim": 64, "tie_word_embeddings": True}),
}
IDS = np.random.default_rng(0).integers(5, 270, 400).astype(np.int32)


def make_network(architecture="llama", **settings):
    sizes = {"hidden_size": 128, "intermediate_size": 50, "num_hidden_layers": 2}
    heads = {"num_attention_heads": 4, "num_key_value_heads": 2}
    config = AutoConfig.for_model(architecture, vocab_size=272, **sizes | heads | settings)
    torch.manual_seed(0)
    attention = settings.get("attn_implementation")
    network = AutoModelForCausalLM.from_config(config, attn_implementation=attention).eval()
    for weight in network.parameters():  # biases and norms too
        weight.data += 0.05 * torch.randn_like(weight)
    return network


ROOT = Path(__file__).resolve().parents[2]


@cache
def tool():
    spec = importlib.util.spec_from_file_location("archs", ROOT / "tools" / "architectures.py")
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module
