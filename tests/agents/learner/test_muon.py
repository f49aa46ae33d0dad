"""Muon in float32."""

import pytest
import torch

from pz_agents.learner.muon import Muon


@pytest.mark.parametrize("shape", [(4, 32), (32, 4)])
def test_matches_torch(shape):
    ours, theirs = (torch.nn.Parameter(torch.ones(shape)) for _ in range(2))
    optimizers = (
        Muon([ours], lr=0.1, weight_decay=0.1),
        torch.optim.Muon([theirs], 0.1, 0.1, momentum=0.8, adjust_lr_fn="match_rms_adamw"),
    )
    for gradient in torch.randn(3, *shape, generator=torch.Generator().manual_seed(0)):
        ours.grad = theirs.grad = gradient
        for optimizer in optimizers:
            optimizer.step()
    torch.testing.assert_close(ours, theirs, atol=4e-3, rtol=0)


def test_zero_gradient_changes_nothing():
    weight = torch.nn.Parameter(torch.ones(2, 3))
    weight.grad = torch.zeros(2, 3)
    Muon([weight], lr=0.1).step()
    assert weight.eq(1).all()
