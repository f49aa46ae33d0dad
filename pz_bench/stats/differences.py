"""Differences of two rows: their intervals and p-values, and the correction for multiple tests.

One t test serves a single environment and a weighted mean over several. Its variance has a part
from each side's seeds and a part from the instances. Environments that were played by the same
training runs, or on the same tasks, vary together and are not counted as independent.
"""

import functools
import itertools
import math
from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import NamedTuple

import numpy as np
import scipy  # imports each of its parts when it is first used
from numpy.typing import ArrayLike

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

POWER = 0.8

_EXACT_FLIPS = 13
_TIE = 1e-12


class Difference(NamedTuple):
    """A paired difference of means; ``p`` is two-sided.

    ``low`` and ``high`` are None where nothing varied, so that nothing says how sure it is.
    """

    mean: float
    low: float | None
    high: float | None
    p: float


class Pair(NamedTuple):
    """Two rows' values in one environment.

    Attributes:
        left: [S, I] seeds by instances, complete.
        right: [T, I] the same instances in the same order, complete.
        clusters: [I] the origin of each instance; None: all are independent.
        left_runs: [S] the run behind each seed; None: runs that played nowhere else.
        right_runs: [T] likewise.
    """

    left: Floats
    right: Floats
    clusters: Clusters = None
    left_runs: Clusters = None
    right_runs: Clusters = None


class _Source(NamedTuple):
    """Independent units of chance by name; the squares of their deviations sum to a variance."""

    deviations: Mapping[Hashable, float]
    freedom: float

    @property
    def variance(self) -> float:
        return math.fsum(deviation**2 for deviation in self.deviations.values())


def paired_difference(
    left: ArrayLike,
    right: ArrayLike,
    level: float = LEVEL,
    resamples: int = RESAMPLES,
    clusters: Clusters = None,
) -> Difference:
    """Return mean(left) - mean(right) on shared instances, with its interval and p-value.

    Interval and p come from one t test, so the interval excludes 0 exactly when p < 1 - level. The
    variance has two parts: each side's variance over its seeds' means, and what the instances add
    to that. How hard an instance is cancels. Degrees of freedom are Satterthwaite's. With one
    instance this is Welch's test over seeds; with one seed a side, the paired t test over
    instances. Seeds are not paired, so it is cautious where both sides share their random numbers.

    A side with one seed adds no variance of its own: the result then holds for that seed only.
    Where nothing varied there is no interval, and p is that of an exact permutation test.

    Args:
        left: [S, I] seeds by instances, complete.
        right: [T, I] the same instances in the same order, complete.
        level: of the interval.
        resamples: random sign vectors of the p-value where nothing varied.
        clusters: [I] the origin of each instance; instances of one origin count as one cluster.

    Raises:
        ValueError: the instances differ in number, or a value is missing.
    """
    left, known_left = as_matrix(left)
    right, known_right = as_matrix(right)
    if left.shape[1] != right.shape[1] or not (known_left.all() and known_right.all()):
        raise ValueError(
            f"a paired difference needs complete values on the same instances, got shapes "
            f"{left.shape} and {right.shape}"
        )
    return weighted_difference([Pair(left, right, clusters)], [1.0], level, resamples)


def weighted_difference(
    pairs: Sequence[Pair],
    weights: Sequence[float],
    level: float = LEVEL,
    resamples: int = RESAMPLES,
) -> Difference:
    """Return the weighted sum of the differences in several environments, as ``paired_difference``.

    Runs and clusters that have the same name in two pairs are the same.
    """
    terms = [
        weight * (pair.left.mean(axis=0) - pair.right.mean(axis=0)) / pair.left.shape[1]
        for pair, weight in zip(pairs, weights, strict=True)
    ]
    mean = float(sum(term.sum() for term in terms))
    error, freedom = _standard_error(pairs, weights, terms)
    if error <= _TIE:
        sums = np.concatenate(
            [sum_clusters(term, pair.clusters) for term, pair in zip(terms, pairs, strict=True)]
        )
        if len(sums) > 1 or abs(mean) <= _TIE:
            return Difference(mean, None, None, sign_flip_p(sums, resamples))
        left, right = len(pairs[0].left), len(pairs[0].right)
        return Difference(mean, None, None, 2 / math.comb(left + right, left))
    half = error * float(scipy.special.stdtrit(freedom, 0.5 + level / 2))
    p = 2 * float(scipy.special.stdtr(freedom, -abs(mean) / error))
    return Difference(mean, mean - half, mean + half, p)


def _standard_error(
    pairs: Sequence[Pair], weights: Sequence[float], terms: Sequence[Floats]
) -> tuple[float, float]:
    """Return the standard error of the sum of ``terms``, and its degrees of freedom."""
    left: list[_Source] = []
    right: list[_Source] = []
    tasks: list[_Source] = []
    noise = 0.0
    for index, (pair, weight, term) in enumerate(zip(pairs, weights, terms, strict=True)):
        sides = (left, pair.left, pair.left_runs), (right, pair.right, pair.right_runs)
        for sources, values, runs in sides:
            if len(values) > 1:
                sources.append(_source(weight * values.mean(axis=1) / len(values), runs, index))
                noise += weight**2 * _episode_noise(values, pair.clusters)
        if len(term) > 1:
            tasks.append(_source(term, pair.clusters, index))
    parts = [(source.variance, source.freedom) for source in (*_join(left), *_join(right))]
    by_tasks = 0.0
    if tasks:
        by_tasks, freedom = _add([(source.variance, source.freedom) for source in _join(tasks)])
        # The noise of single episodes is in the seeds' variances already.
        parts.append((max(0.0, by_tasks - noise), freedom))
    # Seeds can agree by chance; the instances alone then give the larger variance.
    variance, freedom = _add(parts, at_least=by_tasks)
    return math.sqrt(variance), freedom


def _source(terms: Floats, names: Clusters, pair: int) -> _Source:
    """Return how the sum of [N] terms varies, N > 1; without names they are this pair's alone."""
    deviations = cluster_deviations(terms - terms.mean(), names)
    units: Sequence[Hashable] = list(dict.fromkeys(names or ()))
    if len(units) != len(deviations):
        units = [(pair, unit) for unit in range(len(deviations))]
    # Clusters of unequal size are worth fewer of equal size (Kish 1965).
    effective = len(terms) ** 2 / float(np.square(sum_clusters(np.ones(len(terms)), names)).sum())
    return _Source(dict(zip(units, deviations.tolist(), strict=True)), max(1.0, effective - 1))


def _join(sources: Iterable[_Source]) -> list[_Source]:
    """Return independent sources: those that share a unit become one, their deviations added."""
    joined: list[_Source] = []
    for source in sources:
        deviations, freedom = dict(source.deviations), source.freedom
        for other in [s for s in joined if not deviations.keys().isdisjoint(s.deviations)]:
            joined.remove(other)
            freedom = min(freedom, other.freedom)
            for unit, deviation in other.deviations.items():
                deviations[unit] = deviations.get(unit, 0.0) + deviation
        joined.append(_Source(deviations, freedom))
    return joined


def _add(parts: Sequence[tuple[float, float]], at_least: float = 0.0) -> tuple[float, float]:
    """Return the sum of (variance, degrees of freedom) parts, by Satterthwaite's formula."""
    variance = max(sum(part for part, _ in parts), at_least)
    squares = sum(part**2 / freedom for part, freedom in parts)
    most = float(sum(freedom for _, freedom in parts))
    return variance, min(variance**2 / squares, most) if squares else most


def _episode_noise(values: Floats, clusters: Clusters) -> float:
    """Return the variance of the mean of [S, I], S > 1, that neither seeds nor tasks explain."""
    residuals = values - values.mean(axis=1)[:, None] - values.mean(axis=0) + values.mean()
    sums = sum_clusters(residuals, clusters)
    freedom = (len(sums) - 1) * max(1, sums.shape[1] - 1)
    return float(np.square(sums).sum() * sums.size / freedom / values.size**2)


def sign_flip_p(differences: ArrayLike, resamples: int = RESAMPLES) -> float:
    """Return the two-sided sign-flip permutation p-value of mean(differences) = 0.

    Exact over all sign vectors up to 13 instances, otherwise (1 + hits) / (1 + draws), which is
    never 0 (Phipson and Smyth 2010). Equal to ``scipy.stats.permutation_test`` with
    ``permutation_type="samples"``. It asks about instances, given the seeds that were run.

    Args:
        differences: [I] differences, one an instance, each a mean over seeds.
        resamples: how many random sign vectors when they are not all tried.
    """
    values = np.asarray(differences, dtype=np.float64)
    observed = abs(values.sum()) - _TIE * max(1.0, float(np.abs(values).sum()))
    if len(values) <= _EXACT_FLIPS:
        return float(np.mean(np.abs(_all_signs(len(values)) @ values) >= observed))
    if observed <= 0:  # every sign vector is a hit
        return 1.0
    rng, hits = generator("sign flips", len(values), resamples), 0
    for rows in split_resamples(resamples, len(values)):
        signs = rng.choice([-1.0, 1.0], (rows, len(values)))
        hits += int(np.count_nonzero(np.abs(signs @ values) >= observed))
    return float(1 + hits) / (1 + resamples)


def holm(p_values: Sequence[float]) -> list[float]:
    """Return Holm's step-down adjusted p-values, in the order given.

    Adjusted p of the i-th smallest of m is the running maximum of (m - i + 1) p, at most 1. Equal
    to ``statsmodels.stats.multitest.multipletests(..., method="holm")``. Source: Holm 1979.
    """
    order = np.argsort(p_values, kind="stable")
    factors = np.arange(len(p_values), 0, -1)
    stepped = np.maximum.accumulate(factors * np.asarray(p_values, dtype=np.float64)[order])
    adjusted = np.empty(len(p_values))
    adjusted[order] = np.minimum(stepped, 1.0)
    return [float(value) for value in adjusted]


def probability_of_improvement(left: ArrayLike, right: ArrayLike) -> float:
    """Return P(X > Y) + P(X = Y) / 2 for one run of each on an instance drawn from the shared ones.

    The mean over instances of the Mann-Whitney statistic over pairs of seeds.

    Args:
        left: [S, I] seeds by instances, complete.
        right: [T, I] the same instances in the same order, complete.
    """
    above = np.asarray(left, dtype=np.float64)[:, None, :]
    below = np.asarray(right, dtype=np.float64)[None, :, :]
    return float(np.mean((above > below) + 0.5 * (above == below)))


def detectable_difference(found: Difference, level: float = LEVEL) -> float | None:
    """Return the smallest true difference that such a comparison would find four times in five.

    (z of the level + z of the power) x standard error, the latter read off the width of the
    difference's interval; None without one.
    """
    if found.low is None or found.high is None:
        return None
    z = float(scipy.special.ndtri(0.5 + level / 2))
    return (z + float(scipy.special.ndtri(POWER))) * (found.high - found.low) / (2 * z)


@functools.lru_cache(maxsize=8)
def _all_signs(size: int) -> Floats:
    return np.array(list(itertools.product((1.0, -1.0), repeat=size)), dtype=np.float64)
