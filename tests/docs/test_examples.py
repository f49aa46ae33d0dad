"""The examples that use the entrances run as they are, with fewer steps and episodes."""

import runpy
from pathlib import Path

import pytest

import pz_agents

EXAMPLES = Path(__file__).parents[2] / "examples"
SMALL = {"steps": 1, "groups_per_step": 2, "verdict_episodes": 2}

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_plots")]


@pytest.fixture
def run_example(tmp_path, monkeypatch):
    def run(name, **changes):
        train = pz_agents.train
        monkeypatch.setattr(pz_agents, "train", lambda **given: train(**given | SMALL | changes))
        return runpy.run_path(str(EXAMPLES / name), run_name="__main__")

    monkeypatch.chdir(tmp_path)
    return run


def test_grpo_and_r3l_each_give_a_verdict(run_example, capsys):
    run_example("grpo_and_r3l.py", model="mini")
    assert capsys.readouterr().out.count("Verdict") == 2


def test_two_workers_play_on_ray(run_example):
    pytest.importorskip("ray", reason="needs pz-agents[ray]")
    policy = run_example("workers_on_ray.py")["policy"]
    assert policy.verdict.step == 1
    assert len(list((policy.parent / "logs").glob("*orker*"))) == 2


def test_the_own_agent_wins_every_episode(run_example):
    table = run_example("agent_in_matrix.py")["results"].to_frame()
    assert list(table[table.row.str.contains("toward_target")].value) == [1.0]
