"""Summaries of a row over seeds and environments.

IQM and performance profiles follow Agarwal et al. 2021 ("Deep RL at the edge of the statistical
precipice") and equal those of the rliable package on the same inputs.
"""

from collections.abc import Mapping
from typing import NamedTuple

import numpy as np
import scipy  # imports each of its parts when it is first used
from numpy.typing import ArrayLike

from pz_bench.stats.arrays import Floats
from pz_bench.stats.intervals import percentile_interval
from pz_envs.seeding import generator

ENOUGH_SEEDS = 5
"""Seeds with which an aggregate over seeds x tasks is no longer provisional."""


class Aggregate(NamedTuple):
    """An interquartile mean over seeds x tasks; ``provisional`` with fewer than five seeds."""

    iqm: float
    low: float
    high: float
    seeds: int
    provisional: bool


def pass_at(outcomes: ArrayLike, k: int) -> float:
    """Return unbiased pass@k: the chance that one of k samples of an instance succeeds.

    Mean over instances of 1 - C(n - c, k) / C(n, k) with c successes in n samples, the estimator of
    Chen et al. 2021 (arXiv:2107.03374). With k = n it is the share of instances solved at all.

    Args:
        outcomes: [n, I] zeros and ones, samples (seeds) by instances, complete.
        k: samples that may be drawn, 1 to n.

    Raises:
        ValueError: k is not within 1 to n.
    """
    values = np.asarray(outcomes, dtype=np.float64)
    n = len(values)
    if not 1 <= k <= n:
        raise ValueError(f"pass@k of {n} samples needs k from 1 to {n}, got {k}")
    missed = n - values.sum(axis=0)
    return float(np.mean(1 - scipy.special.binom(missed, k) / scipy.special.binom(n, k)))


def interquartile_mean(scores: ArrayLike) -> float:
    """Return the mean of the middle half of all values (25 % trimmed from each end)."""
    return float(_middle_half(np.asarray(scores, dtype=np.float64).ravel()).mean())


def _middle_half(values: Floats) -> Floats:
    """Trim the last axis as ``scipy.stats.trim_mean`` does, whose import takes over a second."""
    count = values.shape[-1]
    middle = np.sort(values)[..., count // 4 : count - count // 4]
    return np.where(np.isnan(values).any(axis=-1, keepdims=True), np.nan, middle)


def aggregate(tasks: Mapping[str, ArrayLike], resamples: int = 2_000) -> Aggregate:
    """Return the IQM over seeds x tasks with its stratified bootstrap interval.

    Args:
        tasks: environment -> [S] mean of each seed; tasks may differ in seeds.
        resamples: replicates; each draws seeds with replacement within every task.
    """
    columns = [np.asarray(values, dtype=np.float64) for values in tasks.values()]
    fewest = min(len(column) for column in columns)
    drawn = []
    for name, column in zip(tasks, columns, strict=True):
        random = generator("iqm", name, len(column), resamples)
        drawn.append(column[random.integers(0, len(column), (resamples, len(column)))])
    replicates = _middle_half(np.concatenate(drawn, axis=1)).mean(axis=1)
    low, high = percentile_interval(replicates)
    value = interquartile_mean(np.concatenate(columns))
    return Aggregate(value, low, high, fewest, fewest < ENOUGH_SEEDS)


def performance_profile(tasks: Mapping[str, ArrayLike], thresholds: ArrayLike) -> Floats:
    """Return the share of runs (seed x task) whose score is above each threshold: [T].

    The run-score distribution of Agarwal et al. 2021, section 4.2, each run counting once.
    """
    runs = np.concatenate([np.asarray(values, dtype=np.float64) for values in tasks.values()])
    limits = np.asarray(thresholds, dtype=np.float64)
    shares: Floats = (runs[None, :] > limits[:, None]).mean(axis=1)
    return shares
