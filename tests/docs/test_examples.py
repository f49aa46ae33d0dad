"""The examples that use the entrances run as they are, with fewer steps and episodes."""

import re
import runpy
import sys
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest
from tool_chats import PlannedModel, ask, calling, write_rows

import pz_agents
from pz_agents.algorithms.check import check_algorithm
from pz_agents.sdk import Turn, check_agent, load_agent
from pz_agents.training.metrics import read_metrics
from pz_envs import datasets
from pz_envs._fetching import missing_for
from pz_envs.catalog import find
from tests.support.strict_server import Refused, StrictServer

EXAMPLES = Path(__file__).parents[2] / "examples"
SMALL = {"steps": 1, "verdict_episodes": 2}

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
    run_example("grpo_and_r3l.py", model="mini", groups_per_step=2)
    assert capsys.readouterr().out.count("Verdict") == 2


@pytest.mark.data
def test_priorzero_gives_a_verdict_in_zork(run_example):
    if datasets.find_file("jericho", "zork1.z5") is None:
        pytest.skip("no zork1.z5; set PZ_DATA")
    small = {"turns_per_step": 20, "max_turns": 10, "slots": 1, "max_updates": 2}
    assert run_example("priorzero_in_zork.py", **small)["policy"].verdict.step == 1


def test_two_workers_play_on_ray(run_example):
    pytest.importorskip("ray", reason="needs pz-agents[ray]")
    policy = run_example("workers_on_ray.py", groups_per_step=2)["policy"]
    assert policy.verdict.step == 1
    assert len(list((policy.parent / "logs").glob("*orker*"))) == 2


def test_the_tool_agent_calls_both_tools_and_answers(tmp_path):
    example = runpy.run_path(str(EXAMPLES / "tool_agent.py"))
    city = example["city"]("Ada")
    answer = str(example["temperature"](city))
    calls = [calling(("city", {"person": "Ada"})), calling(("temperature", {"city": city}))]
    command = f"program:{sys.executable} {EXAMPLES / 'tool_agent.py'}"
    row = {"question": "How warm is it where Ada lives?", "answer": answer}
    with closing(load_agent(command, model=PlannedModel([*calls, answer]))) as agent:
        (episode,) = ask(agent, write_rows(tmp_path / "rows.jsonl", [row]))
    assert episode.success
    assert len(episode.steps[0].samples) == 3


def test_the_dqn_learns(tmp_path):
    agent, env = str(EXAMPLES / "dqn_agent.py"), "pz/NumberLine-v0"
    policy = pz_agents.train(algorithm="learn", agent=agent, env=env, steps=4, out=tmp_path / "run")
    assert "it learned" in str(policy.verdict)


def test_the_own_agent_wins_every_episode(run_example):
    table = run_example("agent_in_matrix.py")["results"].to_frame()
    assert list(table[table.row.str.contains("toward_target")].value) == [1.0]


def test_gepa_finds_the_advice_that_a_model_needs(run_example, monkeypatch):
    pytest.importorskip("gepa")

    def play(body):
        first, last = body["messages"][0]["content"], body["messages"][-1]["content"]
        keys = dict(re.findall(r"Stuck at:(\w+) It takes: (\w+)", first))
        text = "```\n" + "".join(f"Stuck at:{d} It takes: {k}\n" for d, k in keys.items()) + "```"
        if len(body["messages"]) > 1:
            door = re.findall(r"Door:(\w+)", last)[0]
            text = f"<action>{door} {keys.get(door, 'iron')}</action>"
        return Refused({"choices": [{"finish_reason": "stop", "message": {"content": text}}]}, 200)

    with StrictServer(play) as api:
        monkeypatch.setattr(sys, "argv", ["gepa_prompt.py", api.spec])
        small = {"episodes_per_step": 8, "verdict_episodes": 32, "agent_kwargs": {"episodes": 80}}
        assert run_example("gepa_prompt.py", **small)["policy"].verdict.learned


@pytest.mark.data
def test_restating_agent_passes_on_a_known_instruction():
    if lack := missing_for(find("pz/ALFWorld-v0")):
        pytest.skip(lack)
    restating = runpy.run_path(str(EXAMPLES / "restating_agent.py"))["Restating"]
    agent = restating("random", encoder="spelling", games=30)
    check_agent(agent, "pz/ALFWorld-v0")
    known = agent.known[0]
    goal = known.replace(": ", ": Please ").replace(" in ", " inside the ")
    agent.player = SimpleNamespace(act=list)
    (turn,) = agent.act([Turn(None, 0, f"A room. {goal}", {"instruction": goal}, 0.0, 0)])
    assert (turn.observation, turn.info) == (f"A room. {known}", {"instruction": known})


@pytest.mark.filterwarnings("error::UserWarning")
@pytest.mark.parametrize(
    ("name", "stat"), [("expert_prefix", "imitation"), ("self_distill", "gate")]
)
def test_algorithm_passes_the_check_and_trains(name, stat, tmp_path):
    algorithm = str(EXAMPLES / f"{name}.py")
    assert not re.search(r"\b_[a-z]", Path(algorithm).read_text())  # no private name
    check_algorithm(algorithm)
    small = {"steps": 2, "groups_per_step": 2, "group_size": 2, "max_turns": 4, "choose": True}
    policy = pz_agents.train(
        algorithm=algorithm, env="pz/NumberLine-v0", model="mini", out=tmp_path, **small
    )
    assert all(line[stat] > 0 for line in read_metrics(policy.parent / "metrics.jsonl"))


def test_guide_quotes_the_examples_as_they_are():
    guide = (EXAMPLES.parent / "docs/guides/own-algorithm.md").read_text()
    sources = [(EXAMPLES / f"{name}.py").read_text() for name in ("expert_prefix", "self_distill")]
    excerpts = re.findall(r"```python\n(?!#)(.*?)```", guide, re.DOTALL)
    assert len(excerpts) == 2
    for definition in (part for excerpt in excerpts for part in excerpt.split("\n\n\n")):
        assert any(definition in source for source in sources)
