"""Pickles and settings of release 0.9.0."""

from dataclasses import fields

import cloudpickle
import pytest

from pz_agents import load_agent, train
from pz_agents.acting.warm_start.policy import WarmPolicy
from pz_agents.planner.policy import Policy
from pz_agents.planner.profile import Profile
from pz_agents.training.run import settings_of
from pz_envs import make_env


@pytest.mark.slow
@pytest.mark.parametrize("world_model", ["latent", "text"])
def test_pickled_agent_plays(world_model, tmp_path, monkeypatch, no_plots):
    def get_old_state(policy):
        return {k: v for k, v in vars(policy).items() if k not in ("is_prior", "known_wins")}

    def get_old_fields(profile):
        return [getattr(profile, f.name) for f in fields(profile) if f.name != "win_rate"]

    train(
        algorithm="priorzero",
        env="pz/NumberLine-v0",
        preset="recommended",
        world_model=world_model,
        steps=2,
        warm_start={"steps": 2},
        verdict_episodes=0,
        out=tmp_path,
    )
    agent = load_agent(str(tmp_path), kwargs={"simulations": 8})
    with monkeypatch.context() as patch:
        patch.setattr(WarmPolicy, "__getstate__", get_old_state)
        patch.setattr(Policy, "__getstate__", get_old_state)
        patch.setattr(Profile, "__getstate__", get_old_fields)
        pickled = cloudpickle.dumps(agent)
    pickled_again = cloudpickle.dumps(cloudpickle.loads(pickled))
    turn = make_env("pz/NumberLine-v0", admissible_commands=True).reset(seed=1)
    assert cloudpickle.loads(pickled_again)(*turn) == agent(*turn)


def test_old_config_with_a_model_gains_no_setting():
    given = {"algorithm": "priorzero", "preset": "recommended", "env": "pz/Sokoban-v0"}
    values = settings_of(given).resolved() | {"format_version": 9, "model": "tiny"}
    assert values["warm_start"].pop("random_play")
    assert not settings_of(values).warm_start.random_play
