"""Turns commands into vectors with the lower half of a frozen language model.

A command's vector is the mean over its tokens of the middle layer's states, each scaled to unit
RMS. The command is read behind a context. Each distinct pair is encoded once: vectors are kept in
pz's cache, by the identity of the weights, and the model is loaded only when one is missing there.
Situations hardly recur, so their vectors stay out of that cache.
"""

import hashlib
import logging
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from functools import lru_cache, partial
from itertools import groupby
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from pz_agents.errors import ModelError
from pz_agents.models import KINDS, _cpu, model_identity, open_model, starting_model
from pz_agents.models._scoring import ScoreRequest
from pz_agents.models.hidden_states import middle_layer
from pz_agents.models.protocol import encode_after
from pz_envs.datasets import cache_dir
from pz_envs.errors import InfraError

Pair = tuple[str, str]
"""A context and a command."""

Vectors = NDArray[np.float32]

_Read = Callable[[Sequence[ScoreRequest]], Iterator[Vectors]]
"""Yields, for each request, the middle layer's states [N, H] at its candidates' read tokens."""

_FORMAT = 1
"""Part of the cache's key. Raise it when a text's vector changes."""

_BATCH = 64

_logger = logging.getLogger(__name__)


def has_weights(spec: str) -> bool:
    """Return whether ``spec`` names a local model, and not a server or a script."""
    return spec.partition(":")[0] not in KINDS


class TextEncoder:
    """The vectors of the model ``spec``.

    Args:
        spec: a causal language model whose weights are on this machine.
        random_weights: the control: the same architecture and tokenizer, initialized anew from one
            fixed seed.
        uses_cache: whether vectors are also kept on disk.

    Attributes:
        name: tells apart encoders whose vectors differ.
        vectors: those in memory, as float16.

    Raises:
        ModelError: the model is a server's or a script.
    """

    def __init__(self, spec: str, *, random_weights: bool = False, uses_cache: bool = True) -> None:
        if not has_weights(spec):
            raise ModelError(
                f"a learned prior reads a model's hidden states, and `{spec}` shows none. Take a "
                "local model, or its scores: --set language.kind=own"
            )
        self._spec, self._is_random = spec, random_weights
        self.name = f"{model_identity(spec)}{'-random' * random_weights}-{_FORMAT}"
        self.vectors: dict[Pair, bytes] = {}
        self._has_cache = uses_cache

    def __call__(self, pairs: Sequence[Pair]) -> Vectors:
        """Return [N, H] for N > 0 pairs."""
        if missing := {pair for pair in pairs if pair not in self.vectors}:
            self._use_cache(self._load, missing)
            if new := sorted(pair for pair in missing if pair not in self.vectors):
                self.vectors.update(zip(new, self._encode(new), strict=True))
                self._use_cache(self._store, new)
        joined = np.frombuffer(b"".join(map(self.vectors.__getitem__, pairs)), "<f2")
        return torch.tensor(joined).float().numpy().reshape(len(pairs), -1)

    def _use_cache(self, action: Callable[..., None], pairs: Iterable[Pair]) -> None:
        """Call ``action`` with the cache on disk. Once that has failed, it is left alone."""
        if not self._has_cache:
            return
        try:
            (folder := cache_dir() / "vectors").mkdir(exist_ok=True)
            with closing(sqlite3.connect(folder / f"{self.name}.db", timeout=60)) as cache, cache:
                cache.execute("CREATE TABLE IF NOT EXISTS vectors (key PRIMARY KEY, vector)")
                action(cache, pairs)
        except (sqlite3.Error, OSError, InfraError) as error:
            self._has_cache = False
            _logger.info("going on without vectors/%s.db of pz's cache: %s", self.name, error)

    def _load(self, cache: sqlite3.Connection, pairs: Iterable[Pair]) -> None:
        for pair in pairs:
            for row in cache.execute("SELECT vector FROM vectors WHERE key = ?", [_hash(pair)]):
                self.vectors[pair] = row[0]

    def _store(self, cache: sqlite3.Connection, pairs: Iterable[Pair]) -> None:
        rows = ((_hash(pair), self.vectors[pair]) for pair in pairs)
        cache.executemany("INSERT OR IGNORE INTO vectors VALUES (?, ?)", rows)

    def _encode(self, pairs: Sequence[Pair]) -> Iterator[bytes]:
        model, read = _load_lower_half(self._spec, self._is_random, self.name)
        half, requests = model.max_context // 2, []
        for context, group in groupby(pairs, lambda pair: pair[0]):
            commands = [f" {command}" for _, command in group]
            prefix = model.encode(f"{context}\nYou")[-half:]
            most = min(half, model.max_context - len(prefix) - 1)
            # A candidate's last token is never read, so each gets one more.
            candidates = [np.append(ids[:most], 0) for ids in encode_after(model, "You", commands)]
            requests += [
                (prefix, candidates[first : first + _BATCH])
                for first in range(0, len(candidates), _BATCH)
            ]
        for (_, listed), tokens in zip(requests, read(requests), strict=True):
            for states in np.split(tokens, np.cumsum([len(ids) - 1 for ids in listed])[:-1]):
                scales = np.sqrt(np.square(states).mean(1, keepdims=True) + 1e-12)
                yield (states / scales).mean(0).astype("<f2").tobytes()


@lru_cache(1)
def _load_lower_half(spec: str, is_random: bool, name: str) -> tuple[Any, _Read]:
    """Return the tokenizer and the reader; ``name`` changes with the weights in a folder."""
    from pz_agents.models.network.architecture import decoder_layers

    model: Any = open_model(starting_model(spec))
    network = model.network
    if is_random:
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(0)
            network = type(network)(network.config).to(network.device, network.dtype).eval()
    model.network = network
    layers = decoder_layers(network)
    if not layers:
        raise ModelError(f"pz finds no layers in {model.name}. Set language.kind=own")
    if not _cpu.is_sampled_here(network):
        return model, partial(_read_with_model, model)
    from pz_agents.models._cpu.runner import CompiledRunner
    from pz_agents.models.sampler.scheduler import Sampler

    del network.model.layers[middle_layer(len(layers)) + 1 :]
    return model, partial(_read_with_kernels, Sampler(CompiledRunner(network), 0))


def _hash(pair: Pair) -> bytes:
    return hashlib.blake2b(ascii(pair).encode(), digest_size=16).digest()


def _read_with_kernels(sampler: Any, requests: Sequence[ScoreRequest]) -> Iterator[Vectors]:
    for prefix, candidates in requests:
        yield sampler.read_states(prefix, candidates)


def _read_with_model(model: Any, requests: Sequence[ScoreRequest]) -> Iterator[Vectors]:
    return (states.tokens[:, 1] for states in model.read_hidden_states(requests))
