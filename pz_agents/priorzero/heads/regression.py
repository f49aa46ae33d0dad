"""The statistics of the improved root: ridge regression, GAE, and tests of forecasts."""

import numpy as np
import torch

from pz_agents.algorithms import credit
from pz_agents.search.tree import Floats, Integers
from pz_agents.worldmodel.texts import Vectors

FOLDS = 5
Z_THRESHOLD = 2.0
"""Evidence counts from so many standard errors on."""
SCALAR_NORM = 0.3
"""The norm of a single feature, where a whole vector has 1. Tuned on ALFWorld and WebShop."""


def feature_scales(rows: Vectors, width: int) -> Vectors:
    """Return factors [D] that normalize rows of several vectors of ``width``, and then scalars."""
    variances = np.square(rows).mean(0)
    vectors, scalars = np.split(variances, [len(variances) - len(variances) % width])
    norms = np.sqrt(vectors.reshape(-1, width).sum(1) + 1e-4)
    return np.concatenate([np.repeat(1 / norms, width), SCALAR_NORM / np.sqrt(scalars + 1e-3)])


def fit_ridge(rows: Vectors, targets: Floats, penalty: float) -> Vectors:
    """Return the weights [D] for rows [N, D]; ``penalty`` counts in mean squared norms of a row."""
    x, y = torch.from_numpy(rows), torch.from_numpy(targets).float()
    weights: Vectors = torch.linalg.solve(_penalized_gram(x, penalty), y @ x).numpy()
    return weights


class CrossValidatedRidge:
    """Predicts each episode's rows from a ridge regression on the episodes of the other folds."""

    def __init__(self, rows: Vectors, episodes: Integers, penalty: float) -> None:
        self._rows = torch.from_numpy(rows)
        self._masks = [episodes % FOLDS == fold for fold in range(FOLDS)]
        self._folds = [torch.from_numpy(rows[mask]) for mask in self._masks]
        gram = _penalized_gram(self._rows, penalty)
        self._factors = [torch.linalg.cholesky(gram - fold.T @ fold) for fold in self._folds]

    def predict(self, targets: Floats) -> Floats:
        """Return the out-of-fold predictions [N] of ``targets``; the rows must be centred."""
        predictions = np.full(len(targets), targets.mean())
        centred = (targets - targets.mean()).astype(np.float32)
        for mask, fold, factor in zip(self._masks, self._folds, self._factors, strict=True):
            prior_inputs = torch.from_numpy(centred * ~mask) @ self._rows
            predictions[mask] += (fold @ torch.cholesky_solve(prior_inputs[:, None], factor))[
                :, 0
            ].numpy()
        return predictions


def _penalized_gram(rows: torch.Tensor, penalty: float) -> torch.Tensor:
    gram = rows.T @ rows
    gram.diagonal().add_(penalty * (gram.trace() / len(rows) + 1e-6))
    return gram


def gae(rewards: Floats, values: Floats, episodes: Integers, gamma: float, lam: float) -> Floats:
    """Return the advantages [N] of successive episodes' turns. Nothing follows an episode's end."""
    _, lengths = np.unique(episodes, return_counts=True)
    advantages, _ = credit.gae(rewards, values, lengths.tolist(), gamma=gamma, lam=lam)
    return advantages


def confidence(z: float) -> float:
    """Return the shrinkage factor 1 - (2 / z)^2 of an effect, and 0 up to z = 2."""
    return 1 - (Z_THRESHOLD / z) ** 2 if z > Z_THRESHOLD else 0.0


def trusted_slope(forecasts: Floats, observed: Floats, episodes: Integers) -> float:
    """Return the slope of ``observed`` on ``forecasts``, at most 1, times its ``confidence``.

    The standard error is clustered by episodes, whose turns are not independent.
    """
    covariances = np.bincount(episodes - episodes.min(), forecasts * observed)
    if covariances.sum() <= 0:
        return 0.0
    slope = float(covariances.sum() / (forecasts @ forecasts))
    return min(slope, 1.0) * confidence(float(covariances.sum() / np.linalg.norm(covariances)))
