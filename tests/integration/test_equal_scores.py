"""An agent has the same score in a plain Gymnasium loop, in `eval` and in a table."""

import json
import shlex
import statistics
import sys
from contextlib import closing

import pytest
from gymnasium.wrappers import TimeLimit

import pz_bench
from pz_agents import cli, load_agent
from pz_envs import make_env
from pz_envs.catalog import find
from pz_envs.seeding import evaluation_seed

pytestmark = pytest.mark.usefixtures("no_plots")

EPISODES = 3
PLANNED = """
PLANS = {plans!r}
left = []


def planned(observation, info):
    if info["steps"] == 0:
        left[:] = PLANS[info["task_id"]]
    return left.pop(0) if left else "look"
"""


def make_plans(env, env_id):
    """Return the expert's first commands by task; a question's come after a wrong try."""
    plans = {}
    for episode in range(EPISODES):
        _, info = env.reset(seed=evaluation_seed(env_id, episode))
        plan, is_over = [], False
        while len(plan) < 12 and not is_over:
            is_question = env.reply_tag == "answer"
            plan.append("-1" if is_question and not plan else env.expert_action())
            is_over = any(env.step(plan[-1])[2:4])
        plans[info["task_id"]] = plan[:1] if episode == 1 else plan
    return plans


def play_in_loop(agent, env, env_id):
    scores = []
    for episode in range(EPISODES):
        (observation, info), is_over = env.reset(seed=evaluation_seed(env_id, episode)), False
        while not is_over:
            observation, _, ended, cut, info = env.step(agent(observation, info))
            is_over = ended or cut
        scores.append(info["score_norm"])
    return scores


@pytest.mark.slow
@pytest.mark.parametrize(
    ("env_id", "kwargs", "turns"),
    [
        pytest.param(
            "pz/Zork1-v0",
            {"release": 119, "fixed_seed": True, "admissible_mode": "fast"},
            12,
            marks=pytest.mark.data,
        ),
        ("pz/ALFWorld-v0", {"source": "generated", "task_types": "pick_and_place_simple"}, None),
        ("pz/WebShop-v0", {"source": "builtin"}, None),
        pytest.param("pz/ScienceWorld-FindNonLivingThing-v0", {}, 8, marks=pytest.mark.java),
        ("pz/Countdown-v0", {"tries": 2}, None),
        ("pz/Math-v0", {"tries": 2}, None),
    ],
)
def test_loop_eval_and_table_agree(env_id, kwargs, turns, tmp_path, monkeypatch, capsys):
    """Without ``turns``, each of the three applies the family's own limit."""
    monkeypatch.chdir(tmp_path)
    with closing(make_env(env_id, purpose="eval", admissible_commands=True, **kwargs)) as env:
        source = PLANNED.format(plans=make_plans(env, env_id))
        (tmp_path / "planned.py").write_text(source)
        exec(source, module := {})
        agents = {"./planned.py:planned": module["planned"], "random": load_agent("random")}
        limited = TimeLimit(env, turns or find(env_id).max_turns)
        in_loop = {name: play_in_loop(agent, limited, env_id) for name, agent in agents.items()}
    assert max(in_loop["./planned.py:planned"]) > 0

    flags = [f"--env-set {name}={json.dumps(value)}" for name, value in kwargs.items()]
    flags += [f"--max-turns {turns}"] if turns else []
    for name, scores in in_loop.items():
        line = f"pz-agents eval --agent {name} --env {env_id} -n {EPISODES} --json"
        monkeypatch.setattr(sys, "argv", shlex.split(" ".join([line, *flags])))
        with pytest.raises(SystemExit) as stop:
            cli.main()
        assert not stop.value.code
        in_eval = json.loads(capsys.readouterr().out)["score_norm"]
        assert in_eval == pytest.approx(statistics.mean(scores)), name

    row = {"algorithms": [*agents], "environments": [env_id], "env_kwargs": kwargs}
    matrix = {"name": "equal", "rows": [row | {"episodes": EPISODES, "max_turns": turns}]}
    episodes = pz_bench.run(matrix, jobs=1, progress=False).episodes().sort_values("episode")
    in_table = [list(played.score_norm) for _, played in episodes.groupby("algorithm")]
    assert in_table == list(in_loop.values())
