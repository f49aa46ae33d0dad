"""What the two learners share: AdamW, averaged weights, and batches drawn by priority."""

import copy
from collections.abc import Mapping
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import nn

from pz_agents.algorithms.losses import Totals
from pz_agents.learner.batching import Step
from pz_agents.learner.updater import Updater
from pz_agents.planner.policy import BATCH_TOKENS
from pz_agents.planner.settings import PlannerSettings

_AVERAGING = 0.1
"""How far the weights that play move towards the trained ones at each update."""


class AveragingUpdater(Updater):
    """Trains a copy of ``player``, whose weights follow as an exponential moving average.

    A subclass has ``microbatch_loss``; the only row of its step is what ``update`` was given.
    """

    def __init__(self, player: nn.Module, settings: PlannerSettings) -> None:
        super().__init__(
            copy.deepcopy(player),
            learning_rate=settings.learning_rate,
            max_grad_norm=1.0,
            betas=(0.9, 0.98),
            weight_decay=0.1,
            fused=True,
        )
        self._averages: list[torch.Tensor] = list(player.parameters())
        self._trained: list[torch.Tensor] = list(self.module.parameters())

    def update(self, batch: Any) -> float:
        """Take one optimizer step and return its loss."""
        step = Step(rows=[batch], minibatches=[np.arange(1)], sums=[Totals(1.0, 1.0)])
        loss = self.take_one(step)["loss"]
        with torch.no_grad():
            torch._foreach_lerp_(self._averages, self._trained, _AVERAGING)
        return loss

    def tensors(self) -> dict[str, Any]:
        """Return the trained weights, the optimizer's state and the counters."""
        weights, optimizer = self.module.state_dict(), self.optimizer.state_dict()
        return {"weights": weights, "optimizer": optimizer, **self.state()}

    def load_tensors(self, state: Mapping[str, Any]) -> None:
        """Take over what ``tensors`` returned."""
        self.module.load_state_dict(state["weights"])
        self.load_state(state, state["optimizer"])


def draw_batch(
    errors: NDArray[np.float64],
    sizes: NDArray[np.int64],
    count: int,
    random: np.random.Generator,
    emphasis: NDArray[np.float64] | float = 1.0,
) -> tuple[list[int], NDArray[np.float64]]:
    """Draw up to ``count`` rows with a probability of error + mean error, within ``BATCH_TOKENS``.

    ``emphasis`` multiplies each row's probability, and is not corrected by its weight.

    Returns:
        The rows, and their importance weights: 1 at the probability of a uniform draw.
    """
    odds = errors + errors.mean() + 1e-9
    totals = np.cumsum(odds * emphasis)
    rows = np.searchsorted(totals, random.random(count) * totals[-1])
    rows = rows[: max(int(np.searchsorted(np.cumsum(sizes[rows]), BATCH_TOKENS)), 8)]
    return rows.tolist(), odds.mean() / odds[rows]
