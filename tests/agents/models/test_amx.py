"""Matrix instructions change no bit of an integer product."""

import pytest
import torch

from pz_agents.cpu import amx
from pz_agents.cpu.integer_products import LinearWithGradient


@pytest.mark.skipif(not amx.is_available(), reason="this CPU has no AMX")
@pytest.mark.parametrize(
    ("count", "inputs", "outputs"), [(1, 1, 1), (17, 77, 275), (64, 576, 128), (270, 4195, 20)]
)
def test_products_and_gradients_are_equal(count, inputs, outputs, monkeypatch):
    torch.manual_seed(0)
    rows, weight = torch.randn(count, inputs), torch.randn(outputs, inputs)
    rows[0] = weight[0] = -torch.eye(1, inputs)  # the largest integer
    rows[-1] = weight[-1]  # the largest sum
    leaves = [tensor.requires_grad_() for tensor in (rows, weight, torch.randn(outputs))]

    def differentiate():
        out = LinearWithGradient.apply(*leaves)
        return out, *torch.autograd.grad(out.square().sum(), leaves)

    with_amx = differentiate()
    monkeypatch.setattr(amx, "is_available", lambda: False)
    torch.testing.assert_close(with_amx, differentiate(), atol=0, rtol=0)
