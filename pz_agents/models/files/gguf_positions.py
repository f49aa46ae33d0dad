"""The scaled rotary positions (RoPE) of a ``.gguf`` file, as settings of transformers.

transformers reads only the base frequency from most files. The scaling is in the keys
``rope.scaling.*`` (linear, YaRN), in the tensor ``rope_freqs`` (Llama 3.1 to 3.3), or in the
tensors ``rope_factors_long`` and ``rope_factors_short`` (LongRoPE). Any other scaling is refused.
"""

from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from pz_agents.errors import ModelError

_LLAMA3_CONTEXT, _LLAMA3_LOW, _LLAMA3_HIGH = 8192, 1.0, 4.0
_YARN_KEYS = {"yarn_beta_fast": "beta_fast", "yarn_beta_slow": "beta_slow"}
_KNOWN_KEYS = {"type", "factor", "original_context_length", "finetuned", *_YARN_KEYS}


def add_positions(config: dict[str, Any], file: Path) -> None:
    """Add the scaling of positions in ``file`` to ``config``, which transformers has read from it.

    Raises:
        ModelError: the file scales positions in a way that is not known here.
    """
    from gguf import GGUFReader

    reader = GGUFReader(file)
    prefix = f"{reader.fields['general.architecture'].contents()}.rope."
    keys = {
        name.removeprefix(prefix): field.contents()
        for name, field in reader.fields.items()
        if name.startswith(prefix)
    }
    tensors = {
        tensor.name.removesuffix(".weight"): np.array(tensor.data, np.float64)
        for tensor in reader.tensors
        if tensor.name.startswith("rope_")
    }
    scaling = {
        name.removeprefix("scaling."): value
        for name, value in keys.items()
        if name.startswith("scaling.")
    }
    if keys.get("scale_linear"):  # the key of early files
        scaling = {"type": "linear", "factor": keys["scale_linear"]}
    rope = config.get("rope_parameters") or {}
    rope = rope.get("full_attention", rope)  # layers with a sliding window are not scaled
    if config["model_type"] == "phi3" and "dimension_count" in keys:
        share = keys["dimension_count"] * config["num_attention_heads"] / config["hidden_size"]
        if share != 1:
            rope["partial_rotary_factor"] = config["partial_rotary_factor"] = share
    is_scaled = scaling.get("type") != "none" and scaling.get("factor", 1) not in (0, 1)
    if rope.get("rope_type", "default") != "default" or not (tensors or is_scaled):
        return
    context = config["max_position_embeddings"]
    parameters = _read_scaling(scaling, tensors, rope["rope_theta"], context) if rope else None
    if parameters is None:
        parts = [*tensors, *(f"rope.scaling.{name}={value}" for name, value in scaling.items())]
        raise ModelError(
            f"{file} scales its positions in a way that pz cannot convert ({', '.join(parts)}). "
            "Use the model's safetensors folder"
        )
    rope |= parameters
    if "original_max_position_embeddings" in config:  # Phi-3 reads it from here
        config["original_max_position_embeddings"] = parameters.get(
            "original_max_position_embeddings", context
        )


def _read_scaling(
    scaling: dict[str, Any], tensors: dict[str, NDArray[np.float64]], theta: float, context: int
) -> dict[str, Any] | None:
    """Return the ``rope_parameters`` that a file's scaling stands for; None if there are none."""
    original = scaling.get("original_context_length", context)
    if tensors.keys() == {"rope_factors_long", "rope_factors_short"}:
        long, short = tensors["rope_factors_long"], tensors["rope_factors_short"]
        return _longrope(short, long, original, context, scaling.get("attn_factor", 1.0))
    kind = scaling.get("type", "linear") if scaling.get("factor", 1) not in (0, 1) else "none"
    if tensors.keys() == {"rope_freqs"} and kind == "none":
        factors = tensors["rope_freqs"]
        return _llama3(factors, theta) or _longrope(factors, factors, context, context, 1.0)
    if tensors or scaling.keys() - _KNOWN_KEYS or kind not in ("linear", "yarn"):
        return None
    parameters = {"rope_type": kind, "factor": scaling["factor"]}
    if kind == "yarn":
        parameters["original_max_position_embeddings"] = original
        parameters |= {name: scaling[key] for key, name in _YARN_KEYS.items() if key in scaling}
    return parameters


def _llama3(factors: NDArray[np.float64], theta: float) -> dict[str, Any] | None:
    """Return Llama 3.1's settings if they divide the frequencies by ``factors`` [D / 2]."""
    wavelengths = 2 * np.pi * theta ** (np.arange(len(factors)) / len(factors))
    blend = (_LLAMA3_CONTEXT / wavelengths - _LLAMA3_LOW) / (_LLAMA3_HIGH - _LLAMA3_LOW)
    blend, factor = blend.clip(0, 1), round(float(factors.max()), 4)
    if not np.allclose(factors, 1 / ((1 - blend) / factor + blend), rtol=1e-5):
        return None
    return {
        "rope_type": "llama3",
        "factor": factor,
        "low_freq_factor": _LLAMA3_LOW,
        "high_freq_factor": _LLAMA3_HIGH,
        "original_max_position_embeddings": _LLAMA3_CONTEXT,
    }


def _longrope(
    short: NDArray[np.float64], long: NDArray[np.float64], switch: int, context: int, scale: float
) -> dict[str, Any]:
    """Return settings that divide the frequencies by ``short``, and past ``switch`` by ``long``."""
    return {
        "rope_type": "longrope",
        "short_factor": short.tolist(),
        "long_factor": long.tolist(),
        "original_max_position_embeddings": switch,
        "factor": context / switch,
        "attention_factor": scale,
    }
