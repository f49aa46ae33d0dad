"""Chooses the device and the precision that a network is trained with."""

from typing import TYPE_CHECKING, Any, Literal

import torch

from pz_agents.errors import ModelError
from pz_agents.models._cpu import bfloat16_is_quick, is_sampled_here

if TYPE_CHECKING:
    from pz_agents.training.settings import RankSettings


def learning_device(module: torch.nn.Module, ranks: RankSettings | None) -> torch.device:
    """Return where ``module`` is trained: ranks take a GPU wherever its weights were loaded."""
    if ranks is not None and ranks.sharded and torch.cuda.is_available():
        return torch.device("cuda")
    return next(module.parameters()).device


def autocast_type(
    precision: Literal["auto", "float32", "bfloat16"], device: torch.device, module: Any = None
) -> torch.dtype | None:
    """Return the type that matrix products are cast to; None: that of the weights.

    A ``module`` that pz's CPU sampler samples is never cast. That sampler reads the float32
    weights, and rounding them to bfloat16 would hide most of a small update from the learner alone.

    Raises:
        ModelError: bfloat16 was asked for and the device has none.
    """
    on_gpu = device.type == "cuda" and torch.cuda.is_bf16_supported(including_emulation=False)
    if precision == "float32" or (precision == "auto" and not on_gpu):
        return None
    if not on_gpu and device.type != "cpu":
        raise ModelError(
            f"This device ({device.type}) has no bfloat16; set `precision` to float32 or auto"
        )
    if not on_gpu and (is_sampled_here(module) or not bfloat16_is_quick()):
        return None
    return torch.bfloat16
