"""Seeded sampling and stop rules in torch, for the batches that transformers computes."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor
from transformers import LogitsProcessor, StoppingCriteria

from pz_agents.models._choices import Constraint
from pz_agents.models.protocol import GenerateRequest
from pz_agents.models.stop_texts import StopRule

_CACHED = 2**16
"""Logits that a CPU samples from at once; the noise of more would not fit into its cache."""


class SeededChoice(LogitsProcessor):  # type: ignore[misc]  # transformers is untyped
    """Makes the greedy choice of ``generate`` a seeded sample, and keeps its log-prob.

    ``constraints`` are those of the requests, in order; None for a free reply.
    """

    def __init__(
        self,
        requests: Sequence[GenerateRequest],
        device: torch.device,
        constraints: Iterable[Constraint | None] = (),
    ) -> None:
        temperatures = np.array([request.temperature for request in requests], np.float32)
        self._greedy = torch.from_numpy(temperatures == 0).to(device)[:, None]
        divisors = np.where(temperatures == 0, np.float32(1), temperatures)
        self._divisors = torch.from_numpy(divisors).to(device)[:, None]
        self._seeds = torch.tensor([request.seed for request in requests], device=device)
        top_k = [request.top_k for request in requests]
        top_p = [request.top_p for request in requests]
        self._top_k = torch.tensor(top_k, device=device) if any(top_k) else None
        self._top_p = torch.tensor(top_p, device=device) if min(top_p) < 1 else None
        self._constraints = {row: rule for row, rule in enumerate(constraints) if rule}
        self._tokens: dict[int, list[int]] = {row: [] for row in self._constraints}
        self.log_probs: list[torch.Tensor] = []

    def __call__(self, input_ids: torch.Tensor, scores: torch.Tensor) -> torch.Tensor:
        """Return scores [B, V] whose only maximum in each row is the sampled token."""
        size = max(_CACHED // scores.shape[1], 1) if scores.is_cpu else len(scores)
        chosen = self.choose((row, scores[row : row + size]) for row in range(0, len(scores), size))
        return torch.zeros_like(scores).scatter_(-1, chosen, 1.0)

    def choose(self, parts: Iterable[tuple[int, Tensor]]) -> Tensor:
        """Return the next tokens [B, 1] for logits [R, V], each given with its first row.

        Rows without logits get token 0.
        """
        chosen = torch.zeros_like(self._seeds)[:, None]
        picked = torch.zeros_like(self._divisors)
        for first, scores in parts:
            rows = slice(first, first + len(scores))
            if self._constraints:
                scores = self._restrict(scores, first)
            kept = log_probs = torch.log_softmax(scores.float() / self._divisors[rows], -1)
            if self._top_k is not None:
                kept = mask_top_k(kept, self._top_k[rows])
            if self._top_p is not None:
                kept = mask_top_p(kept, self._top_p[rows])
            noise = gumbel_noise(self._seeds[rows], len(self.log_probs), scores.shape[-1])
            keys = torch.where(self._greedy[rows], kept, kept + noise)
            chosen[rows] = keys.argmax(-1, keepdim=True)
            picked[rows] = log_probs.gather(-1, chosen[rows])
        self.log_probs.append(picked[:, 0])
        if self._constraints:
            latest = chosen[:, 0].tolist()
            for row, tokens in self._tokens.items():
                tokens.append(latest[row])
        return chosen

    def _restrict(self, scores: Tensor, first: int) -> Tensor:
        """Return logits [R, V] of the rows from ``first`` on, -inf for banned tokens."""
        banned = np.zeros(scores.shape, np.bool_)
        for index, row in enumerate(range(first, first + len(scores))):
            if row not in self._constraints:
                continue
            allowed = self._constraints[row](self._tokens[row])
            if len(allowed):
                banned[index] = True
                banned[index, allowed] = False
        return scores.masked_fill(torch.from_numpy(banned).to(scores.device), -torch.inf)


class RowEnds(StoppingCriteria):  # type: ignore[misc]  # transformers is untyped
    """Each row ends at its own stop ids, its own stop texts and its own length.

    Attributes:
        ended: [B] the rows that have ended.
        told: rows that ended with a stop text, and after how many tokens.
    """

    def __init__(
        self,
        requests: Sequence[GenerateRequest],
        ends: set[int],
        width: int,
        device: torch.device,
        rule: Callable[[GenerateRequest], StopRule],
    ) -> None:
        stops = [sorted(ends.union(request.stop_ids)) for request in requests]
        most = max(len(row) for row in stops)
        padded = [row + [-1] * (most - len(row)) for row in stops]
        self._stops = torch.tensor(padded, device=device)
        new = [request.max_new_tokens for request in requests]
        self._lengths = torch.tensor(new, device=device) + width
        self.eos_token_id = self._stops  # tells `generate` to pad rows that have ended
        self._width = width
        # Rows that have not ended yet and have stop texts.
        self._texts = {row: rule(each) for row, each in enumerate(requests) if each.stops}
        self.told: dict[int, int] = {}
        self.ended = torch.zeros(len(requests), dtype=torch.bool, device=device)

    def __call__(self, input_ids: torch.Tensor, scores: Any, **_: Any) -> torch.Tensor:
        """Return which rows [B] have ended."""
        ended = self.ended = self.ended | (input_ids[:, -1:] == self._stops).any(1)
        if self._texts:
            self._read(input_ids[:, self._width :], ended)
        ended |= input_ids.shape[1] >= self._lengths
        if self._texts:
            over = ended.tolist()
            self._texts = {row: rule for row, rule in self._texts.items() if not over[row]}
        return ended

    def _read(self, replies: torch.Tensor, ended: torch.Tensor) -> None:
        """Note, in ``ended`` too, the rows whose last token completes a stop text."""
        tokens = replies.cpu().numpy()
        for row, rule in self._texts.items():
            if rule.ends(tokens[row]):
                self.told[row] = replies.shape[1]
                ended[row] = True


def gumbel_noise(seeds: torch.Tensor, position: int, size: int) -> torch.Tensor:
    """Return standard Gumbel noise [B, size] in float32.

    Args:
        seeds: [B] int64, one stream a row.
        position: the step within each stream.
        size: number of tokens in the vocabulary.
    """
    tokens = torch.arange(1, size + 1, dtype=torch.int64, device=seeds.device)
    step = torch.tensor(position + 1, dtype=torch.int64, device=seeds.device)
    streams = _mix(_mix(seeds) + step * _GOLDEN)
    bits = _logical_shift(_mix(streams[:, None] + tokens * _GOLDEN), 12)
    uniform = (bits.to(torch.float64) + 0.5) * 2.0**-52
    return -torch.log(-torch.log(uniform)).to(torch.float32)


def mask_top_k(log_probs: torch.Tensor, top_k: torch.Tensor) -> torch.Tensor:
    """Set all but the ``top_k`` [B] likeliest of ``log_probs`` [B, V] to -inf; 0 keeps all."""
    size = log_probs.shape[-1]
    counts = torch.where(top_k > 0, top_k, size).clamp(max=size)
    ranked = log_probs.sort(-1, descending=True).values
    least = ranked.gather(-1, counts[:, None] - 1)
    return log_probs.masked_fill(log_probs < least, -torch.inf)


def mask_top_p(log_probs: torch.Tensor, top_p: torch.Tensor) -> torch.Tensor:
    """Keep the smallest set of likeliest tokens whose mass reaches ``top_p`` [B]; rest -inf."""
    ranked, order = log_probs.sort(-1, descending=True)
    mass = torch.softmax(ranked, -1)
    before = mass.cumsum(-1) - mass
    dropped = torch.zeros_like(log_probs, dtype=torch.bool)
    dropped.scatter_(-1, order, before >= top_p[:, None])
    return log_probs.masked_fill(dropped, -torch.inf)


_GOLDEN = -7046029254386353131  # 0x9E3779B97F4A7C15 as a signed 64-bit integer


def _mix(x: torch.Tensor) -> torch.Tensor:
    """The finaliser of SplitMix64 (Steele, Lea and Flood 2014), in wrapping int64."""
    x = (x ^ _logical_shift(x, 30)) * -4658895280553007687  # 0xBF58476D1CE4E5B9
    x = (x ^ _logical_shift(x, 27)) * -7723592293110705685  # 0x94D049BB133111EB
    return x ^ _logical_shift(x, 31)


def _logical_shift(x: torch.Tensor, bits: int) -> torch.Tensor:
    return (x >> bits) & ((1 << (64 - bits)) - 1)
