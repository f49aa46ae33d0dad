"""Calls and pickles of release 0.8.0."""

import json
import math
import pickle
from dataclasses import asdict, fields

import pytest

from pz_agents import train
from pz_agents.training.configure.loading import build_settings
from pz_agents.training.configure.presets import read_config
from pz_agents.training.metrics import read_metrics
from pz_agents.training.resuming import write_settings
from pz_agents.training.run import settings_of
from pz_bench import report, scores, stats, store
from pz_envs import make_env
from pz_envs.alfworld.native import Move
from pz_envs.alfworld.parsing import Facts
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
    run = SEARCH | {"env": "pz/NumberLine-v0", "max_turns": 2, "episodes_per_step": 2}
    run["verdict_episodes"] = 0
    assert settings_of(run | {"max_env_steps": 1}).world_model == "latent"
    train(**run, steps=2, out=tmp_path)
    played = read_metrics(tmp_path / "metrics.jsonl")[-1]["env_steps"]
    train(**run, steps=9, max_env_steps=played + 1, out=tmp_path)
    assert len(read_metrics(tmp_path / "metrics.jsonl")) == 3


def test_old_config_gains_no_setting_of_the_preset(tmp_path):
    values = settings_of(SEARCH | {"env": "pz/NumberLine-v0", "warm_start": None}).resolved()
    del values["warm_start"], values["world_model"], values["improve"]["quotes"]
    values["format_version"] = 8
    (path := tmp_path / "config.json").write_text(json.dumps(values))
    for settings in map(settings_of, (values, read_config(path))):
        assert (settings.warm_start, settings.improve.quotes) == (None, False)


def test_gpu_run_resumes_on_its_one_card(tmp_path, monkeypatch):
    given = {"preset": "recommended", "env": "pz/NumberLine-v0"}
    given["model"] = "Qwen/Qwen2.5-1.5B-Instruct"
    began = settings_of(given).model_copy(update={"preset_gpus": ""})
    for folder in (tmp_path, tmp_path / "checkpoints/step_000002"):
        folder.mkdir(parents=True, exist_ok=True)
        write_settings(folder, began)
    monkeypatch.setattr("pz_agents.training.configure.recommended.describe_gpus", lambda: "8x80")
    assert build_settings(given, "test", folder=tmp_path).resolved() == began.resolved()
    assert build_settings(given, "test", folder=tmp_path, resume="never").learner_ranks == 8


def test_pickled_household_plays_on(monkeypatch):
    def get_old_slots(facts):
        fixed = dict.fromkeys(("_fixed", "_sets"), facts._fixed)
        return None, {**fixed, "_by_argument": {}, "_changing": facts._changing}

    monkeypatch.setattr(Facts, "__getstate__", get_old_slots)
    monkeypatch.setattr(Move, "__getstate__", asdict)
    env = make_env("pz/ALFWorld-v0", source="generated")
    command = env.reset(seed=0)[1]["admissible_commands"][0]
    assert pickle.loads(pickle.dumps(env)).step(command) == env.step(command)
