"""Credit over turns: the penalty on a malformed reply, and updates by turns."""

from dataclasses import replace

import numpy as np
import pytest

from pz_agents import train
from pz_agents.algorithms import ALGORITHMS, Credit, grpo, load_algorithm
from pz_agents.algorithms.credit import group_advantages
from pz_agents.algorithms.penalty_probe import ignores_penalty
from pz_agents.algorithms.rows import rewards_of, rows_of, rows_with
from pz_agents.algorithms.turns import note_settings, split_turns, turn_returns, turn_scores
from pz_agents.learner.policy import split_by_turns
from pz_agents.settings import resolve
from pz_agents.settings.report import list_ignored
from pz_agents.training.metrics import read_metrics, step_line
from pz_agents.training.settings import TrainSettings
from pz_agents.types import Sample, Step, Trajectory
from pz_envs.errors import ConfigError

NOTED = {"malformed_penalty": 0.1, "advantages_over": "turns"}
RUN = {"env": "pz/NumberLine-v0", "steps": 1}


def make_episode(key, replies, reward=0.0, *, chained=False):
    """Return an episode with a turn for each of ``replies``; an x is malformed."""
    steps = []
    for turn, reply in enumerate(replies):
        prompt = np.ones(1 + 2 * turn * chained, np.int32)
        sample = Sample(prompt, np.ones(1, np.int32), np.zeros(1, np.float32))
        notes = {"malformed": reply == "x"}
        steps.append(Step("here", reply, 0.0, 0.0, True, False, sample, notes))
    steps[-1] = replace(steps[-1], reward=reward)
    ending = ("", reward, reward, 10.0, reward / 10, reward > 0, True, "")
    return note_settings(Trajectory(key, "", 0, "", "group", 0, tuple(steps), *ending), NOTED)


def by_rewards(trajectories, options):
    groups = [item.group_id for item in trajectories]
    return Credit(rows_with(trajectories, group_advantages(rewards_of(trajectories), groups)), {})


def by_split_rewards(trajectories, options):
    return by_rewards(split_turns(trajectories), options)


def test_only_the_malformed_turn_pays():
    episodes = [make_episode("a", ".x.", 10.0), replace(make_episode("b", "."), status="failed")]
    np.testing.assert_allclose(turn_scores(episodes), [10, 9.9, 10, np.nan])
    np.testing.assert_allclose(turn_returns(episodes, 0.5), [2.5, 4.9, 10, np.nan])
    assert {row.trajectory_id for row in grpo.credit(episodes, grpo.Options()).rows} == {"a"}


@pytest.mark.parametrize("rule", [by_rewards, grpo.credit])
def test_split_turns_gives_a_rule_grpos_advantages(rule):
    episodes = [make_episode("a", ".x."), make_episode("b", "x.")]
    ours = rule(split_turns(episodes), grpo.Options()).rows
    theirs = grpo.credit(episodes, grpo.Options()).rows
    assert [row.advantages[-1] for row in ours] == pytest.approx(
        [row.advantages[-1] for row in theirs], rel=0.01
    )


@pytest.mark.parametrize("name", ["grpo", "gigpo", "graphgpo", "dapo", "opmd", "rloo", "ppo"])
def test_built_in_rule_learns_from_the_penalty(name):
    algorithm, group = load_algorithm(name), [make_episode(key, "...") for key in "ab"]
    assert ignores_penalty(algorithm, algorithm.defaults, group, 1, None) is False


@pytest.mark.parametrize("name", sorted(ALGORITHMS.keys() - {"distill"}))
def test_ignored_penalty_is_named(name):
    algorithm, group = load_algorithm(name), [make_episode(key, "...") for key in "ab"]
    ignores = ignores_penalty(algorithm, algorithm.defaults, group, 1, None)
    lines = list_ignored(resolve({"algorithm": name, **RUN, **NOTED}, "test"))
    assert {line.split("`")[1] for line in lines} == (set(NOTED) if ignores else set())


def test_probe_takes_rejected_episodes():
    raft = load_algorithm("raft")
    group = [replace(make_episode(key, "..."), status="rejected") for key in "ab"]
    assert ignores_penalty(raft, raft.defaults, group, 1, None) is True


@pytest.mark.parametrize(("rule", "ignores"), [(by_rewards, True), (by_split_rewards, False)])
def test_probe_judges_a_users_rule(rule, ignores):
    group = [make_episode("a", ".x.", 10.0), make_episode("b", "..")]
    assert ignores_penalty(grpo.GRPO._replace(credit=rule), None, group, 1, None) is ignores


@pytest.mark.parametrize(
    ("chained", "expected"), [(False, [[0, 1], [2, 3], [4]]), (True, [[0], [1, 2]])]
)
def test_minibatches_count_turns_in_order(chained, expected):
    episodes = [make_episode("a", replies, chained=chained) for replies in ("..", ".", "..")]
    rows = [row for episode in episodes for row in rows_of(episode, 0.0)]
    assert [part.tolist() for part in split_by_turns(rows, 2)] == expected
    assert [part.tolist() for part in split_by_turns([], 2)] == [[]]


def test_penalty_needs_advantages_over_turns():
    with pytest.raises(ConfigError, match="advantages_over=turns"):
        TrainSettings(**RUN, malformed_penalty=0.1)


@pytest.mark.slow
def test_run_updates_by_turns_and_plays_on(tmp_path, caplog):
    prompt = {"well_formed": "{{ turn > 3 }}", "command": "wait"}
    sizes = {"preset": "none", "steps": 2, "groups_per_step": 1, "group_size": 2, "max_turns": 12}
    stops = {"max_invalid_streak": 100, "max_repeats": 100}
    train(
        **RUN | sizes | stops | NOTED,
        env_kwargs={"max_position": 9},
        agent="templated",
        agent_kwargs={"prompt": prompt},
        max_new_tokens=2,
        turns_per_update=10,
        schedule="linear",
        learning_rate=1e-4,
        out=tmp_path,
    )
    first, second = read_metrics(tmp_path / "metrics.jsonl")
    assert (first["turns"], second["version"], second["ignores_penalty"]) == (12, 3, 0)
    assert [first["learning_rate"], second["learning_rate"]] == pytest.approx([1e-4, 5e-5])
    assert "well-formed 75%" in step_line(first | {"seconds": 1.0})
    assert "actions were invalid" in caplog.text
    turn = read_metrics(tmp_path / "rollouts.jsonl")[0]["turns"][0]
    assert turn["command"] == "wait" != turn["reply"]
