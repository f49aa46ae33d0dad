"""Calls and pickles of release 0.8.0."""

import math
from dataclasses import fields

import pytest

from pz_agents.training.run import settings_of
from pz_bench import report, scores, stats, store


@pytest.mark.parametrize(
    ("kind", "added", "default"),
    [
        (store.EpisodeRecord, "imagined_steps", None),
        (store.EpisodeRecord, "flaws", {}),
        (store.CellResult, "training_cpu_seconds", 0.0),
        (scores.Score, "training_cpu_seconds", None),
        (report.Leaderboard, "simulation_curves", ()),
    ],
)
def test_pickled_result_gains_the_new_fields(kind, added, default):
    names = [field.name for field in fields(kind)]
    result = kind.__new__(kind)
    result.__setstate__(names[: names.index(added)])
    assert getattr(result, added) == default
    assert all(hasattr(result, name) for name in names)


def test_interquartile_mean_keeps_nan():
    assert math.isnan(stats.interquartile_mean([1, 2, 3, math.nan]))


def test_pure_has_no_prior():
    given = {"algorithm": "priorzero", "preset": "recommended,pure", "env": "pz/Sokoban-v0"}
    settings = settings_of(given)
    assert (settings.language, settings.warm_start) == (None, None)
