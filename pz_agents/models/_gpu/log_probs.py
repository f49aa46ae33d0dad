"""Log-probs of chosen tokens and entropies, in one pass over the logits, with gradient.

No float32 copy of the logits is made, and their gradient has their own type. The plain twin is
``algorithms.losses.token_log_probs``.
"""

from typing import Any

import torch
import triton
import triton.language as tl
from torch import Tensor

_BLOCK = 4096
"""Logits that a program reads at a time."""


def fused_log_probs(
    logits: Tensor, ids: Tensor, temperature: float, *, entropy_gradient: bool = False
) -> tuple[Tensor, Tensor]:
    """Return the float32 log-probs [N] of ``ids`` [N] and the entropies [N] of ``logits`` [N, V].

    Both are of softmax(logits / temperature). The entropies are detached by default.
    """
    log_probs, entropies = _LogProbs.apply(logits.contiguous(), ids.contiguous(), 1 / temperature)
    return log_probs, entropies if entropy_gradient else entropies.detach()


class _LogProbs(torch.autograd.Function):
    @staticmethod
    def forward(context: Any, logits: Tensor, ids: Tensor, scale: float) -> tuple[Tensor, Tensor]:
        rows, vocabulary = logits.shape
        log_probs, entropies, sums = (logits.new_empty(rows, dtype=torch.float32) for _ in range(3))
        _reduce_logits[rows,](
            logits, ids, sums, entropies, log_probs, scale, vocabulary, _BLOCK, num_warps=8
        )
        context.save_for_backward(logits, ids, sums, entropies)
        context.scale = scale
        return log_probs, entropies

    @staticmethod
    def backward(context: Any, *errors: Tensor) -> tuple[Tensor, None, None]:
        logits, *others = context.saved_tensors
        (rows, vocabulary), gradient = logits.shape, torch.empty_like(logits)
        inputs = logits, *others, *(error.contiguous() for error in errors)
        _write_gradient[rows, triton.cdiv(vocabulary, _BLOCK)](
            *inputs, gradient, context.scale, vocabulary, _BLOCK, num_warps=8
        )
        return gradient, None, None


@triton.jit
def _load_logits(row, columns, scale, vocabulary: tl.constexpr):
    """Return scaled float32 logits. -inf becomes finite, so that 0 times it is 0; NaN stays."""
    logits = tl.load(row + columns, columns < vocabulary, float("-inf")).to(tl.float32) * scale
    return tl.where(logits < -1e30, -1e30, logits)


@triton.jit
def _reduce_logits(
    logits, ids, sums, entropies, log_probs, scale, vocabulary: tl.constexpr, block: tl.constexpr
):
    """Write one row's log-sum-exp, its entropy, and the log-prob of its id."""
    index = tl.program_id(0).to(tl.int64)
    row = logits + index * vocabulary
    # With z = logits - top, total is the sum of exp(z), and moment that of z exp(z).
    top = tl.full([], -1e30, tl.float32)
    total = tl.zeros([], tl.float32)
    moment = tl.zeros([], tl.float32)
    for start in range(0, vocabulary, block):
        scaled = _load_logits(row, start + tl.arange(0, block), scale, vocabulary)
        higher = tl.maximum(top, tl.max(scaled, 0))
        weights = tl.exp(scaled - higher)
        decay = tl.exp(top - higher)
        moment = decay * (moment + (top - higher) * total) + tl.sum(weights * (scaled - higher), 0)
        total = decay * total + tl.sum(weights, 0)
        top = higher
    chosen = tl.load(row + tl.load(ids + index)).to(tl.float32) * scale
    tl.store(sums + index, top + tl.log(total))
    tl.store(entropies + index, tl.log(total) - moment / total)
    tl.store(log_probs + index, chosen - top - tl.log(total))


@triton.jit
def _write_gradient(
    logits,
    ids,
    sums,
    entropies,
    log_prob_errors,
    entropy_errors,
    gradient,
    scale,
    vocabulary: tl.constexpr,
    block: tl.constexpr,
):
    """Write the gradient of one block of a row's logits."""
    index = tl.program_id(0).to(tl.int64)
    columns = tl.program_id(1) * block + tl.arange(0, block)
    scaled = _load_logits(logits + index * vocabulary, columns, scale, vocabulary)
    log_probs = scaled - tl.load(sums + index)
    probs = tl.exp(log_probs)
    one_hot = tl.where(columns == tl.load(ids + index), 1.0, 0.0)
    of_entropy = -probs * (log_probs + tl.load(entropies + index))
    total = tl.load(log_prob_errors + index) * (one_hot - probs)
    total += tl.load(entropy_errors + index) * of_entropy
    result = (total * scale).to(gradient.dtype.element_ty)
    tl.store(gradient + index * vocabulary + columns, result, columns < vocabulary)
