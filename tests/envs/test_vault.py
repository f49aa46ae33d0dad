"""Vault: its feedback, its split and its hidden table."""

import pytest

from pz_envs.catalog import make_env
from pz_envs.errors import ConfigError


def play(wrong_turns, seed=0, **kwargs):
    """Return the solution and the steps of an episode with a wrong key at some turns."""
    env = make_env("pz/Vault-v0", **kwargs)
    _, info = env.reset(seed=seed)
    solution, steps = [], []
    for turn in range(3):
        solution.append(env.expert_action())
        wrong = next(item for item in info["admissible_commands"] if item != solution[-1])
        steps.append(env.step(wrong if turn in wrong_turns else solution[-1]))
        info = steps[-1][-1]
    return solution, steps


@pytest.mark.parametrize(
    ("feedback", "named"), [("correction", [0, 1]), ("mistake", [0]), ("none", [])]
)
def test_only_the_last_observation_tells_of_the_first_mistake(feedback, named):
    solution, steps = play({1, 2}, feedback=feedback)
    assert [step[:3] for step in steps[:2]] == [step[:3] for step in play(set())[1][:2]]
    observation, reward, terminated, _, info = steps[-1]
    assert [n for n, word in enumerate(solution[1].split()) if word in observation] == named
    assert (reward, terminated, info["success"]) == (0, True, False)


def test_partial_reward_pays_each_right_door_and_leaves_the_score():
    _, reward, _, _, info = play({0}, partial_reward=True)[1][-1]
    assert (reward, info["score"]) == (pytest.approx(2 / 3), 0)
    assert play(set())[1][-1][1] == 1


def test_test_tasks_have_new_sets_of_doors_and_the_same_table():
    solutions = {
        split: {frozenset(play(set(), seed, split=split)[0]) for seed in range(tasks)}
        for split, tasks in (("train", 270), ("test", 66))
    }
    assert (len(solutions["train"]), len(solutions["test"])) == (45, 11)
    assert not solutions["train"] & solutions["test"]
    assert len(frozenset().union(*solutions["train"], *solutions["test"])) == 8


def test_practice_has_a_new_table_in_each_episode():
    commands = {item for seed in range(20) for item in play(set(), seed, split="practice")[0]}
    assert len(commands) > 30


@pytest.mark.parametrize(
    "kwargs", [{"keys": 11}, {"keys": 1}, {"feedback": "hint"}, {"table": -1}, {"split": "dev"}]
)
def test_a_wrong_argument_is_named(kwargs):
    with pytest.raises(ConfigError, match=next(iter(kwargs))):
        make_env("pz/Vault-v0", **kwargs)
