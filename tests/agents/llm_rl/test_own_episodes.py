"""A user's algorithm that replays episodes, branches from them, or draws random numbers."""

import contextlib
from dataclasses import replace

import pytest

from pz_agents.algorithms.check import check_algorithm
from pz_agents.algorithms.rows import rows_of
from pz_agents.errors import AlgorithmError
from pz_agents.llm_rl.collector import Player
from pz_agents.rollout import Resume
from pz_agents.rollout.store import decode, encode
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import settings_of, train

pytest.importorskip("trl", reason="needs pz-agents[train]")

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_plots")]

MINE = """
import pickle
import random

import numpy as np

from pz_agents.algorithms import Credit, grpo
from pz_agents.algorithms.rows import rows_of
from pz_agents.rollout import single


class Last:
    def __init__(self):
        self.episodes, self.rng = [], np.random.default_rng(0)

    def learn(self, trajectories):
        if self.episodes and self.episodes[0].key.startswith("batch000002"):
            self.late = True
        self.episodes = list(trajectories)

    def save(self, folder):
        (folder / "last").write_bytes(pickle.dumps(self.episodes))

    def load(self, folder):
        self.episodes = pickle.loads((folder / "last").read_bytes())


def replay(trajectories, options, context):
    both = [*trajectories, *context.state.episodes]
    return Credit([row for item in both for row in rows_of(item, item.attempt - 0.5)], {})


def draw_from_state(context, tasks):
    context.state.rng.random()
    return single(context, tasks)


def draw_tasks(context, tasks):
    tasks = [type(task)(task.env_id, random.randrange(10**6), task.group_id) for task in tasks]
    return single(context, tasks)


def draw_credit(trajectories, options, context):
    stats = {"draw": np.random.random(), "task": trajectories[0].env_seed, "run": context.seed}
    return Credit(rows_of(trajectories[0], 1.0), stats)


def draw_loss(tokens, options):
    return grpo.loss(tokens, options)._replace(stats={"noise": np.random.random()})


REPLAY = grpo.GRPO._replace(credit=replay, state=Last)
SAMPLER = grpo.GRPO._replace(program=draw_from_state, state=Last)
DRAWN = grpo.GRPO._replace(program=draw_tasks, credit=draw_credit, loss=draw_loss)
"""
SMALL = {"env": "pz/NumberLine-v0", "groups_per_step": 2, "group_size": 2, "max_new_tokens": 4}
SMALL |= {"preset": "none", "steps": 2}
PROMPT = {"user": "{% for past in history %}{{ past.command }};{% endfor %}{{ observation }} Go."}
PLAYERS = [
    {"template": "brief", "agent_kwargs": {"history": 1}},
    {"template": "native"},
    {"agent": "templated", "agent_kwargs": {"prompt": PROMPT | {"conversation": False}}},
]


@pytest.fixture
def run(micro, tmp_path):
    (tmp_path / "mine.py").write_text(MINE)

    def run(name, folder="run", **changes):
        values = {"algorithm": f"{tmp_path}/mine.py:{name}", "model": str(micro), "max_turns": 2}
        train(settings_of({**SMALL, **values, **changes}, __name__), tmp_path / folder)
        return read_metrics(tmp_path / folder / "metrics.jsonl")

    return run


def play(changes, program=None):
    values = {**SMALL, "algorithm": "grpo", "model": "mini", "max_turns": 4, **changes}
    with contextlib.closing(Player(settings_of(values, __name__))) as player:
        if program is not None:
            player.algorithm = player.algorithm._replace(program=program)
        return player.play(1), player.policy


@pytest.mark.parametrize("updates", [1, 2])
def test_replayed_rows_keep_their_log_probs(run, monkeypatch, updates):
    fast = {"learning_rate": 1e-2, "warmup_updates": 0, "policy_update_steps": updates}
    exact = run("REPLAY", "exact", precision="float32", **fast)[1]
    # As on a GPU, the learner now computes the old log-probs itself.
    monkeypatch.setattr("pz_agents.learner.policy.rounding_gap", lambda module: 1e-9)
    rounded = run("REPLAY", "rounded", precision="float32", **fast)[1]
    assert abs(exact["approx_kl"]) > 0.01
    assert rounded["approx_kl"] == pytest.approx(exact["approx_kl"], abs=1e-3)
    assert rounded["engine_gap"] < 1e-3


def test_global_draws_are_the_same_after_a_resume(run):
    whole = run("DRAWN", "whole", seed=7)
    run("DRAWN", seed=7, steps=1)
    resumed = run("DRAWN", seed=7)
    for name in ("draw", "task", "noise"):
        assert whole[0][name] != whole[1][name] == resumed[1][name]
    assert whole[0]["run"] == 7


def test_program_that_changes_its_state_is_refused(run, tmp_path):
    with pytest.raises(AlgorithmError, match="the program changed `rng`"):
        run("SAMPLER", steps=1)
    with pytest.raises(AlgorithmError, match="the program changed `rng`"):
        check_algorithm(f"{tmp_path}/mine.py:SAMPLER")


def test_state_that_loses_a_late_change_is_refused(run):
    with pytest.raises(AlgorithmError, match="`learn` changed `late`"):
        run("REPLAY", steps=3)


@pytest.mark.parametrize("turn", [0, 1, 2])
@pytest.mark.parametrize("changes", [{"template": "brief"}, *PLAYERS])
def test_branch_has_its_roots_prompt(changes, turn, caplog):
    def program(context, tasks):
        roots = context.play([task.spec(0) for task in tasks])
        root = max(roots, key=lambda item: len(item.steps))
        resume = Resume(root.steps[:turn], root.steps[turn].observation)
        task = next(task for task in tasks if task.group_id == root.group_id)
        return [root, *context.play([replace(task.spec(1), resume=resume)])]

    played, _ = play(changes, program)
    root, branch = (item.steps[turn].sample.prompt_ids.tolist() for item in played)
    assert root == branch
    assert "diverged" not in caplog.text


@pytest.mark.parametrize("changes", PLAYERS)
def test_rewritten_prompt_imitates_each_observation_once(changes):
    played, model = play(changes)
    episode = decode(encode(max(played, key=lambda item: len(item.steps))))
    rows = rows_of(episode, 0.0, imitate="observations")
    text = "".join(model.decode(row.ids[row.imitated]) for row in rows if row.imitated is not None)
    assert len(rows) > 1
    assert text.count("Target") == len(episode.steps) - 1
    assert "Go." not in text
