"""Cuts the rows of a step into mini-batches and micro-batches.

Rows are sorted by length and cut where padding and the fixed cost of one more micro-batch add up to
the least. No micro-batch of several rows exceeds the budget. When memory runs out, the gradients
are dropped and the update starts again: with recomputation, with half the budget, or with its
longest row cut.
"""

import gc
import logging
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import numpy as np
import torch
from numpy.typing import NDArray

from pz_agents.errors import ModelError
from pz_agents.learner.team import RankTeam
from pz_agents.models.network.architecture import split_at_switch
from pz_agents.training.progress import announce

if TYPE_CHECKING:
    from pz_agents.learner.sharding import Shards


MICRO_BATCH_COST = {"cpu": 128, "cuda": 2048}
"""What one more micro-batch costs on each kind of device, in tokens: its kernels start whatever
their size."""


Indices = NDArray[np.intp]


_logger = logging.getLogger(__name__)


@dataclass(slots=True, eq=False, kw_only=True)
class Step:
    """Rows to learn from, cut into mini-batches of one optimizer step each.

    rows: whatever the updater's loss is of. minibatches: the indices of each one's rows.
    sums: what each one holds, to divide its loss by; ``tokens`` of it is 0 where there is nothing
        to learn. updates: how many optimizer steps were taken.
    """

    rows: Sequence[Any]
    minibatches: Sequence[NDArray[np.intp]]
    sums: Sequence[Any]
    updates: int = 0

    @property
    def totals(self) -> Any:
        """What the mini-batch holds whose turn it is."""
        return self.sums[self.updates % len(self.minibatches)]

    @property
    def indices(self) -> NDArray[np.intp]:
        """The rows of the mini-batch whose turn it is."""
        return self.minibatches[self.updates % len(self.minibatches)]

    @property
    def size(self) -> int:
        """The number of these rows."""
        return len(self.indices)

    @property
    def first_pass(self) -> bool:
        """Whether these rows are seen for the first time."""
        return self.updates < len(self.minibatches)

    def has_rows_left(self, passes: int) -> bool:
        """Return whether an update with rows is still to come, in so many passes over all."""
        count = len(self.minibatches)
        return any(len(self.minibatches[n % count]) for n in range(self.updates, passes * count))


class Batcher:
    """The part of an ``Updater`` that cuts rows into micro-batches that fit into memory."""

    module: Any
    device: torch.device
    shards: Shards | None
    team: RankTeam | None
    budget: int
    longest: int
    out_of_memory: int

    @property
    def recomputes(self) -> bool:
        """Whether the layers' activations are computed again for the gradients, and not kept."""
        return False

    def length(self, row: Any) -> int:
        """Return how much a row takes of the budget of a micro-batch."""
        return 1

    def make_microbatches(self, rows: Sequence[Any]) -> list[Indices]:
        """Return which of ``rows`` make a micro-batch; none of several rows exceeds the budget."""
        lengths = [*map(self.length, rows)]
        batches = micro_batches(lengths, self.budget, cost_on(self.device))
        return split_at_switch(self.module, lengths, batches)

    def size(self, rows: Sequence[Any]) -> int:
        """Return how much a micro-batch of ``rows`` takes of the budget, padding included."""
        return len(rows) * max(map(self.length, rows))

    def cut(self, step: Any, tokens: int) -> None:
        """Leave no row of ``step`` longer than ``tokens``.

        Raises:
            ModelError: these rows cannot be cut, or nothing to learn from would be left.
        """
        raise ModelError(f"memory ran out with {self.too_large(step)}")

    def too_large(self, step: Any) -> str:
        """Return what does not fit into memory, one row of ``step`` alone, and what to change."""
        raise NotImplementedError

    def parts(self, rows: Sequence[Any], indices: Indices) -> list[tuple[Indices, bool]]:
        """Return this process's micro-batches of the rows ``indices``, and whether each counts.

        All ranks make equally many passes: one that has fewer micro-batches than another fills up
        with the shortest row, which does not count. A row's rank does not depend on the budget.
        """
        dealt = self._deal(rows, indices)
        parts = [(part, True) for part in dealt[self.shards.rank if self.shards else 0]]
        if missing := max(map(len, dealt)) - len(parts):
            shortest = min(indices, key=lambda number: self.length(rows[number]))
            parts += [(np.array([shortest]), False)] * missing
        return parts

    def _deal(self, rows: Sequence[Any], indices: Indices) -> list[list[Indices]]:
        """Return the micro-batches of every rank.

        Ranks wait for each other in every layer, so a pass takes as long as its largest
        micro-batch. All ranks therefore cut their rows where the first does, which has the longest.
        """
        ranks = self.shards or self.team
        lengths = np.array([self.length(rows[number]) for number in indices], np.int64)
        shares = balance_rows(lengths.tolist(), ranks.size if ranks else 1)
        if len(shares) == 1:
            own = indices[shares[0]]
            return [[own[part] for part in self.make_microbatches([rows[n] for n in own])]]
        cuts = micro_batches(lengths[shares[0]].tolist(), self.budget, cost_on(self.device))
        dealt = []
        for share in shares:
            parts = [share[cut[cut < len(share)]] for cut in cuts if cut[0] < len(share)]
            parts = split_at_switch(self.module, lengths.tolist(), parts)
            dealt.append([indices[part] for part in parts])
        return dealt

    def _padded(self, step: Step, part: Indices) -> int:
        return self.size([step.rows[number] for number in part])

    def _make_room(self, step: Step) -> None:
        """Forget what was added up so far, and let the next try at ``step`` take less memory."""
        self.module.zero_grad(set_to_none=True)
        gc.collect()
        if self.device.type == "cuda":
            torch.cuda.empty_cache()
        recomputed = self.recomputes
        self.out_of_memory += 1
        if self.recomputes and not recomputed:
            announce("memory ran out; activations are recomputed from now on")
            return
        parts = [part for share in self._deal(step.rows, step.indices) for part in share]
        tokens, rows = max((self._padded(step, part), len(part)) for part in parts)
        if rows > 1:
            self.budget = max(tokens // 2, 1)
            announce(f"memory ran out at {tokens} tokens a micro-batch; taking {self.budget}")
            return
        self.longest = tokens * 3 // 4
        self.cut(step, self.longest)
        _logger.warning(
            "memory ran out with one row of %d tokens; rows are cut after %d", tokens, self.longest
        )


def balance_rows(lengths: Sequence[int], parts: int) -> list[NDArray[np.intp]]:
    """Return which rows each of ``parts`` ranks takes, by their lengths in tokens.

    The rows are dealt in turn, longest first. So the k-th rows of all ranks are about equally long,
    and rank 0 has the longest of them.
    """
    order = np.argsort(-np.asarray(lengths, np.int64), kind="stable")
    return [order[rank::parts] for rank in range(parts)]


def micro_batches(
    lengths: Sequence[int], budget: int, cost: int = MICRO_BATCH_COST["cpu"]
) -> list[NDArray[np.intp]]:
    """Return which rows go together, longest first: the cuts of the sorted rows that cost least.

    ``budget`` is the most tokens of a micro-batch, padding included (a longer row goes alone; 0:
    all rows go together), and ``cost`` that of one more micro-batch, in tokens.
    """
    count = len(lengths)
    if count == 0:
        return []
    order = np.argsort(-np.asarray(lengths), kind="stable")
    if budget == 0:
        return [order]
    # rest[i]: cost of the rows from i on; after[i]: where the micro-batch beginning with i ends.
    rest = np.zeros(count + 1, np.int64)
    after = np.zeros(count, np.intp)
    for first in range(count - 1, -1, -1):
        longest = int(lengths[order[first]])
        most = min(max(budget // max(longest, 1), 1), count - first)
        sizes = np.arange(1, most + 1)
        costs = sizes * longest + cost + rest[first + 1 : first + most + 1]
        best = int(np.argmin(costs))
        rest[first], after[first] = costs[best], first + best + 1
    parts = []
    first = 0
    while first < count:
        parts.append(order[first : after[first]])
        first = int(after[first])
    return parts


def cost_on(device: torch.device) -> int:
    """Return what one more micro-batch costs on ``device``, in tokens."""
    return MICRO_BATCH_COST["cpu" if device.type == "cpu" else "cuda"]
