"""Decodes by CUDA graphs. A replay reads a token of each reply, draws the next and moves on to it.

So the host waits for the card only after several steps. There is a graph for each of a few numbers
of rows. Rows beyond the replies write to a spare slot, and their tokens are dropped.
"""

import warnings
from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import Any

import numpy as np
import torch
from torch import Tensor

from pz_agents.models._gpu.paged import TritonKernel
from pz_agents.models._scoring import MOST_ROWS
from pz_agents.models.sampler.pages import Text
from pz_agents.models.sampler.replies import Reply
from pz_agents.models.sampler.runner import Drawn, Tables
from pz_agents.models.sampler.torch_runner import TorchRunner

_SIZES = (8, 16, 32, 48, 64, 96, 128, 192, 256, 384, MOST_ROWS)

_FEWEST_ENTRIES = 2**20

Step = Callable[[], tuple[Tensor, Tensor]]
"""Takes a step. Returns the states [R, H], and the tokens and their log-probs [2, R] as floats."""


class GraphDecoder:
    """The ``Decoder`` of a runner with the Triton kernel. On a CPU it only calls the step."""

    most_steps = 32
    _is_checked = False

    def __init__(self, runner: TorchRunner) -> None:
        self._runner, self._steps, self._moves = runner, dict[int, Step](), -1
        with runner.computing():
            zeros = partial(torch.zeros, device=runner.device)
            self._inputs = zeros((5, MOST_ROWS), dtype=torch.int64)
            self._temperatures = zeros(MOST_ROWS, dtype=torch.float32)
            self._slots = zeros(_FEWEST_ENTRIES, dtype=torch.int32)
            self._bounds = torch.arange(MOST_ROWS + 1, device=runner.device)

    def decode(self, texts: Sequence[Text], replies: Sequence[Reply], steps: int) -> Drawn:
        """Sample ``steps`` tokens of each reply; see ``Decoder``."""
        runner, count, tables = self._runner, len(replies), Tables.of(texts)
        size = next(size for size in _SIZES if size >= count)
        inputs, temperatures = np.zeros((5, size), np.int64), np.zeros(size, np.float32)
        inputs[:3, :count] = np.transpose([(r.unread[0], r.seed, len(r.tokens)) for r in replies])
        inputs[3:, :count] = self.most_steps + tables.starts, tables.lengths - steps
        temperatures[:count] = [reply.request.temperature for reply in replies]
        spare = np.full(self.most_steps, runner.pages, np.int32)
        with runner.computing():
            self._send_slots(np.concatenate([spare, tables.pages]))
            step = self._find_step(size)
            self._inputs[:, :size] = torch.from_numpy(inputs)
            self._temperatures[:size] = torch.from_numpy(temperatures)
            results = []
            for _ in range(steps):
                states, drawn = step()
                results.append(drawn[:, :count].clone())
        if any(reply.constraint or reply.is_truncated for reply in replies):
            return runner.sample(states[:count], range(count), replies)
        tokens, log_probs = torch.stack(results, 2).cpu()
        return Drawn(tokens.long().tolist(), log_probs.tolist())

    def _send_slots(self, slots: np.ndarray) -> None:
        if len(slots) > len(self._slots):
            self._slots = self._slots.new_zeros(2 * len(slots))
            self._steps.clear()
        self._slots[: len(slots)] = torch.from_numpy(slots)

    def _find_step(self, size: int) -> Step:
        """Return the step for so many rows. A graph holds addresses, so it goes when they do."""
        if self._moves != self._runner.cache.moves:
            self._moves = self._runner.cache.moves
            self._steps.clear()
        if size not in self._steps:
            step = partial(self._take_step, size)
            self._inputs.zero_()
            self._steps[size] = step if self._inputs.is_cpu else self._capture(step)
        return self._steps[size]

    def _take_step(self, size: int) -> tuple[Tensor, Tensor]:
        runner, (ids, seeds, counts, starts, columns) = self._runner, self._inputs[:, :size]
        layout = [self._slots, starts, columns, None, None]
        kernel = TritonKernel(layout, lambda _: self._bounds[: size + 1], decodes=True)
        states = runner.run_body(ids, columns, kernel)
        logits = runner.twin.logits(states)
        tokens, log_probs = runner.draw(logits, seeds, counts, self._temperatures[:size])
        ids.copy_(tokens)
        self._inputs[2::2, :size] += 1  # the counts and the columns
        return states, torch.stack([tokens.float(), log_probs])  # ids below 2**24 are exact

    def _capture(self, step: Step) -> Step:
        """Return a step that replays ``step``. ``torch.cuda.graph`` would empty torch's cache."""
        if not self._steps:
            self._pool = torch.cuda.graph_pool_handle()
        graph = torch.cuda.CUDAGraph()
        torch.cuda.synchronize()
        with torch.cuda.stream(_find_stream(self._runner.device)):
            step()  # builds the kernels, and the stream's workspace
            if not self._is_checked:
                _refuse_waiting(step)
                self._is_checked = True
            graph.capture_begin(self._pool, capture_error_mode="thread_local")
            try:
                outputs = step()
            finally:
                graph.capture_end()
        torch.cuda.synchronize()

        def replay() -> tuple[Tensor, Tensor]:
            graph.replay()
            return outputs

        return replay


@cache
def _find_stream(device: torch.device) -> Any:
    """Return the stream for all captures; cuBLAS keeps a workspace for each stream."""
    return torch.cuda.Stream(device)  # type: ignore[no-untyped-call]


def _refuse_waiting(step: Step) -> None:
    """Raise if the host waits for the card in ``step``: a capture that fails spoils the process."""
    usual = torch.cuda.get_sync_debug_mode()
    with warnings.catch_warnings(record=True, action="always") as waits:
        torch.cuda.set_sync_debug_mode("warn")
        waits.clear()  # of the mode's own warning
        try:
            step()
        finally:
            torch.cuda.set_sync_debug_mode(usual)
    if any(issubclass(wait.category, UserWarning) for wait in waits):
        raise NotImplementedError(f"a layer waits for the card: {waits[0].message}")
