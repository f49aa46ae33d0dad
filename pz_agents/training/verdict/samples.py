"""The test and the intervals of a verdict.

Episodes of one task are no independent samples: a greedy policy repeats itself. So both take
``tasks``, the task of each episode, and treat a task's episodes as one cluster. Without ``tasks``
each episode is a sample.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from pz_agents.rollout.evaluate import wilson

SHARES = ("success", "score")
"""The measures that lie between 0 and 1."""

FEWEST_SAMPLES = 6
"""With fewer samples, no difference is clear in ``paired_sign``."""

_Z = statistics.NormalDist().inv_cdf(0.975)
_ROUNDING = 1e-9


class Estimate(NamedTuple):
    """A mean over ``episodes`` episodes, with its 95 % interval."""

    mean: float
    low: float
    high: float
    episodes: int


def paired_sign(first: Sequence[float], second: Sequence[float], tasks: Sequence[str] = ()) -> int:
    """Return 1 if ``first`` is clearly higher on the same episodes, -1 if lower, else 0.

    This is a two-sided sign-flip test at 5 %, in its normal approximation with a continuity
    correction: (|sum d| - max |d|) / sqrt(sum d^2), where d sums the differences in one task.
    For wins and losses it is McNemar's test.
    """
    gaps = _sum_by_task((a - b for a, b in zip(first, second, strict=False)), tasks)
    total, norm = math.fsum(gaps), math.hypot(*gaps)
    if norm < _ROUNDING or (abs(total) - max(map(abs, gaps))) / norm <= _Z:
        return 0
    return 1 if total > 0 else -1


def estimate(measure: str, values: Sequence[float], tasks: Sequence[str] = ()) -> Estimate:
    """Return the mean with Wilson's interval for wins and losses, else with Student's.

    Wilson's has a trial for each task. Student's has the cluster-robust standard error.
    """
    values = values[: len(tasks) or None]  # the start may have played more episodes
    mean = statistics.fmean(values)
    residuals = _sum_by_task((value - mean for value in values), tasks)
    count = len(residuals)
    if measure in SHARES and set(values) <= {0, 1}:
        return Estimate(mean, *wilson(mean * count, count), len(values))
    half = math.inf
    if degrees := count - 1:
        quantile = _Z + 2.38 / degrees + 3.2 / degrees**2  # Student's, by its series in 1 / degrees
        half = quantile * math.hypot(*residuals) * math.sqrt(count / degrees) / len(values)
    low, high = mean - half, mean + half
    if measure in SHARES:
        high = min(high, 1.0)
    if measure != "reward" and min(values) >= 0:
        low = max(low, 0.0)
    return Estimate(mean, low, high, len(values))


def _sum_by_task(values: Iterable[float], tasks: Sequence[str]) -> list[float]:
    if not tasks:
        return list(values)
    sums: dict[str, float] = {}
    for task, value in zip(tasks, values, strict=False):
        sums[task] = sums.get(task, 0.0) + value
    return list(sums.values())
