"""pz's own sampler for Llama, Qwen2 and Qwen3 networks on a CPU.

It computes the forward pass in compiled kernels, from a copy of the network's weights. Keys and
values stay in place, nothing is padded, and tokens that several prompts share are read once. A
row's result does not depend on the other rows or on what was kept from earlier calls, bit for bit.
transformers is the reference, and serves every network that ``is_supported`` refuses.

This file decides whether the sampler, and bfloat16, are used. It does not import numba.
"""

import os
from importlib.util import find_spec
from typing import Any

import torch

from pz_agents.cpu.features import has_bfloat16 as _has_bfloat16
from pz_agents.cpu.features import has_fast_integers
from pz_envs._records.splits import warn_once
from pz_envs.errors import ConfigError

SWITCH = "PZ_SAMPLER"
"""The environment variable that chooses the sampler: ``auto`` (default) or ``transformers``."""

LEAST_WIDTH = 128
"""Narrower networks, such as ``tiny``, are for quick trials, which should not wait for numba."""

INTEGER_WIDTH = 512
"""Networks from this width on multiply in 16-bit integers, on CPUs where that is faster."""

INTEGER_GAP = 0.25
"""Nats by which rounding to these integers may move a single log-prob; the mean is far smaller."""

MOST_WEIGHTS = 2 * 10**9
"""Larger networks are left to transformers, because the sampler keeps a copy of the weights."""

MOST_ROUNDED_WEIGHTS = 4 * 10**8
"""Up to this size, a learner may keep its frozen weights in integers too, at 4 bytes each."""

REJOINED_WIDTH = 512
"""From this width on, the learner keeps no copies of joined projections for the backward pass."""

FAMILIES = {"llama": "Llama", "qwen2": "Qwen2", "qwen3": "Qwen3"}
"""The values of ``model_type`` that the sampler knows, and how their classes' names begin."""

_PARTS = ("ForCausalLM", "Model", "DecoderLayer", "Attention", "MLP", "RMSNorm", "RotaryEmbedding")
_PLAIN_MODULES = (
    *("Linear", "Embedding", "ModuleList", "SiLU", "SiLUActivation"),
    *("ModuleDict", "ParameterDict", "Identity", "Dropout"),  # within peft's layers
)
_FIXED_POSITIONS = ("default", "llama3")


def is_enabled() -> bool:
    """Return whether numba is installed and the switch allows the sampler."""
    return not is_switched_off() and find_spec("numba") is not None


def is_switched_off() -> bool:
    """Return whether the user asks for transformers' own computation, in float32.

    Raises:
        ConfigError: the switch has an unknown value.
    """
    choice = os.environ.get(SWITCH) or "auto"
    if choice not in ("auto", "transformers"):
        raise ConfigError(f"{SWITCH} is `{choice}`. Allowed: `auto`, `transformers`")
    return choice == "transformers"


def is_supported(network: Any, *, any_type: bool = False) -> bool:
    """Return whether the sampler computes what ``network`` does now, and is worth its start.

    Quantized layers, hooks, sliding windows and adapters other than plain LoRA change the
    computation. So do weights that are not float32, unless ``any_type`` says that they will be.
    """
    config: Any = getattr(network, "config", None)
    family = FAMILIES.get(getattr(config, "model_type", ""))
    if family is None or config.hidden_size < LEAST_WIDTH:
        return False
    positions = config.rope_parameters
    if positions.get("rope_type") not in _FIXED_POSITIONS:
        return False
    if positions.get("partial_rotary_factor", 1) != 1 or getattr(config, "sliding_window", None):
        return False
    known = {*_PLAIN_MODULES, *(family + part for part in _PARTS)}
    count = 0
    for module in network.modules():
        kind = type(module)
        if kind.__name__ not in known or is_hooked(module):
            return False
        if not (kind.__module__.startswith(("torch.nn.", "transformers.")) or _is_lora(module)):
            return False
        if kind is torch.nn.Dropout and module.training:
            return False
        for weight in module._parameters.values():
            if weight is not None:
                if type(weight) is not torch.nn.Parameter or not weight.is_cpu:
                    return False
                if weight.dtype is not torch.float32 and not any_type:
                    return False
                count += weight.numel()
    return count <= MOST_WEIGHTS


def is_sampled_here(network: Any) -> bool:
    """Return whether this sampler, and not transformers, samples ``network`` on a CPU."""
    return is_enabled() and is_supported(network)


def compiles(network: Any) -> bool:
    """Return whether pz's kernels also make the learner's pass; they use one thread."""
    return torch.get_num_threads() == 1 and is_sampled_here(network)


def low_rank_factors(layer: Any) -> tuple[torch.Tensor, torch.Tensor] | None:
    """Return A [rank, in] and the scaled B [out, rank] of a linear layer's active adapter."""
    if not hasattr(layer, "lora_A") or layer.disable_adapters:
        return None
    (name,) = layer.lora_A
    return layer.lora_A[name].weight, layer.scaling[name] * layer.lora_B[name].weight


def _is_lora(module: Any) -> bool:
    """Return whether ``module`` is peft's linear layer with one plain, unmerged adapter."""
    return (
        type(module).__module__ == "peft.tuners.lora.layer"
        and len(module.lora_A) == 1
        and list(module.lora_A) == list(module.active_adapters)
        and not (module.merged or module.lora_variant or any(module.lora_bias.values()))
    )


def uses_integers(network: Any) -> bool:
    """Return whether the sampler multiplies in 16-bit integers for a supported network."""
    return _is_rounded(network.config.hidden_size)


def _is_rounded(width: int) -> bool:
    return width >= INTEGER_WIDTH and has_fast_integers()


def sampler_bytes(parameters: int, width: int) -> int:
    """Return the size of the sampler's copy of a Llama or Qwen network; 0 if it makes none."""
    if not is_enabled() or width < LEAST_WIDTH or parameters > MOST_WEIGHTS:
        return 0
    return parameters * (2 if _is_rounded(width) else 4)


def rounded_bytes(parameters: int, width: int) -> int:
    """Return the size of the integer weights that a learner keeps below an adapter, if any."""
    return 4 * parameters if _is_rounded(width) and parameters <= MOST_ROUNDED_WEIGHTS else 0


def rounding_gap(network: Any) -> float:
    """Return by how many nats the sampler's integer products may move a log-prob; 0: not used."""
    rounds = is_sampled_here(network) and uses_integers(network)
    return INTEGER_GAP if rounds else 0.0


def bfloat16_is_quick() -> bool:
    """Return whether this CPU has bfloat16 instructions; warn once if it has none."""
    if not _has_bfloat16():
        warn_once("`precision` is bfloat16, which this CPU lacks. Computing in float32 instead")
    return _has_bfloat16()


def uses_bfloat16(precision: str) -> bool:
    """Return whether training on this CPU multiplies in bfloat16, by the setting `precision`."""
    if precision == "bfloat16":
        return bfloat16_is_quick()
    return precision == "auto" and _has_bfloat16()


def is_hooked(module: torch.nn.Module) -> bool:
    """Return whether foreign code runs in the module's forward pass.

    Two kinds change nothing in a plain call and do not count: the hooks with which transformers
    records hidden states, and the method that TRL's trainers put around a network's ``forward``.
    """
    if "forward" in vars(module):
        source = getattr(module.forward, "__globals__", {}).get("__name__", "")
        if not source.startswith("trl."):
            return True
    hooks = (*module._forward_hooks.values(), *module._forward_pre_hooks.values())
    return any(not getattr(hook, "__module__", "").startswith("transformers.") for hook in hooks)
