"""Networks whose linear layers are 4-bit weights of bitsandbytes (Dettmers et al., QLoRA, 2023).

pz quantizes as the paper does: NF4, with quantized scales. Embeddings, head, norms and biases keep
their type. These weights are frozen, and an adapter is never merged into them, because rounding the
sum to 4 bits would undo its update. The sampler and the learner compute with the same layers.
"""

import logging
import sys
from importlib.util import find_spec
from typing import Any

import torch
from transformers import BitsAndBytesConfig

from pz_envs.errors import require

_LIBRARY = "bitsandbytes"


def import_bitsandbytes(*, required: bool = True) -> None:
    """Import bitsandbytes without its download; call this before another library imports it.

    On a CPU with bfloat16 instructions, its import runs code from the hub if it finds the package
    ``kernels``, and else warns. That code is for a layout of the weights that pz does not use.

    Raises:
        ConfigError: it is ``required`` and not installed.
    """
    if sys.modules.get(_LIBRARY) is not None or not (required or find_spec(_LIBRARY)):
        return
    modules: dict[str, Any] = sys.modules
    logger = logging.getLogger("bitsandbytes.backends.cpu.ops")
    kernels, was_disabled = modules.get("kernels"), logger.disabled
    modules["kernels"], logger.disabled = None, True
    try:
        require(_LIBRARY, "pz-agents[qlora]")
    finally:
        logger.disabled = was_disabled
        del modules["kernels"]
        if kernels is not None:
            modules["kernels"] = kernels


def make_4bit_config() -> Any:
    """Return the ``quantization_config`` with which pz loads a model in 4 bits."""
    config: Any = BitsAndBytesConfig
    return config(load_in_4bit=True, bnb_4bit_quant_type="nf4", bnb_4bit_use_double_quant=True)


def is_4bit_layer(module: Any) -> bool:
    """Return whether ``module`` is a 4-bit linear layer."""
    return isinstance(module, torch.nn.Linear) and hasattr(module.weight, "quant_state")


def has_4bit_layers(network: Any) -> bool:
    """Return whether any linear layer of ``network`` has 4-bit weights."""
    return any(map(is_4bit_layer, network.modules()))


def prepare_4bit_network(network: Any, dtype: torch.dtype) -> None:
    """Let a 4-bit network compute in ``dtype``, in the same way with and without gradient."""
    for layer in filter(is_4bit_layer, network.modules()):
        layer.compute_dtype = layer.weight.quant_state.dtype = dtype
        # A checkpoint may store its bytes as floats, which a cast of the network would change.
        layer.weight.data = layer.weight.data.view(torch.uint8)
        layer.quant_storage = layer.weight.quant_storage = torch.uint8
        # Else the first pass on such a CPU repacks the weights for a kernel without gradient.
        layer.support_avx512bf16_for_cpu = False
        # The weight has the scales too, and only there a copy of the network shares them.
        layer.quant_state = None
    for weight in network.parameters():  # transformers keeps the types of a quantized checkpoint
        if weight.is_floating_point():
            weight.data = weight.data.to(dtype)


def cast_to_float32(network: torch.nn.Module) -> None:
    """Make a network's weights and products float32; 4-bit weights stay as they are."""
    if has_4bit_layers(network):
        prepare_4bit_network(network, torch.float32)
    else:
        network.float()
