"""A model's size, and the device and learning rates that suit it.

A model's size is read from its folder or its name; no weights are downloaded or loaded.
"""

import contextlib
import json
import os
import re
from pathlib import Path

from pz_agents.errors import ModelError
from pz_agents.models._recipes import find_recipe_model
from pz_agents.models._specs import model_folder

SMALL_MODEL = 5e7
"""Parameters below which a model trains on a CPU in minutes; it gets the same run everywhere."""

LARGE_MODEL = 3e8
"""Parameters from which a model works out long answers, and the published recipes hold."""

LEAST_ON_GPU = 5e6
"""Parameters from which a network that names no device takes a GPU.

It rests on arithmetic, and was not measured on a card. A pass over 16 rows of such a network is
0.16 GFLOP, about 2 ms of one core. Launching its 100 to 200 kernels and waiting for the result
takes about as long. The bundled models and world models up to a width of 128 are below it.
"""

ANY_GPU = "any_gpu"
"""In place of a device: CUDA where there is a GPU, also for a small model; else the CPU."""

ALWAYS_GPU = "PZ_ALWAYS_GPU"
"""With this environment variable set to 1, networks of any size take a GPU where there is one."""

_RATES = ((3e9, 1e-5), (1e9, 2e-5), (3e8, 5e-5))
"""The rate for all weights of models with at least so many parameters."""

_REINFORCEMENT_RATES = ((1e9, 1e-6), (3e8, 1e-5), (1e7, 3e-5), (0.0, 2e-4))

ADAPTER_RATE = 1e-4
"""The learning rate of LoRA, in the rules and in the presets."""

_SIZE_IN_NAME = re.compile(r"(?<![a-z\d.])(?:\d+x)?(\d+(?:\.\d+)?)([bm])(?![a-z\d])")


def is_worth_a_gpu(parameters: float) -> bool:
    """Return whether a network that names no device takes a GPU; 0 parameters: not known."""
    return not 0 < parameters < LEAST_ON_GPU or os.environ.get(ALWAYS_GPU) == "1"


def imitation_rate(model: str, *, adapter: bool) -> float | None:
    """Return the rate at which a large model imitates; None for a small or unknown one."""
    parameters = _estimate_parameters(model)
    rate = next((rate for least, rate in _RATES if parameters >= least), None)
    return ADAPTER_RATE if rate and adapter else rate


def reinforcement_rate(parameters: float, *, adapter: bool) -> float:
    """Return a rate at which a model of this size learns from rewards."""
    rate = next(rate for least, rate in _REINFORCEMENT_RATES if parameters >= least)
    return max(rate, ADAPTER_RATE) if adapter else rate


def count_parameters(model: str) -> float:
    """Return about how many weights any model has; 0 if that is not known."""
    from pz_agents.models.weights.loading import base_folder

    if recipe := find_recipe_model(model):
        return recipe.parameters
    with contextlib.suppress(ModelError):
        folder = base_folder(model_folder(model, weights=False), weights=False)
        return _estimate_parameters(str(folder))
    return _estimate_parameters(model)


def _estimate_parameters(model: str) -> float:
    """Return a model's size by its configuration, else by a name such as `Qwen3-8B`; or 0."""
    path = Path(model.partition("?")[0]).expanduser()
    for folder in (path, path / "policy"):
        try:
            config = json.loads((folder / "config.json").read_bytes())
            config |= config.get("text_config") or {}
            width, layers = config["hidden_size"], config["num_hidden_layers"]
            inner = config.get("intermediate_size") or 4 * width
            return float(width * (layers * (3 * width + 3 * inner) + config["vocab_size"]))
        except OSError, ValueError, KeyError, TypeError, AttributeError:
            continue
    if path.is_dir():
        return 0.0
    size = _SIZE_IN_NAME.search(path.name.lower())
    return float(size[1]) * {"b": 1e9, "m": 1e6}[size[2]] if size else 0.0
