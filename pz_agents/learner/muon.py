"""Muon (Jordan et al., 2024): each matrix moves along its orthogonalized Nesterov momentum.

torch's Muon multiplies in bfloat16, which many CPUs emulate slowly. This one stays in float32, and
names its state as AdamW does, so that checkpoints and learner ranks treat both alike.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

import torch
from torch import Tensor

_MOMENTUM = 0.8
_NEWTON_SCHULZ = (3.4445, -4.775, 2.0315)
_ITERATIONS = 5

_UPDATE_RMS = 0.2
"""About that of AdamW's update, so that learning rates carry over (Liu et al., 2025)."""


class Muon(torch.optim.Optimizer):
    """Trains matrices only, such as those of an adapter."""

    def __init__(self, matrices: Iterable[Tensor], lr: float, weight_decay: float = 0.0) -> None:
        super().__init__(matrices, {"lr": lr, "weight_decay": weight_decay})

    @torch.no_grad()
    def step(self) -> None:  # type: ignore[override]
        """Update the matrices that have a gradient."""
        [group] = self.param_groups
        for weight in group["params"]:
            if weight.grad is None:
                continue
            momentum = self.state[weight].setdefault("exp_avg", torch.zeros_like(weight))
            momentum.lerp_(weight.grad, 1 - _MOMENTUM)
            update = _orthogonalize(weight.grad.lerp(momentum, _MOMENTUM))
            weight.mul_(1 - group["lr"] * group["weight_decay"])
            weight.sub_(update, alpha=group["lr"] * _UPDATE_RMS * math.sqrt(max(weight.shape)))


def _orthogonalize(matrix: Tensor) -> Tensor:
    """Return ``matrix`` with its singular values near 1; those that are 0 stay so."""
    if matrix.shape[0] > matrix.shape[1]:
        return _orthogonalize(matrix.T).T
    linear, cubic, quintic = _NEWTON_SCHULZ
    matrix = matrix / matrix.norm().clamp(min=1e-12)
    for _ in range(_ITERATIONS):
        gram = matrix @ matrix.T
        matrix = linear * matrix + (cubic * gram + quintic * gram @ gram) @ matrix
    return matrix
