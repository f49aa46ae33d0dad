"""Every kind of interval that carries a verdict covers the truth in 92 of 100 simulated tables.

The worlds are like ALFWorld's unseen games: 134 games from 47 configurations, which differ in how
hard they are for each algorithm, and training seeds that differ by some points. Both algorithms
are equally good.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from pz_agents.rollout.evaluate import wilson
from pz_bench import scores, stats
from pz_envs import catalog

WORLDS, LEAST = 1000, 0.92
ORIGINS = np.repeat(np.arange(47), [3] * 34 + [1] * 5 + [2] * 4 + [4, 5, 5, 5])
CLUSTERS = ORIGINS.tolist()


def play(seeds, *, columns=1, by_cluster=1.5, by_seed=0.5, random=None):
    """Return [2 sides, columns, worlds, seeds, games]; all columns have the same runs and tasks."""
    random = random or np.random.default_rng(seeds)
    logits = 1.5 + random.normal(0, 1.5, (WORLDS, 1, len(ORIGINS)))
    logits = logits + random.normal(0, by_cluster, (2, 1, WORLDS, 1, 47))[..., ORIGINS]
    logits = logits + random.normal(0, by_seed, (2, 1, WORLDS, seeds, 1))
    luck = random.logistic(size=(2, columns, WORLDS, seeds, len(ORIGINS)))
    return (luck < logits).astype(float)


def coverage(intervals, truth=0.0):
    return np.mean([low <= truth <= high for low, high in intervals])


def differences(left, right, clusters):
    pairs = zip(left, right, strict=True)
    return (stats.paired_difference(*pair, clusters=clusters)[1:3] for pair in pairs)


@pytest.mark.sweep_all_but("0.0-3-3", "1.5-5-3")
@pytest.mark.parametrize(("seeds", "others"), [(3, 3), (5, 3), (10, 10)])
@pytest.mark.parametrize("by_cluster", [0.0, 1.5])
def test_a_difference_in_one_column(seeds, others, by_cluster):
    (left,), (right,) = play(seeds, by_cluster=by_cluster)
    assert coverage(differences(left, right[:, :others], CLUSTERS)) >= LEAST


def test_a_difference_of_given_models_needs_its_clusters():
    (left,), (right,) = play(1, by_seed=0.0)
    assert coverage(differences(left, right, CLUSTERS)) >= LEAST
    assert coverage(differences(left, right, None)) < LEAST


@pytest.mark.parametrize("is_named", [True, pytest.param(False, marks=pytest.mark.sweep)])
def test_a_difference_of_means_over_columns_from_the_same_runs_and_tasks(is_named):
    left, right = play(5, columns=3)

    def interval(world):
        pairs = [
            stats.Pair(left[n, world, :seeds], right[n, world, :seeds])
            for n, seeds in enumerate((5, 5, 3))
        ]
        if is_named:
            runs = [range(len(pair.left)) for pair in pairs]
            pairs = [stats.Pair(*p[:2], CLUSTERS, r, r) for p, r in zip(pairs, runs, strict=True)]
        return stats.weighted_difference(pairs, [1 / 3] * 3)[1:3]

    assert (coverage(map(interval, range(WORLDS))) >= LEAST) == is_named


@pytest.mark.parametrize("games", [1, 4])
def test_a_difference_over_seeds_in_games_or_of_learning_curves(games):
    random = np.random.default_rng(games)
    left, right = (random.normal(0, spread, (WORLDS, games, 3, 1)) for spread in (0.1, 0.03))
    worlds = (list(map(stats.Pair, *sides)) for sides in zip(left, right, strict=True))
    results = (stats.weighted_difference(pairs, [1 / games] * games) for pairs in worlds)
    assert coverage(result[1:3] for result in results) >= LEAST


def test_the_intervals_of_scores_on_clustered_tasks():
    worlds = play(3, by_seed=0.2)[0, 0]
    trials = [stats.effective_trials(world, CLUSTERS) for world in worlds]
    rates = zip(worlds.mean(axis=(1, 2)), trials, strict=True)
    assert coverage((wilson(rate * n, n) for rate, n in rates), worlds.mean()) >= LEAST
    drawn = (stats.bootstrap_interval(w, resamples=400, clusters=CLUSTERS) for w in worlds)
    assert coverage(drawn, worlds.mean()) >= LEAST


def test_stored_alfworld_games_are_clustered_by_their_task_ids(make_cell):
    def cell(name, values, size):
        made = make_cell(name, "pz/ALFWorld-v0", values)
        ids = (f"alfworld/valid_unseen/task-{n // size}/trial_{n}" for n in range(len(values)))
        episodes = (replace(e, task_id=i) for e, i in zip(made.episodes, ids, strict=True))
        return [replace(made, episodes=tuple(episodes))]

    def results(values, size):
        ours, theirs = cell("a.py:A", values, size), cell("b.py:B", [0] * len(values), size)
        score = scores.score(ours, catalog.find("pz/ALFWorld-v0"), "ALFWorld", [0])
        return score.low, score.high, scores.compare(ours, theirs, "success").p

    once = [1, 0, 1, 1, 0, 1, 0, 1]
    assert results(np.repeat(once, 3).tolist(), 3) == pytest.approx(results(once, 1), abs=1e-5)
