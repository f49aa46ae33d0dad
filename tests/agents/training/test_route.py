"""Which settings select the world model and the warm start under `recommended`."""

import pytest

from pz_agents import train
from pz_agents.algorithms import load_trainer
from pz_agents.settings.report import list_remarks
from pz_agents.training.configure.route import LATENT_SETTINGS, TEXT_SETTINGS
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import settings_of
from pz_envs.textenv import Outcome, TextEnv

DEFAULTS = {"runtime": "local", "device": "auto", "workers": 0, "threads": 1, "overlap": False}
METHODS = ["unizero", "priorzero", "priorzero-ppo", "grpo", "opmd", "raft", "r3l"]


def recommended(algorithm="priorzero", **values):
    base = {"algorithm": algorithm, "preset": "recommended", "env": "pz/Sokoban-v0"}
    return settings_of(base | values)


@pytest.mark.parametrize("algorithm", METHODS)
def test_typed_default_changes_nothing(algorithm, caplog):
    plain, fields = recommended(algorithm), load_trainer(algorithm).Settings.model_fields
    for name in DEFAULTS.keys() & fields.keys():
        assert fields[name].default == DEFAULTS[name]
        typed = recommended(algorithm, **{name: DEFAULTS[name]})
        assert typed.resolved() == plain.resolved()
        assert list_remarks(typed) == list_remarks(plain)
    assert "ignored" not in caplog.text


def test_device_keeps_the_route(caplog):
    assert recommended(device="cuda").resolved() == recommended().resolved()
    assert "`device` is ignored" in caplog.text


@pytest.mark.parametrize(
    ("given", "advice", "advised"),
    [
        ({"search": {"simulations": 4}}, "set `simulations`", {"simulations": 4}),
        ({"max_env_steps": 99}, "`turns_per_step`", {"steps": 3, "turns_per_step": 33}),
        ({"loop_penalty": 1}, "leave `loop_penalty` out", {}),
        ({"engines": 1}, "leave `engines` out", {"engines": 0}),
    ],
)
def test_selecting_setting_warns(given, advice, advised, caplog):
    kept = recommended(**advised)
    assert (kept.world_model, bool(kept.warm_start)) == ("text", True)
    assert "selects another method" not in caplog.text
    assert recommended(**given).world_model == "latent"
    assert advice in caplog.text


def test_setting_of_the_usual_route_is_silent(caplog):
    recommended(model="mini", search={"simulations": 4})
    recommended(world_model="latent", search={"simulations": 4})
    assert "selects another method" not in caplog.text


def test_gpu_run_names_the_warm_start(caplog, monkeypatch):
    monkeypatch.setenv("PZ_OFFLINE", "1")
    given = {"model": "Qwen/Qwen2.5-1.5B-Instruct", "preset_gpus": "1x80"}
    assert recommended(**given).warm_start is None
    assert "world_model=text adds a warm start" in caplog.text
    assert recommended(**given, world_model="text").warm_start


def test_settings_of_one_world_model_are_listed():
    latent, text = (
        load_trainer(name).Settings.model_fields.keys()
        for name in ("priorzero", "priorzero-planner")
    )
    assert latent - text - LATENT_SETTINGS == {"device"}
    assert text - latent == TEXT_SETTINGS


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
