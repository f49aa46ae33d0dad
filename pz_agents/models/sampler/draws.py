"""The seeded draw in plain torch.

Token t of a reply is argmax(logits / temperature + Gumbel noise), and the noise is a hash of the
seed, t and the token's id. It is the same on every device, and in the twins of ``draw`` in
``_cpu/kernels.py`` and ``_gpu/draw.py``.
"""

from collections.abc import Callable, Sequence

import numpy as np
import torch
from torch import Tensor

from pz_agents.models.sampler.replies import Reply
from pz_agents.models.sampler.runner import Drawn

Draw = Callable[[Tensor, Tensor, Tensor, Tensor], tuple[Tensor, Tensor]]
"""``draw``, or a faster twin of it."""

_CACHED = 2**16
"""Logits that a CPU draws from at once; the noise of more would not fit into its cache."""

_GOLDEN = -7046029254386353131  # 0x9E3779B97F4A7C15 as a signed 64-bit integer


def draw(
    logits: Tensor, seeds: Tensor, counts: Tensor, temperatures: Tensor
) -> tuple[Tensor, Tensor]:
    """Return a token [R] of each row, and its float32 log-prob [R].

    Args:
        logits: [R, V].
        seeds: [R] int64.
        counts: [R] how many tokens each reply has already.
        temperatures: [R] float32; 0 is greedy, with the log-probs of 1.
    """
    size = max(_CACHED // logits.shape[1], 1) if logits.is_cpu else len(logits)
    tokens, chosen = [], []
    for start in range(0, len(logits), size):
        rows = slice(start, start + size)
        log_probs = _log_softmax(logits[rows], temperatures[rows])
        noise = gumbel_noise(seeds[rows], counts[rows], logits.shape[1])
        keys = torch.where(temperatures[rows, None] == 0, log_probs, log_probs + noise)
        tokens.append(keys.argmax(-1, keepdim=True))
        chosen.append(log_probs.gather(-1, tokens[-1]))
    return torch.cat(tokens)[:, 0], torch.cat(chosen)[:, 0]


def sample(logits: Tensor, replies: Sequence[Reply], draw: Draw = draw) -> Drawn:
    """Draw a token of each reply from ``logits`` [R, V], within its constraint, top-k and top-p."""
    device, requests = logits.device, [reply.request for reply in replies]
    seeds, counts = torch.tensor([(r.seed, len(r.tokens)) for r in replies], device=device).T
    temperatures = torch.tensor([r.temperature for r in requests], device=device).float()
    if any(len(reply.allowed) for reply in replies):
        logits = logits.masked_fill(_find_banned(replies, logits.shape[1]).to(device), -torch.inf)
    if not any(reply.is_truncated for reply in replies):
        tokens, chosen = draw(logits, seeds, counts, temperatures)
    else:
        kept = log_probs = _log_softmax(logits, temperatures)
        if any(request.top_k for request in requests):
            kept = mask_top_k(kept, torch.tensor([r.top_k for r in requests], device=device))
        if any(request.top_p < 1 for request in requests):
            kept = mask_top_p(kept, torch.tensor([r.top_p for r in requests], device=device))
        tokens, _ = draw(kept, seeds, counts, temperatures.sign())
        chosen = log_probs.gather(-1, tokens[:, None])[:, 0]
    return Drawn(tokens[:, None].tolist(), chosen[:, None].tolist())


def _log_softmax(logits: Tensor, temperatures: Tensor) -> Tensor:
    divisors = torch.where(temperatures == 0, 1, temperatures)
    return torch.log_softmax(logits.float() / divisors[:, None], -1)


def _find_banned(replies: Sequence[Reply], size: int) -> Tensor:
    """Return [R, size], True for the tokens that a reply's constraint rules out."""
    banned = np.zeros((len(replies), size), np.bool_)
    for line, reply in zip(banned, replies, strict=True):
        if len(reply.allowed):
            line[:] = True
            line[reply.allowed] = False
    return torch.from_numpy(banned)


def gumbel_noise(seeds: Tensor, counts: Tensor, size: int) -> Tensor:
    """Return standard Gumbel noise [R, size] in float32, for the ``draw`` of so many tokens."""
    tokens = torch.arange(1, size + 1, dtype=torch.int64, device=seeds.device)
    streams = _mix(_mix(seeds) + (counts + 1) * _GOLDEN)
    bits = _logical_shift(_mix(streams[:, None] + tokens * _GOLDEN), 12)
    uniform = (bits.to(torch.float64) + 0.5) * 2.0**-52
    return -torch.log(-torch.log(uniform)).to(torch.float32)


def mask_top_k(log_probs: Tensor, top_k: Tensor) -> Tensor:
    """Set all but the ``top_k`` [R] likeliest of ``log_probs`` [R, V] to -inf; 0 keeps all."""
    size = log_probs.shape[-1]
    counts = torch.where(top_k > 0, top_k, size).clamp(max=size)
    ranked = log_probs.sort(-1, descending=True).values
    least = ranked.gather(-1, counts[:, None] - 1)
    return log_probs.masked_fill(log_probs < least, -torch.inf)


def mask_top_p(log_probs: Tensor, top_p: Tensor) -> Tensor:
    """Keep the smallest set of likeliest tokens whose mass reaches ``top_p`` [R]; rest -inf."""
    ranked, order = log_probs.sort(-1, descending=True)
    mass = torch.softmax(ranked, -1)
    before = mass.cumsum(-1) - mass
    dropped = torch.zeros_like(log_probs, dtype=torch.bool)
    dropped.scatter_(-1, order, (before >= top_p[:, None]) & (top_p[:, None] < 1))
    return log_probs.masked_fill(dropped, -torch.inf)


def _mix(x: Tensor) -> Tensor:
    """The finaliser of SplitMix64 (Steele, Lea and Flood 2014), in wrapping int64."""
    x = (x ^ _logical_shift(x, 30)) * -4658895280553007687  # 0xBF58476D1CE4E5B9
    x = (x ^ _logical_shift(x, 27)) * -7723592293110705685  # 0x94D049BB133111EB
    return x ^ _logical_shift(x, 31)


def _logical_shift(x: Tensor, bits: int) -> Tensor:
    return (x >> bits) & ((1 << (64 - bits)) - 1)
