"""Intervals of a mean over seeds and instances.

Seeds and instances are two crossed sources of chance, and an interval that ignores either is too
narrow. Instances that share an origin count as one cluster.
"""

import functools
import math
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

import numpy as np
import scipy  # imports each of its parts when it is first used
from numpy.typing import ArrayLike, NDArray

from pz_bench.stats.arrays import (
    LEVEL,
    RESAMPLES,
    Clusters,
    Floats,
    as_matrix,
    cluster_deviations,
    split_resamples,
    sum_clusters,
)
from pz_envs.seeding import generator

Counts = NDArray[np.float32]

_MOST_KEPT_INSTANCES = 600
"""Draws take 40 kB an instance, so those of a larger set are made anew each time."""


class Interval(NamedTuple):
    """The two ends of a confidence interval."""

    low: float
    high: float


def effective_trials(outcomes: ArrayLike, clusters: Clusters = None) -> float:
    """Return how many independent trials the outcomes of shared instances are worth.

    The variance of the overall rate is estimated three ways: all outcomes independent, instances
    as clusters, seeds as clusters; the largest counts. The result is trials / design effect
    (Kish, Survey Sampling, 1965; Korn and Graubard 1998 put it into the binomial interval).
    Outcomes that are all equal cannot show how far seeds agree, so seeds count as copies then: the
    trials are the instances (or the seeds, of a single instance).

    Args:
        outcomes: [S, I] zeros and ones, seeds by instances; NaN where none is known.
        clusters: [I] the origin of each instance; instances of one origin are one cluster.
    """
    values, known = as_matrix(outcomes)
    trials = float(known.sum())
    rate = float(np.nansum(values)) / trials
    independent = rate * (1 - rate) / trials
    if independent <= 0:
        return float(units(values, clusters))
    residual = np.where(known, values - rate, 0.0)
    sums = ((residual.sum(axis=0), clusters), (residual.sum(axis=1), None))
    variances = (np.square(cluster_deviations(*part)).sum() for part in sums if len(part[0]) > 1)
    clustered = float(max(variances, default=0.0)) / trials**2
    return trials * independent / max(independent, clustered)


def units(values: ArrayLike, clusters: Clusters = None) -> int:
    """Return how many independent outcomes [S, I] values hold if seeds only repeat each other.

    The number of instances or of their clusters; of a single instance, the number of its values.
    """
    values, known = as_matrix(values)
    counts = sum_clusters(known.sum(axis=0).astype(np.float64), clusters)
    return int(np.count_nonzero(counts) if values.shape[1] > 1 else known.sum())


def bootstrap_means(
    values: ArrayLike, stream: str = "", resamples: int = RESAMPLES, clusters: Clusters = None
) -> Floats:
    """Return bootstrap replicates of the mean over seeds and instances.

    Each replicate draws seeds with replacement, then instances with replacement, the drawn
    instances being the same for all drawn seeds, as the instances that were played are (Owen 2007,
    "The pigeonhole bootstrap", Annals of Applied Statistics 1). One seed: only instances vary; one
    instance: only seeds; one of each: every replicate is the value.

    Args:
        values: [S, I] seeds by instances; NaN where an episode is missing.
        stream: names the random stream; matrices of one shape and stream share their draws.
        resamples: how many replicates.
        clusters: [I] the origin of each instance; instances of one origin are drawn together.

    Returns:
        [resamples] means.
    """
    values, known = as_matrix(values)
    sums = sum_clusters(np.where(known, values, 0.0), clusters)
    if known.all() and sums.shape == values.shape:
        return _resample([sums], stream, resamples)[0] / values.size
    counts = sum_clusters(known.astype(np.float64), clusters)
    total, weight = _resample([sums, counts], stream, resamples)
    return np.divide(total, weight, out=np.full_like(total, np.nan), where=weight > 0)


def percentile_interval(replicates: ArrayLike, level: float = LEVEL) -> Interval:
    """Return the percentile interval of bootstrap replicates (linear interpolation, no NaN)."""
    tail = 50 * (1 - level)
    low, high = np.nanpercentile(np.asarray(replicates, dtype=np.float64), [tail, 100 - tail])
    return Interval(float(low), float(high))


def bootstrap_interval(
    values: ArrayLike,
    level: float = LEVEL,
    stream: str = "",
    resamples: int = RESAMPLES,
    clusters: Clusters = None,
) -> Interval:
    """Return the hierarchical bootstrap interval of the mean of ``values``: [S, I].

    The percentiles of the replicates, these stretched about the mean as Student's interval is wider
    than the normal one (``stretched_means``). With a single seed or two it is conditional on them:
    what would change with other seeds can only be seen in several. ``clusters`` names the origin of
    each instance; instances of one origin are drawn together.
    """
    return percentile_interval(stretched_means(values, stream, resamples, level, clusters), level)


def stretched_means(
    values: ArrayLike,
    stream: str = "",
    resamples: int = RESAMPLES,
    level: float = LEVEL,
    clusters: Clusters = None,
) -> Floats:
    """Return ``bootstrap_means``, their deviations from the mean stretched for few instances.

    With n instances a bootstrap's variance is (n - 1) / n of the unbiased one, and its percentiles
    are the normal distribution's where Student's belong: deviations are multiplied by
    sqrt(n / (n - 1)) t(n - 1) / z. The factors are those of the expanded percentile interval
    (Hesterberg 2015, The American Statistician 69), which moves the level instead and so ends at
    the smallest and largest value: with 3 instances it still covers 75 times in 100.
    """
    means = bootstrap_means(values, stream, resamples, clusters)
    n = units(values, clusters)
    if n < 2:
        return means
    tail = 0.5 + level / 2
    factor = math.sqrt(n / (n - 1)) * float(
        scipy.special.stdtrit(n - 1, tail) / scipy.special.ndtri(tail)
    )
    centre = float(np.nanmean(np.asarray(values, dtype=np.float64)))
    stretched: Floats = centre + factor * (means - centre)
    return stretched


def student_interval(values: Floats) -> Interval:
    """Return Student's interval of the mean of independent values [N], N > 1."""
    error = float(values.std(ddof=1)) / math.sqrt(len(values))
    half = error * float(scipy.special.stdtrit(len(values) - 1, 0.5 + LEVEL / 2))
    return Interval(float(values.mean()) - half, float(values.mean()) + half)


def combined_interval(parts: Sequence[tuple[float, float, Interval]]) -> Interval:
    """Return the interval of a weighted sum of independent means that have intervals of their own.

    The distances to each end are added in squares (Zou and Donner 2008, Statistics in Medicine 27),
    so that a part counts as its own interval says, even one whose values are all equal.

    Args:
        parts: (weight, mean, interval) of each, weights above 0.
    """
    mean = sum(weight * middle for weight, middle, _ in parts)
    below = sum((weight * (middle - ends.low)) ** 2 for weight, middle, ends in parts)
    above = sum((weight * (ends.high - middle)) ** 2 for weight, middle, ends in parts)
    return Interval(mean - math.sqrt(below), mean + math.sqrt(above))


def _resample(matrices: Sequence[Floats], stream: str, resamples: int) -> list[Floats]:
    """Return [B] sums of each [S, I] matrix, weighted by the same draws of seeds and instances."""
    seed_count, instances = matrices[0].shape
    draw = _draw_once if instances <= _MOST_KEPT_INSTANCES else _draw
    seeds, blocks = draw(seed_count, instances, stream, resamples)
    by_seed = np.concatenate(
        [[block @ values.T for values in matrices] for block in blocks], axis=1
    )
    return [np.einsum("bs,bs->b", sums, seeds) for sums in by_seed]


def _draw(
    seeds: int, instances: int, stream: str, resamples: int
) -> tuple[Counts, Iterable[Counts]]:
    """Return how often each seed [B, S] is drawn, and each instance [B, I] in lazy blocks."""
    rng = generator("bootstrap", stream, seeds, instances, resamples)
    seed_counts = np.concatenate(list(_count_draws(rng, seeds, resamples)))
    return seed_counts, _count_draws(rng, instances, resamples)


# A leaderboard asks row by row for the same environments' draws: 64 hold those of a large suite.
@functools.lru_cache(maxsize=64)
def _draw_once(
    seeds: int, instances: int, stream: str, resamples: int
) -> tuple[Counts, Iterable[Counts]]:
    seed_counts, blocks = _draw(seeds, instances, stream, resamples)
    return seed_counts, list(blocks)


def _count_draws(rng: np.random.Generator, size: int, resamples: int) -> Iterator[Counts]:
    """Yield [B, size] counts of draws with replacement, a few replicates at a time."""
    for rows in split_resamples(resamples, size):
        drawn = rng.integers(0, size, (rows, size)) + np.arange(rows)[:, None] * size
        counts = np.bincount(drawn.ravel(), minlength=drawn.size)
        yield counts.reshape(drawn.shape).astype(np.float32)
