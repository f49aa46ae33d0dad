"""The seeded draw in one pass over the logits: the fast twin of ``sampler.draws.draw``."""

import torch
import triton
import triton.language as tl
from torch import Tensor

_BLOCK = 2048


@triton.jit
def _mix(bits):
    """Return the finaliser of SplitMix64 (Steele, Lea and Flood 2014)."""
    bits = (bits ^ (bits >> 30)) * 0xBF58476D1CE4E5B9
    bits = (bits ^ (bits >> 27)) * 0x94D049BB133111EB
    return bits ^ (bits >> 31)


@triton.jit
def draw_blocks(logits, seeds, counts, temperatures, figures, winners, size, BLOCK: tl.constexpr):
    """Write a block's winner, and its key, its scaled logit and the block's log-sum-exp."""
    row, block = tl.program_id(0), tl.program_id(1)
    tokens = block * BLOCK + tl.arange(0, BLOCK)
    temperature = tl.load(temperatures + row)
    scaled = tl.load(logits + row.to(tl.int64) * size + tokens, tokens < size, float("-inf"))
    scaled = scaled.to(tl.float32) / tl.where(temperature == 0, 1.0, temperature)

    count = (tl.load(counts + row) + 1).to(tl.uint64)
    stream = _mix(_mix(tl.load(seeds + row).to(tl.uint64)) + count * 0x9E3779B97F4A7C15)
    bits = (_mix(stream + (tokens + 1).to(tl.uint64) * 0x9E3779B97F4A7C15) >> 12).to(tl.int64)
    uniform = (bits.to(tl.float32) + 0.5) * 2.0**-52
    # Winners have a uniform near 1, which float32 cannot hold: take the series of -log(1 - rest).
    rest = ((2**52 - bits).to(tl.float32) - 0.5) * 2.0**-52
    series = rest * (1 + rest * (1 / 2 + rest * (1 / 3 + rest * (1 / 4 + rest / 5))))
    noise = -tl.log(tl.where(rest < 1 / 32, series, -tl.log(uniform)))

    keys = tl.where(temperature == 0, scaled, scaled + noise)
    keys = tl.where(keys == keys, keys, float("inf"))  # a NaN wins, and so shows
    winner = tl.minimum(block * BLOCK + tl.argmax(keys, 0), size - 1)
    top = tl.maximum(tl.max(scaled, 0), -1e30)
    index = row * tl.num_programs(1) + block
    tl.store(winners + index, winner)
    tl.store(figures + 3 * index, tl.max(keys, 0))
    tl.store(figures + 3 * index + 1, tl.sum(tl.where(tokens == winner, scaled, 0.0), 0))
    tl.store(figures + 3 * index + 2, top + tl.log(tl.sum(tl.exp(scaled - top), 0)))


def draw(
    logits: Tensor, seeds: Tensor, counts: Tensor, temperatures: Tensor
) -> tuple[Tensor, Tensor]:
    """Return a token [R] of each row, and its log-prob [R]."""
    rows, size = logits.shape
    blocks = triton.cdiv(size, _BLOCK)
    figures = logits.new_empty((rows, blocks, 3), dtype=torch.float32)
    winners = logits.new_empty((rows, blocks), dtype=torch.int64)
    inputs = (part.contiguous() for part in (logits, seeds, counts, temperatures))
    draw_blocks[rows, blocks](*inputs, figures, winners, size, _BLOCK, num_warps=8)
    keys, scaled, sums = figures.unbind(2)
    best = keys.argmax(1, keepdim=True)
    return winners.gather(1, best)[:, 0], scaled.gather(1, best)[:, 0] - sums.logsumexp(1)
