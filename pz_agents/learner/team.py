"""What an updater needs of the learner ranks. ``ranks.Team`` implements it."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Protocol

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor


class RankTeam(Protocol):
    """The learner ranks as an updater in the run's process uses them; see ``ranks.Team``."""

    size: int

    @property
    def shares_files(self) -> bool:
        """Whether every rank can read and write the run's folder."""

    def write_shards(self, updater: Any, folder: Path, packets: Sequence[Sequence[str]]) -> None:
        """Let every rank write its shards of the weights and moments with these names."""

    def read_shards(self, updater: Any, folder: Path) -> None:
        """Let every rank read its shards of what any number of ranks wrote."""

    def write_model(self, updater: Any, folder: Path) -> None:
        """Let the first rank write the whole model, as ``save_pretrained`` does."""

    def update(self, updater: Any, step: Any) -> dict[str, float]:
        """Take the next optimizer step of ``step`` on all ranks and return its metrics."""

    def per_token(
        self, updater: Any, rows: Sequence[Any], measure: str
    ) -> list[NDArray[np.float32]]:
        """Return the updater's ``measure`` of each token of each row."""

    def gather(
        self, updater: Any, kind: str, names: Sequence[str], dtype: torch.dtype = ...
    ) -> dict[str, Tensor]:
        """Return whole tensors, joined from the ranks' shards."""

    def read_weights(self, updater: Any, names: Sequence[str]) -> dict[str, Tensor]:
        """Return whole weights, through shared memory where the ranks have it."""

    def scatter(self, updater: Any, kind: str, tensors: Mapping[str, Tensor]) -> None:
        """Give every rank its shard of whole tensors."""

    def remember_limits(self, updater: Any) -> None:
        """Store the updater's micro-batch limits, for ranks that are started later."""

    def recall_limits(self, updater: Any) -> None:
        """Give the updater the limits that ``remember_limits`` stored."""
