"""The sampler's runner on transformers' own layers, for any device; see ``Runner``."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from pz_agents.models._scoring import MOST_ROWS, PASS_TOKENS
from pz_agents.models._trie_scores import pick_targets
from pz_agents.models.network.architecture import logit_rows
from pz_agents.models.network.layer_states import record_layers
from pz_agents.models.network.reply_trees import Integers
from pz_agents.models.sampler import draws
from pz_agents.models.sampler.attention import Kernel, KVCache, Layout, PlainKernel
from pz_agents.models.sampler.forest import Forest
from pz_agents.models.sampler.pages import Text
from pz_agents.models.sampler.replies import Reply
from pz_agents.models.sampler.runner import NO_LAYERS, Decoder, Drawn, Pass, States
from pz_agents.models.sampler.twin import Twin
from pz_agents.types import Ids, LogProbs

_CPU_PASS_TOKENS = 1024
"""Most tokens in a CPU's pass, which bounds the memory of the activations."""

_FEWEST_SPARE = 256
"""Spare slots, behind the pages. They hold the nodes of a forest while it is read."""


class TorchRunner:
    """Computes with a network's own weights. It has the plain kernels until others are set.

    Args:
        network: one that ``is_pageable``.
        autocast: the type of matrix products; None: that of the weights.
        products: a further context for every pass.

    Attributes:
        make_kernel: returns the attention of a pass.
        draw: see ``draws.draw``.
        pages: how many there are; the slots behind them are spare.
    """

    page_tokens = 1
    most_rows = MOST_ROWS

    def __init__(
        self,
        network: Any,
        autocast: torch.dtype | None = None,
        products: AbstractContextManager[Any] | None = None,
    ) -> None:
        self.device: torch.device = network.device
        self.dtype: torch.dtype = autocast or network.dtype
        self.autocast, self._products = autocast, products or nullcontext()
        with self.computing():
            self.twin = Twin(network, autocast)
        self.most_nodes = _CPU_PASS_TOKENS if self.device.type == "cpu" else PASS_TOKENS
        self.make_kernel: Callable[[Layout, torch.device], Kernel] = PlainKernel
        self.draw: draws.Draw = draws.draw
        self.decoder: Decoder | None = None
        self.cache, self.pages = KVCache(), 0
        self._spare, self._logit_rows = _FEWEST_SPARE, logit_rows(network)
        self.page_bytes = self._measure_page()

    def _measure_page(self) -> int:
        """Return the bytes of a page, by a pass of one token: layers may differ in their heads."""
        self.allocate(1)
        zero, token = np.zeros(1, np.int64), torch.zeros(1, dtype=torch.int64, device=self.device)
        kernel = PlainKernel(Layout(zero.astype(np.int32), zero, zero), self.device)
        with self.computing():
            self.run_body(token, token, kernel)
        size = self.cache.slot_bytes
        self.allocate(0)
        return size

    @contextmanager
    def computing(self) -> Iterator[None]:
        """Compute without gradient in the runner's type, whatever the caller's modes are."""
        enabled = self.autocast is not None
        with (
            torch.inference_mode(False),
            torch.no_grad(),
            torch.autocast(self.device.type, self.autocast, enabled, cache_enabled=False),
            self._products,
        ):
            yield

    def allocate(self, pages: int) -> None:
        """Have so many pages, and keep what they hold; 0 frees them."""
        if (size := pages and pages + self._spare) != self.cache.size:
            with self.computing():
                self.cache.resize(size, min(pages, self.pages))
        self.pages = pages

    def copy_pages(self, copies: Sequence[tuple[int, int]]) -> None:
        """Refuse: a page of one token is never shared in part."""
        raise NotImplementedError

    def read(self, batch: Pass, *, layers: bool) -> States:
        """Store the keys and values of a pass; return the states of the wanted tokens."""
        layout = Layout(batch.pages, batch.starts, batch.positions)
        return self._read(batch.ids, batch.positions, layout, batch.wanted, layers)

    def read_forest(self, texts: Sequence[Text], forest: Forest, *, layers: bool) -> States:
        """Return the states of all nodes. Each text's nodes follow it, in spare slots."""
        count, owners = len(forest.ids), forest.owners
        self._spare = max(self._spare, 1 << (count - 1).bit_length())
        self.allocate(self.pages)
        lengths = np.array([len(text.ids) for text in texts])
        sizes = lengths + np.bincount(owners, minlength=len(texts))
        starts, nodes = sizes.cumsum() - sizes, np.arange(count)
        entries = lengths.cumsum()[owners] + nodes
        columns = entries - starts[owners]
        positions = np.arange(sizes.sum()) - np.repeat(starts, sizes)
        positions[entries] = lengths[owners] + forest.depths - 1
        ends = np.repeat(sizes, sizes)
        ends[entries] = columns + forest.ends - nodes
        pages = np.concatenate([text.pages for text in texts])
        slots = np.insert(pages, entries - nodes, self.pages + nodes)
        layout = Layout(slots, starts[owners], columns, ends, positions)
        return self._read(forest.ids, positions[entries], layout, np.ones(count, np.bool_), layers)

    def sample(self, states: Tensor, sources: Sequence[int], replies: Sequence[Reply]) -> Drawn:
        """Draw one token of each reply, after its row ``sources`` of ``states``."""
        with self.computing():
            logits = self.twin.logits(states)
        return draws.sample(logits[list(sources)], replies, self.draw)

    def pick(self, states: Tensor, sources: Integers, targets: Integers) -> LogProbs:
        """Return the log-probs [E] of ``targets``, each after its row ``sources`` of ``states``."""
        with self.computing():
            picked = pick_targets(self.twin.logits, states, sources, targets, self._logit_rows)
        return picked.cpu().numpy()

    def run_body(self, ids: Tensor, positions: Tensor, kernel: Kernel) -> Tensor:
        """Return the body's output [T, H] for ids and positions [T], while ``computing``."""
        with self.cache.attend_by(kernel):
            inputs = {"input_ids": ids[None], "position_ids": positions[None]}
            states: Tensor = self.twin.body(**inputs, use_cache=False).last_hidden_state[0]
        return states

    def _read(
        self,
        ids: Ids | Integers,
        positions: Integers,
        layout: Layout,
        wanted: NDArray[np.bool_],
        layers: bool,
    ) -> States:
        finals, stacks = [], []
        for start in range(0, len(ids), self.most_nodes):
            part = slice(start, start + self.most_nodes)
            own = layout._replace(starts=layout.starts[part], columns=layout.columns[part])
            inputs = torch.from_numpy(np.stack([ids[part], positions[part]])).to(self.device)
            where = torch.from_numpy(np.flatnonzero(wanted[part])).to(self.device)
            with self.computing(), ExitStack() as stack:
                if layers:
                    recorded = stack.enter_context(record_layers(self.twin.body, (0, where)))
                kernel = self.make_kernel(own, self.device)
                finals.append(self.run_body(inputs[0], inputs[1], kernel)[where])
            stacks.append(torch.stack(recorded, 1).float().cpu().numpy() if layers else NO_LAYERS)
        return States(torch.cat(finals), np.concatenate(stacks))
