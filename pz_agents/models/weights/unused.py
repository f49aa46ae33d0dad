"""Checks that what a folder holds beyond its network's tensors cannot change the answers.

transformers and peft leave out every tensor that they have no place for, such as the scales of an
unknown quantization, and go on.
"""

import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

import torch
from safetensors.torch import load_file
from torch import Tensor

from pz_agents.errors import WrongModelError
from pz_agents.models.files.folders import list_weight_files, read_config

_DERIVED = re.compile(
    r".*\.(?:inv_freq|(?:cos|sin)_cached|masked_bias|(?:attn|attention)\.bias|causal_mask"
    r"|position_ids|_extra_state|(?:[qkv]|kv|prob|input|activation)_scale)"
)
"""Buffers that a network computes itself, and scales for quantized activations or KV caches."""

_LEAST_ROUNDING = 1e-5
"""The relative error by which two float32 merges of one adapter may differ."""


def check_unused(network: Any, names: Iterable[str], folder: Path) -> None:
    """Check the tensors ``names`` of ``folder``, which ``network`` has not loaded.

    Raises:
        WrongModelError: one lies between the network's input and its output.
    """
    file = folder / "config.json"
    config = read_config(file) if file.is_file() else {}
    needed = sorted(name for name in names if not _is_needless(network, name, config))
    if not needed:
        return
    advice = "Check that its config.json belongs to these weights"
    if method := (config.get("quantization_config") or {}).get("quant_method"):
        advice = (
            f"transformers cannot read its quantization `{method}`. Take the original model, or "
            "play this one as vllm:FOLDER"
        )
    elif "score.weight" in needed:
        advice = "It is a reward model, which the setting `reward_model` takes"
    raise WrongModelError(
        f"{folder} has {len(needed)} tensors that a {type(network).__name__} would ignore, e.g. "
        f"`{needed[0]}`, so it would answer wrongly. {advice}"
    )


def _is_needless(network: Any, name: str, config: Mapping[str, Any]) -> bool:
    """Return whether an unused tensor is of a separate part, as a value head or a vision tower."""
    if _DERIVED.fullmatch(name):
        return True
    if "lora_" in name or name == "score.weight":
        return False
    body, parts = network.base_model, name.split(".")
    is_in_body = name.startswith(f"{network.base_model_prefix}.")
    first = parts[is_in_body]
    if first == "layers" and config.get("num_nextn_predict_layers"):  # they only draft tokens
        layer = parts[is_in_body + 1]
        return layer.isdecimal() and int(layer) >= len(getattr(body, "layers", ()))
    if first in body._modules or first in network._modules:
        return False
    has_other_parts = network.config.model_type != config.get("model_type")
    return has_other_parts or not is_in_body or first in ("pooler", "mtp")


def holds_state(folder: Path, state: Mapping[str, Tensor]) -> bool:
    """Return whether the whole weights in ``folder`` are those of ``state``, up to rounding."""
    compared = 0
    for file in list_weight_files(folder):
        for name, stored in read_weight_file(file).items():
            if name in state and stored.is_floating_point():
                own = state[name].cpu()
                if own.shape != stored.shape or not own.is_floating_point():
                    return False
                most = max(_LEAST_ROUNDING, *(torch.finfo(t.dtype).eps / 2 for t in (own, stored)))
                if (own.float() - stored.float()).norm() > most * stored.float().norm():
                    return False
                compared += 1
    return compared > 0


def read_weight_file(file: Path) -> dict[str, Tensor]:
    """Return the tensors of a safetensors or PyTorch file."""
    if file.suffix == ".safetensors":
        return dict(load_file(file))
    return dict(torch.load(file, map_location="cpu", weights_only=True))
