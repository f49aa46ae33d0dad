"""The sampler's runner for the networks that pz's CPU kernels compute; see ``Runner``."""

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor

from pz_agents.cpu.vectors import LANES
from pz_agents.models._cpu import kernels
from pz_agents.models._cpu.kernels import Integers, Singles
from pz_agents.models._cpu.network import Network
from pz_agents.models.sampler.forest import Forest
from pz_agents.models.sampler.pages import Text
from pz_agents.models.sampler.replies import Reply
from pz_agents.models.sampler.runner import NO_LAYERS, Decoder, Drawn, Pass, States, Tables
from pz_agents.types import LogProbs

_MOST_LOGITS = 2**22
"""Most logits that ``pick`` holds at once."""


class CompiledRunner:
    """Computes with a copy of the weights that a network has when the runner is made.

    Args:
        network: one that ``is_supported``.
        release: called whenever a layer's weights have been copied.
    """

    page_tokens = LANES
    most_rows = 256
    most_nodes = 2048
    decoder: Decoder | None = None

    def __init__(self, network: Any, release: Callable[[], None] = lambda: None) -> None:
        self._network = Network(network, release)
        self.page_bytes = 4 * self._network.page_size
        self._pages: list[Singles] = []
        self._addresses = np.empty(0, np.int64)

    def allocate(self, pages: int) -> None:
        """Have so many pages. The system gives a page its memory when it is first written."""
        if not pages:
            self._pages, self._addresses = [], self._addresses[:0]
        elif count := pages - len(self._pages):
            size = self._network.page_size
            numbers = np.zeros(count * size + LANES, np.float32)
            block = numbers[-numbers.ctypes.data // 4 % LANES :][: count * size]  # aligned
            self._pages += list(block.reshape(count, size))
            addresses = block.ctypes.data + self.page_bytes * np.arange(count)
            self._addresses = np.concatenate([self._addresses, addresses])

    def copy_pages(self, copies: Sequence[tuple[int, int]]) -> None:
        """Copy each source page to its target."""
        for source, target in copies:
            self._pages[target][:] = self._pages[source]

    def read(self, batch: Pass, *, layers: bool) -> States:
        """Store the keys and values of a pass; return the states of the wanted tokens."""
        last = self._network.read(batch, self._addresses)
        return States(torch.from_numpy(last), last[:, None] if layers else NO_LAYERS)

    def read_forest(self, texts: Sequence[Text], forest: Forest, *, layers: bool) -> States:
        """Return the states of all nodes behind ``texts``; nodes need no pages."""
        states = self._network.read_layers(Tables.of(texts), forest, self._addresses)
        return States(torch.from_numpy(states[-1]), np.stack(states, 1) if layers else NO_LAYERS)

    def sample(self, states: Tensor, sources: Sequence[int], replies: Sequence[Reply]) -> Drawn:
        """Draw one token of each reply, after its row ``sources`` of ``states``."""
        logits = self._network.logits(states.numpy())
        draws = [_draw(reply, logits[row]) for reply, row in zip(replies, sources, strict=True)]
        return Drawn([[token] for token, _ in draws], [[log_prob] for _, log_prob in draws])

    def pick(self, states: Tensor, sources: Integers, targets: Integers) -> LogProbs:
        """Return the log-probs [E] of ``targets``, each after its row ``sources`` of ``states``."""
        log_probs, order = np.empty(len(targets), np.float32), np.argsort(sources)
        size = max(_MOST_LOGITS // self._network.vocabulary, 1)
        for start in range(0, len(states), size):
            part = order[slice(*np.searchsorted(sources[order], [start, start + size]))]
            logits = self._network.logits(states.numpy()[start : start + size])
            log_probs[part] = kernels.pick_log_probs(logits, sources[part] - start, targets[part])
        return log_probs


def _draw(reply: Reply, logits: Singles) -> tuple[int, float]:
    """Return a reply's next token and its log-prob; other replies may share ``logits`` [V]."""
    request = reply.request
    if len(allowed := reply.allowed):
        restricted = np.full_like(logits, -np.inf)
        restricted[allowed] = logits[allowed]
        logits = restricted
    kept = log_probs = kernels.log_softmax(logits, float(request.temperature or 1))
    token = int(log_probs.argmax())
    if request.temperature:
        if reply.is_truncated:
            kept = _keep_likeliest(log_probs, request.top_k, request.top_p)
        token = kernels.draw_token(kept, token, reply.seed, len(reply.tokens))
    return token, log_probs[token]


def _keep_likeliest(log_probs: Singles, top_k: int, top_p: float) -> Singles:
    """Return ``log_probs`` [V] with -inf for the tokens that top-k and then top-p leave out."""
    ranked = np.sort(log_probs)[::-1]
    if 0 < top_k < len(ranked):
        ranked = ranked[ranked >= ranked[top_k - 1]]
    if top_p < 1 and len(ranked):
        mass = np.exp(ranked, dtype=np.float64).cumsum()
        ranked = ranked[: np.searchsorted(mass, top_p * mass[-1]) + 1]
    return np.where(log_probs < ranked.min(initial=0), np.float32(-np.inf), log_probs)
