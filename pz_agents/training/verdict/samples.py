"""The test and the intervals of a verdict.

Episodes of one task are no independent samples: a greedy policy repeats itself. So both take
``tasks``, the task of each episode, and treat a task's episodes as one cluster. Without ``tasks``
each episode is a sample.
"""

import math
import statistics
from collections.abc import Iterable, Sequence
from typing import NamedTuple

import numpy as np
import scipy  # imports each of its parts when it is first used

from pz_agents.rollout.evaluate import wilson
from pz_envs.seeding import generator

SHARES = ("success", "score")
"""The measures that lie between 0 and 1."""

FEWEST_SAMPLES = 6
"""With fewer samples, no difference is clear in ``paired_sign``."""

ALPHA = 0.05
"""The level of every test, two-sided."""

_POWER = 0.8
_MAX_EXACT_SAMPLES = 10
_ROUNDING = 1e-9


class Estimate(NamedTuple):
    """A mean over ``episodes`` episodes, with its 95 % interval."""

    mean: float
    low: float
    high: float
    episodes: int


def paired_sign(first: Sequence[float], second: Sequence[float], tasks: Sequence[str] = ()) -> int:
    """Return 1 if ``first`` is clearly higher on the same episodes, -1 if lower, else 0.

    This is a two-sided sign-flip permutation test at 5 % on each task's sum of differences.
    For wins and losses it is McNemar's exact test.
    """
    gaps = _list_gaps(first, second, tasks)
    if len(gaps) < FEWEST_SAMPLES or _sign_flip_p(gaps) >= ALPHA:
        return 0
    return 1 if math.fsum(gaps) > 0 else -1


def _sign_flip_p(gaps: Sequence[float]) -> float:
    """Return the p-value: exact for few gaps or gaps of one size, else from 9,999 seeded draws."""
    sizes = np.abs(gaps)
    if np.ptp(sizes) < _ROUNDING:
        return float(scipy.stats.binomtest(sum(gap > 0 for gap in gaps), len(gaps)).pvalue)
    if len(gaps) <= _MAX_EXACT_SAMPLES:
        result = scipy.stats.permutation_test((gaps,), np.sum, permutation_type="samples")
        return float(result.pvalue)
    rng = generator("sign flips")
    result = scipy.stats.monte_carlo_test(
        np.sign(gaps),
        lambda size: 2 * rng.integers(2, size=size, dtype=np.int8) - 1,
        lambda signs, axis: np.abs(signs @ sizes),
        alternative="greater",
        batch=2000,
    )
    return float(result.pvalue)


def effect_size(
    first: Sequence[float], second: Sequence[float], tasks: Sequence[str] = ()
) -> float:
    """Return the lead of ``first``, in standard deviations of one episode's difference."""
    gaps, episodes = _list_gaps(first, second, tasks), min(len(first), len(second))
    return math.fsum(gaps) / math.hypot(*gaps) / math.sqrt(episodes) if gaps else 0.0


def count_needed_episodes(effect: float, tests: int = 1) -> int:
    """Return how many episodes find an effect of this size four times in five, in whole tens.

    n = ((z of the level + z of the power) / effect)^2, with the level shared by ``tests`` tests.
    """
    z = scipy.special.ndtri(1 - ALPHA / 2 / tests) + scipy.special.ndtri(_POWER)
    return 10 * math.ceil(float(z / effect) ** 2 / 10)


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
        quantile = float(scipy.special.stdtrit(degrees, 1 - ALPHA / 2))
        half = quantile * math.hypot(*residuals) * math.sqrt(count / degrees) / len(values)
    low, high = mean - half, mean + half
    if measure in SHARES:
        high = min(high, 1.0)
    if measure != "reward" and min(values) >= 0:
        low = max(low, 0.0)
    return Estimate(mean, low, high, len(values))


def _list_gaps(
    first: Sequence[float], second: Sequence[float], tasks: Sequence[str]
) -> list[float]:
    """Return each task's sum of differences, without the ties."""
    gaps = _sum_by_task((a - b for a, b in zip(first, second, strict=False)), tasks)
    return [gap for gap in gaps if abs(gap) > _ROUNDING]


def _sum_by_task(values: Iterable[float], tasks: Sequence[str]) -> list[float]:
    if not tasks:
        return list(values)
    sums: dict[str, float] = {}
    for task, value in zip(tasks, values, strict=False):
        sums[task] = sums.get(task, 0.0) + value
    return list(sums.values())
