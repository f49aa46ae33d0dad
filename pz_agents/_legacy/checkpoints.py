"""Reads checkpoints of release 85e0d64 (format 0). Nothing on disk is changed.

That release kept the trained weights only in the folder that ``save_pretrained`` wrote. Later
formats keep them beside the optimizer's state, under ``trained``. Format 1 needs no migration.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pz_envs.errors import DataError

if TYPE_CHECKING:
    from torch import Tensor


def upgrade_updater_state(
    saved: Mapping[str, Any], module: Any, model_folder: Path
) -> Mapping[str, Any]:
    """Return an updater's saved state with the weights that format 0 kept in ``model_folder``.

    Raises:
        DataError: the weights or the optimizer's state do not fit ``module``.
    """
    if "trained" in saved:
        return saved
    shapes = {name: p.shape for name, p in module.named_parameters() if p.requires_grad}
    weights = _read_weights(module, model_folder)
    optimizer = saved["optimizer"]
    count = sum(len(group["params"]) for group in optimizer["param_groups"])
    misfits = [
        name
        for index, (name, shape) in enumerate(shapes.items())
        if name not in weights
        or weights[name].shape != shape
        or (index in optimizer["state"] and optimizer["state"][index]["exp_avg"].shape != shape)
    ]
    if misfits or count != len(shapes):
        cause = f"`{misfits[0]}` differs" if misfits else f"{count} tensors, not {len(shapes)}"
        raise DataError(
            f"{model_folder} does not fit the model of this run ({cause}). Put back the model "
            "that the run began with, or begin a new run with that folder as `model`"
        )
    return {**saved, "trained": {name: weights[name] for name in shapes}}


def upgrade_priorzero_state(
    saved: Mapping[str, Any], module: Any, folder: Path
) -> Mapping[str, Any]:
    """Return the state of PriorZero's language learner; format 0 had the counters at the top."""
    saved = {"state": dict(saved), **saved}
    return upgrade_updater_state(saved, module, folder / "model")


def upgrade_priorzero_ppo_state(
    saved: Mapping[str, Any], module: Any, folder: Path
) -> Mapping[str, Any]:
    """Return the state of priorzero-ppo's language model; format 0 had its optimizer apart."""
    import torch

    if "policy" in saved:
        return saved
    path = folder / "optimizer" / "policy.pt"
    optimizer = torch.load(path, weights_only=True, map_location="cpu")
    policy = {**saved, "optimizer": optimizer, "state": saved["learner"]}
    return {**saved, "policy": upgrade_updater_state(policy, module, folder / "model")}


def _read_weights(module: Any, folder: Path) -> Mapping[str, Tensor]:
    """Return the tensors in a model's folder, named as the parameters of ``module`` are."""
    import torch
    from safetensors.torch import load_file

    adapter = folder / "adapter_model.safetensors"
    if adapter.is_file():  # peft's file has a prefix and leaves out the adapter's name
        return {
            re.sub(r"(\.lora_[AB])\.", r"\1.default.", name.removeprefix("base_model.model.")): t
            for name, t in load_file(adapter).items()
        }
    try:
        network = type(module).from_pretrained(folder, dtype=torch.float32, local_files_only=True)
    except (OSError, ValueError, RuntimeError) as error:
        raise DataError(f"{folder} cannot be read as the model of this run: {error}") from None
    weights: Mapping[str, Tensor] = network.state_dict()
    return weights
