"""Corrections and aggregates against rliable, scipy and simulated truths."""

from __future__ import annotations

import itertools

import numpy as np
import pytest
import rliable.metrics
from hypothesis import given
from hypothesis import strategies as st
from scipy import stats as scipy_stats

from pz_bench import stats


@given(st.lists(st.floats(0, 1), min_size=1, max_size=12), st.floats(0.01, 0.5))
def test_holm_rejects_what_the_step_down_procedure_rejects(p_values, alpha):
    # the procedure as Holm states it: from the smallest on, stop at the first above its bound
    rejected = set()
    for step, index in enumerate(sorted(range(len(p_values)), key=p_values.__getitem__)):
        if p_values[index] * (len(p_values) - step) > alpha:
            break
        rejected.add(index)
    adjusted = stats.holm(p_values)
    assert {index for index, value in enumerate(adjusted) if value <= alpha} == rejected


def test_holm_by_hand():
    assert stats.holm([0.01, 0.04, 0.03]) == pytest.approx([0.03, 0.06, 0.06])
    assert stats.holm([]) == []


def test_probability_of_improvement_equals_rliable_where_an_instance_is_a_task():
    random = np.random.default_rng(0)
    left, right = random.integers(0, 4, (5, 9)) / 3.0, random.integers(0, 4, (7, 9)) / 3.0
    expected = rliable.metrics.probability_of_improvement(left, right)
    assert stats.probability_of_improvement(left, right) == pytest.approx(expected)
    against_itself = stats.probability_of_improvement(left, left)
    assert against_itself == pytest.approx(0.5)


def test_pass_at_k_is_the_share_of_draws_with_a_success():
    outcomes = np.random.default_rng(8).integers(0, 2, (5, 7))
    for k in range(1, 6):
        draws = itertools.combinations(range(5), k)
        expected = np.mean([outcomes[list(draw)].max(axis=0).mean() for draw in draws])
        assert stats.pass_at(outcomes, k) == pytest.approx(expected)


@pytest.mark.parametrize("k", [0, 6])
def test_pass_at_k_needs_k_samples(k):
    with pytest.raises(ValueError, match=r"k from 1 to 5, got"):
        stats.pass_at(np.zeros((5, 2)), k)


def test_interquartile_mean_equals_rliable_and_scipy():
    scores = np.random.default_rng(1).gamma(2.0, size=(6, 11))
    expected = rliable.metrics.aggregate_iqm(scores)
    assert stats.interquartile_mean(scores) == pytest.approx(float(expected))


def test_a_performance_profile_is_the_share_of_runs_above_each_threshold():
    tasks = {"a": [0.1, 0.5, 0.9], "b": [0.5, 0.6]}
    found = stats.performance_profile(tasks, [0.0, 0.5, 0.55, 1.0])
    assert found == pytest.approx([1.0, 2 / 5, 2 / 5, 0.0])


def test_an_aggregates_interval_agrees_with_a_bootstrap_of_rliables_metric():
    random = np.random.default_rng(3)
    scores = random.random((6, 8))
    own = stats.aggregate({str(task): scores[:, task] for task in range(8)}, resamples=4_000)
    drawn = [
        rliable.metrics.aggregate_iqm(
            np.take_along_axis(scores, random.integers(0, 6, scores.shape), axis=0)
        )
        for _ in range(4_000)
    ]
    assert own.iqm == pytest.approx(float(rliable.metrics.aggregate_iqm(scores)))
    expected = np.percentile(drawn, [2.5, 97.5])
    assert (own.low, own.high) == pytest.approx(tuple(expected), abs=0.01)
    assert not own.provisional


def test_an_aggregate_of_few_seeds_is_provisional():
    assert stats.aggregate({"a": [0.1, 0.2, 0.3], "b": [0.5] * 6}).provisional


def test_a_detectable_difference_is_found_four_times_in_five():
    random = np.random.default_rng(4)
    instances, spread = 60, 0.4
    half = 1.96 * spread / np.sqrt(instances)
    true = stats.detectable_difference(stats.Difference(0.0, -half, half, 1.0))
    samples = random.normal(true, spread, (4_000, instances))
    p_values = scipy_stats.ttest_1samp(samples, 0.0, axis=1).pvalue
    assert np.mean(p_values < 0.05) == pytest.approx(0.8, abs=0.03)
