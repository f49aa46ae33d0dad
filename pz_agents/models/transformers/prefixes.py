"""The prefix cache of a network that transformers computes, for sampling and for scoring."""

from collections.abc import Sequence
from typing import Any

import numpy as np
from torch import Tensor

from pz_agents.models._cpu import LEAST_WIDTH, has_foreign_hook
from pz_agents.models.network.architecture import CACHE, last_logits
from pz_agents.models.network.candidates import keeps_conversations, read_prefix
from pz_agents.models.network.conversations import Conversations, Prefix, join
from pz_agents.models.weights.stamps import stamp_weights
from pz_agents.types import Ids

CPU_BYTES = 3 * 2**29
"""The cache's size on a CPU, where a 3 B model with its cache should fit into 9 GB."""


def reuses_prefixes(network: Any) -> bool:
    """Return whether parts of earlier prompts are reused.

    A toy network reads them faster anew. A user's hook must see every token, and may act
    differently in each call.
    """
    width = getattr(network.config.get_text_config(decoder=True), "hidden_size", 0)
    if width < LEAST_WIDTH or any(map(has_foreign_hook, network.modules())):
        return False
    return keeps_conversations(network)


class PrefixCache:
    """The keys and values of what a network has read with its present weights.

    Attributes:
        is_reused: the answer of ``reuses_prefixes`` at the last ``refresh``.
    """

    def __init__(self) -> None:
        self._stamp: list[object] = []
        self.is_reused = False
        self._prefixes: Conversations[Prefix] = Conversations()

    def refresh(self, network: Any, version: object, gpu_bytes: int) -> None:
        """Forget everything if the network's weights or ``version`` have changed."""
        self.is_reused = reuses_prefixes(network)
        stamp = stamp_weights(network, version) if self.is_reused else [version]
        if stamp != self._stamp:
            size = CPU_BYTES if network.device.type == "cpu" else gpu_bytes
            self._stamp, self._prefixes = stamp, Conversations(size)

    def find(self, ids: Ids) -> Prefix | None:
        """Return the longest cached beginning of ``ids`` that leaves a token to read."""
        source, length = self._find_source(ids)
        return source.cut(length) if source else None

    def release(self, prompts: Sequence[Ids]) -> None:
        """Forget the prefixes that ``prompts`` continue; their continuations will be kept."""
        self._prefixes.forget_continued([self._find_source(ids) for ids in prompts])

    def keep(self, prefix: Prefix) -> None:
        """Keep a prefix; the oldest ones make room."""
        self._prefixes.keep(prefix)

    def read(self, network: Any, ids: Ids) -> tuple[Tensor, Any]:
        """Return ``read_prefix``, reading only the tokens that are not cached."""
        if not self.is_reused:
            return read_prefix(network, ids)
        ids = np.array(ids, np.int32)
        batch = join([ids], [self.find(ids)], padding=0)
        self.release([ids])
        unread = batch.ids[:, batch.cache.get_seq_length() :].to(network.device)
        logits, _ = last_logits(network, unread, 1, use_cache=True, **{CACHE: batch.cache})
        self.keep(Prefix(ids, [(layer.keys[0], layer.values[0]) for layer in batch.cache.layers]))
        return logits, batch.cache

    def _find_source(self, ids: Ids) -> tuple[Prefix | None, int]:
        whole = self._prefixes.find(ids)
        length = len(whole.ids) if whole else 0
        closest, shared = self._prefixes.find_closest(ids) if self.is_reused else (None, 0)
        return (closest, shared) if shared > length else (whole, length)
