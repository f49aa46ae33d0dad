"""Results as arrays of seeds by instances, and their sums over clusters of instances."""

from collections.abc import Hashable, Mapping, Sequence

import numpy as np
from numpy.typing import ArrayLike, NDArray

LEVEL = 0.95
RESAMPLES = 10_000

_BLOCK_SIZE = 2**15
"""Random numbers that are worked on at once, so that they stay in the CPU's cache."""

Floats = NDArray[np.float64]

Clusters = Sequence[Hashable] | None
"""A name for each instance; instances of one name share an origin. None: all are independent."""


def split_resamples(resamples: int, size: int) -> list[int]:
    """Return how many replicates of ``size`` random numbers each block has."""
    rows = max(_BLOCK_SIZE // size, 1)
    return [min(rows, resamples - start) for start in range(0, resamples, rows)]


def stack(rows: Sequence[Mapping[int, float]]) -> Floats:
    """Return [S, I] of one mapping instance -> value a seed, NaN where a seed lacks one.

    Columns are in order of the instance's key, whatever the order of the mappings.
    """
    instances = sorted(set().union(*rows))
    return np.array([[row.get(key, np.nan) for key in instances] for row in rows], dtype=np.float64)


def as_matrix(values: ArrayLike) -> tuple[Floats, NDArray[np.bool_]]:
    """Return [S, I] values as floats, and where they are known."""
    matrix = np.asarray(values, dtype=np.float64)
    if matrix.ndim != 2:
        raise ValueError(f"expected seeds x instances, got an array of shape {matrix.shape}")
    known = ~np.isnan(matrix)
    if not known.any():
        raise ValueError(f"expected at least one value, got an array of shape {matrix.shape}")
    return matrix, known


def sum_clusters(values: Floats, clusters: Clusters) -> Floats:
    """Return [..., G]: the sums of [..., I] values over each cluster, in order of appearance.

    A single cluster cannot show how clusters vary, so its instances stay apart.
    """
    if clusters is None or len(set(clusters)) in (1, len(clusters)):
        return values
    names = {name: index for index, name in enumerate(dict.fromkeys(clusters))}
    sums = np.zeros((len(names), *values.shape[:-1]))
    np.add.at(sums, [names[name] for name in clusters], np.moveaxis(values, -1, 0))
    return np.moveaxis(sums, 0, -1)


def cluster_deviations(residuals: Floats, clusters: Clusters = None) -> Floats:
    """Return [G] numbers whose squares add up to the variance of the sum of [I] residuals, I > 1.

    Each is a cluster's sum, enlarged for its share in the mean that was subtracted (Bell and
    McCaffrey 2002, Survey Methodology 28). With equal sizes the factor is sqrt(G / (G - 1)).
    """
    shares = sum_clusters(np.ones(len(residuals)), clusters) / len(residuals)
    deviations: Floats = sum_clusters(residuals, clusters) / np.sqrt(1 - shares)
    return deviations
