"""Calls and pickles of release 0.8.0."""

import math
from dataclasses import fields

import pytest

from pz_agents import train
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import settings_of
from pz_bench import report, scores, stats, store
from pz_envs.textenv import Outcome, TextEnv

SEARCH = {"algorithm": "priorzero", "preset": "recommended"}


class Riddle(TextEnv):
    """A corridor with a question at its end, which has no list of answers."""

    def _start(self, seed, options):
        self._task_id, self._distance = str(seed), 16
        return self._advance("")

    def _advance(self, command):
        self._distance -= 1
        if self._distance > 0:
            return Outcome("A corridor.", 0.0, admissible_commands=("walk", "run"))
        return Outcome("Who goes there?", 0.0, terminated=self._distance < 0)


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


@pytest.mark.parametrize(("max_turns", "is_warm"), [(15, True), (16, False)])
def test_warm_start_needs_a_list_in_every_turn(max_turns, is_warm):
    settings = settings_of(SEARCH | {"env": Riddle, "max_turns": max_turns})
    assert (settings.warm_start is not None) == is_warm


def test_text_run_goes_on_to_max_env_steps(tmp_path):
    run = SEARCH | {"env": Riddle, "max_turns": 2, "episodes_per_step": 2, "verdict_episodes": 0}
    assert settings_of(run | {"max_env_steps": 1}).world_model == "latent"
    train(**run, steps=2, out=tmp_path)
    played = read_metrics(tmp_path / "metrics.jsonl")[-1]["env_steps"]
    train(**run, steps=9, max_env_steps=played + 1, out=tmp_path)
    assert len(read_metrics(tmp_path / "metrics.jsonl")) == 3
