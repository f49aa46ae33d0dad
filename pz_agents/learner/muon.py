"""Muon (Jordan et al., 2024), for pretraining and for RL.

torch's Muon orthogonalizes each update in bfloat16. A CPU without instructions for that type
emulates it, and then spends most of the training there. Such a CPU gets the same rule in float32.
"""

import math
from collections.abc import Mapping, Sequence
from typing import Any

import torch

from pz_agents.models._cpu import uses_bfloat16

_RL_CONSTANTS = {
    "momentum": 0.9,  # below torch's 0.95, since each update changes what is sampled
    "ns_coefficients": (3.4445, -4.775, 2.0315),
    "ns_steps": 5,
    "eps": 1e-7,
}


def make_muon(matrices: Sequence[torch.Tensor], rate: float) -> torch.optim.Optimizer:
    """Return Muon, scaled so that AdamW's learning rates fit it."""
    kind = torch.optim.Muon if uses_bfloat16("auto") else Float32Muon
    return kind(matrices, rate, adjust_lr_fn="match_rms_adamw")


class Float32Muon(torch.optim.Muon):
    """torch's Muon with Nesterov momentum and ``match_rms_adamw``, computed in float32."""

    def step(self, closure: Any = None) -> Any:
        """Update every matrix that has a gradient."""
        with torch.no_grad():
            for group in self.param_groups:
                for weight in group["params"]:
                    if weight.grad is not None:
                        state = self.state[weight]
                        momentum = state.setdefault("momentum_buffer", torch.zeros_like(weight))
                        _update(weight, weight.grad, momentum, group)


def use_muon(adamw: torch.optim.AdamW, matrices: Sequence[torch.Tensor]) -> None:
    """Let each step of ``adamw`` update these of its weights by Muon, in float32.

    Their momentum stands in the place of AdamW's first moment, so a checkpoint has it.
    """

    @torch.no_grad()
    def step_matrices(*unused: Any) -> None:
        group = adamw.param_groups[0] | _RL_CONSTANTS
        for weight in matrices:
            if weight.grad is not None:
                state = adamw.state[weight]
                if not state:  # AdamW loads no state that lacks a step
                    state.update(step=torch.zeros(()), exp_avg=torch.zeros_like(weight))
                _update(weight, weight.grad, state["exp_avg"], group)
                weight.grad = None  # AdamW then passes over it

    adamw.register_step_pre_hook(step_matrices)


def _update(
    weight: torch.Tensor, gradient: torch.Tensor, momentum: torch.Tensor, group: Mapping[str, Any]
) -> None:
    momentum.lerp_(gradient, 1 - group["momentum"])
    update = gradient.lerp(momentum, group["momentum"])
    is_tall = update.shape[0] > update.shape[1]
    wide = (update.T if is_tall else update) / update.norm().clamp(min=group["eps"])
    a, b, c = group["ns_coefficients"]
    for _ in range(group["ns_steps"]):  # Newton-Schulz iteration
        gram = wide @ wide.T
        wide = a * wide + (b * gram + c * gram @ gram) @ wide
    weight.mul_(1 - group["lr"] * group["weight_decay"])
    scale = 0.2 * math.sqrt(max(weight.shape))
    weight.add_(wide.T if is_tall else wide, alpha=-group["lr"] * scale)
