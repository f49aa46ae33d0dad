"""Whether the training reward has risen, by Welch's test over the episodes of two spans of steps.

A step's `reward` and `reward_std` stand for its episodes. The attempts at one task count as one
sample, and so does a whole step that has no `reward_std`.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import scipy  # imports each of its parts when it is first used

from pz_agents.training.verdict.samples import ALPHA, FEWEST_SAMPLES


class Rewards(NamedTuple):
    """The rewards of the episodes in a span of steps."""

    mean: float
    std: float
    samples: int

    def exceeds(self, other: Rewards) -> bool:
        """Return whether these rewards are clearly higher than the ``other`` ones."""
        is_higher = self.mean > other.mean and not math.isclose(self.mean, other.mean)
        if not is_higher or min(self.samples, other.samples) < FEWEST_SAMPLES:
            return False
        return bool(scipy.stats.ttest_ind_from_stats(*self, *other, equal_var=False).pvalue < ALPHA)


def episodes_per_step(settings: Any) -> int:
    """Return about how many episodes a step plays."""
    if getattr(settings, "turns_per_step", 0):
        return math.ceil(int(settings.turns_per_step) / int(settings.max_turns))
    if hasattr(settings, "episodes_per_step"):
        return int(settings.episodes_per_step)
    return int(settings.groups_per_step * settings.group_size)


def pool_thirds(lines: Sequence[Mapping[str, Any]], settings: Any) -> list[Rewards]:
    """Return the rewards of the first, middle and last third of ``metrics.jsonl``, if any."""
    lines = [line for line in lines if line.get("reward") is not None]
    if not lines:
        return []
    per_step = 1
    if all(line.get("reward_std") is not None for line in lines):
        plays_groups = not hasattr(settings, "episodes_per_step")
        per_step = settings.groups_per_step if plays_groups else episodes_per_step(settings)
    third = max(len(lines) // 3, 1)
    spans = lines[:third], lines[-2 * third :][:third], lines[-third:]
    return [_pool(span, per_step) for span in spans]


def _pool(lines: Sequence[Mapping[str, Any]], per_step: int) -> Rewards:
    means = [line["reward"] for line in lines]
    within_steps = statistics.fmean((line.get("reward_std") or 0.0) ** 2 for line in lines)
    samples = per_step * len(lines)
    variance = (within_steps + statistics.pvariance(means)) * samples / max(samples - 1, 1)
    return Rewards(statistics.fmean(means), math.sqrt(variance), samples)
