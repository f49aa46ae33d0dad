"""Pickles, settings and matrices of release 0.9.0."""

from dataclasses import fields

import cloudpickle
import pytest

from pz_agents import load_agent, train
from pz_agents.acting.warm_start.policy import WarmPolicy
from pz_agents.planner.policy import Policy
from pz_agents.planner.profile import Profile
from pz_agents.training.run import read_settings, settings_of
from pz_bench import store
from pz_bench.cell import CellSpec
from pz_bench.matrix import expand, load_matrix
from pz_bench.store.merge import _unite_suites
from pz_envs import make_env
from pz_envs.scienceworld.tasks import episodes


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


@pytest.mark.slow
def test_latent_run_resumes_with_a_device(tmp_path, monkeypatch, caplog, no_plots):
    given = {"algorithm": "priorzero", "preset": "recommended", "env": "pz/Sokoban-v0"}
    given |= {"episodes_per_step": 2, "max_turns": 2, "verdict_episodes": 0, "out": tmp_path}
    with monkeypatch.context() as patch:  # in 0.9.0 any `device` selected the latent model
        patch.setattr("pz_agents.training.configure.route.LATENT_SETTINGS", {"device"})
        train(**given, steps=1, device="auto")
    train(**given, steps=2, device="cpu")
    assert read_settings(tmp_path).device == "cpu"
    assert "is ignored" not in caplog.text


@pytest.mark.slow
@pytest.mark.java
def test_resumed_run_plays_all_of_scienceworld(tmp_path, monkeypatch, caplog, no_plots):
    tasks = episodes("boil", "train")[:1] + episodes("melt", "train")[:2]
    monkeypatch.setattr("pz_envs.scienceworld.env.episodes", lambda *_: tasks)
    given = {"algorithm": "drrn", "preset": "smoke", "env": "pz/ScienceWorld-v0", "max_turns": 1}
    given["env_kwargs"] = {"admissible_mode": "experiments", "draw": "task"}
    train(**given, steps=1, eval_episodes=0, verdict_episodes=0, out=tmp_path)
    train(steps=2, eval_episodes="all", out=tmp_path)
    assert "of 3 evaluated tasks" in caplog.text


@pytest.mark.parametrize(
    ("name", "index", "title"),
    [
        ("from-rewards", 2, "A pretrained model, taught without demonstrations"),
        ("grid", 2, "PriorZero writes the shop's query"),
        ("priorzero", 4, "The papers' MCTS"),
    ],
)
def test_table_keeps_its_index(name, index, title):
    assert load_matrix(name).tables[index].title == title


def list_test_episodes(rows):
    return [test.episodes for row in rows for test in row.tests]


@pytest.mark.parametrize(
    ("overrides", "episodes"),
    [
        (["rows.2.episodes=3"], [134, 50]),
        (["rows.0.train.steps=3"], [50]),
        (["rows.0.algorithms=[random]"], [50]),
        (["rows.20.seeds=[1]"], [134]),
        (["train.steps=3", "seeds=[1]"], [134, 50]),
        (["rows.0.episodes=3", "rows.21.episodes=3"], [134, 50]),
    ],
)
def test_overridden_row_loses_its_copy(overrides, episodes):
    rows = load_matrix("from-rewards", overrides).rows
    assert list_test_episodes(rows) == episodes
    assert rows[20].players[1].agent_kwargs == {"choose": True}


def test_edited_row_loses_its_copy():
    values = load_matrix("from-rewards").model_dump(mode="json", exclude_unset=True)
    values["rows"][0]["train"]["steps"] = 3
    assert list_test_episodes(load_matrix(values).rows) == [50]


def test_copy_stays_alone_and_in_any_order():
    values = load_matrix("from-rewards").model_dump(mode="json", exclude_unset=True)
    for rows in (values["rows"][::-1], values["rows"][21:22]):
        assert len(load_matrix(values | {"rows": rows}).rows) == len(rows)


def test_tasks_leave_tests_out(caplog):
    row = {"algorithms": ["drrn"], "environments": ["pz/NumberLine-v0"], "train": {"steps": 1}}
    row["tests"] = [{"environments": ["pz/Sokoban-v0"], "episodes": 1}]
    cells = expand(load_matrix({"name": "picked", "rows": [row]}, ["tasks=[1, 2]"]))
    assert [cell.env for cell in cells] == ["pz/NumberLine-v0"]
    assert "its `tests` are left out" in caplog.text


def test_merged_row_stays_a_control():
    spec = CellSpec(algorithm="random", env="pz/NumberLine-v0")
    cells = tuple(store.SuiteCell(label, spec, row_label=label) for label in "abc")
    old = store.Suite("table", cells=cells[:2], controls=("a",))
    new = store.Suite("table", cells=cells, controls=("a", "b", "c"))
    assert _unite_suites(old, new).controls == ("a", "c")
