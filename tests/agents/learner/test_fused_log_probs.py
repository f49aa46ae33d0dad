"""The learner's Triton kernels: in the interpreter against their twin, and compiled for cards."""

import itertools

import pytest
import torch
from triton_checks import compile_for_cards, run_interpreted

from pz_agents.algorithms.losses import token_log_probs

pytest.importorskip("triton")


def results_of(function, logits, ids, temperature, entropy_gradient):
    logits = logits.clone().requires_grad_()
    log_probs, entropies = function(logits, ids, temperature, entropy_gradient=entropy_gradient)
    assert entropies.requires_grad == entropy_gradient
    ((torch.arange(len(ids)) - 1.5) * log_probs + 0.3 * entropies).sum().backward()
    return log_probs, entropies, logits.grad


def compare_with_twin():
    from pz_agents.models._gpu.log_probs import fused_log_probs

    torch.manual_seed(0)
    ids = torch.tensor([0, 8999, 4500, 17])
    logits = 4 * torch.randn(4, 9000) + torch.linspace(0, 5, 9000)
    logits[1, :8500] = logits[2, 5000:] = -1e9
    infinite = logits.masked_fill(logits == -1e9, -torch.inf)
    for dtype, *options in itertools.product(
        (torch.float32, torch.bfloat16), (1.0, 0.7), (False, True)
    ):
        expected = results_of(token_log_probs, logits.to(dtype), ids, *options)
        for given in (logits, infinite):
            found = results_of(fused_log_probs, given.to(dtype), ids, *options)
            torch.testing.assert_close(found, expected)
    logits[3, 5] = torch.nan  # the update must be skipped
    assert fused_log_probs(logits, ids, 1.0)[0].isnan().tolist() == [False, False, False, True]


@pytest.mark.slow
def test_fused_log_probs_equal_plain_ones_in_the_interpreter():
    run_interpreted(compare_with_twin)


@pytest.mark.parametrize("name", ["_reduce_logits", "_write_gradient"])
def test_fused_log_probs_compile_for_cards(name):
    from pz_agents.models._gpu import log_probs

    vectors = ("sums", "entropies", "log_probs", "log_prob_errors", "entropy_errors")
    types = {"logits": "*bf16", "gradient": "*bf16", "ids": "*i64", "scale": "fp32"}
    constants = {"vocabulary": 151_936, "block": log_probs._BLOCK}
    compile_for_cards(getattr(log_probs, name), types | dict.fromkeys(vectors, "*fp32"), constants)
