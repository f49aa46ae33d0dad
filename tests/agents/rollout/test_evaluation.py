"""The means of held-out episodes, and the differences between two evaluations."""

import pytest

from pz_agents import play_held_out
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import evaluate
from pz_agents.rollout.evaluation import NO_LIMIT, Evaluation, list_differences
from pz_envs.textenv import Outcome, TextEnv

LINE = "pz/NumberLine-v0"


class Tolls(TextEnv):
    def _start(self, seed, options):
        self._max_score = 0.0
        return Outcome("A toll.", score=0.0)

    def _advance(self, command):
        return Outcome("A toll.", score=0.0, reward=-1.0)


class Crashing:
    def act(self, turns):
        if any(turn.episode.key == "0" and turn.index for turn in turns):
            raise RuntimeError("crash")
        return ["pay"] * len(turns)


def test_crash_counts_as_the_worst():
    result = evaluate(Crashing(), Evaluation(env=f"{__name__}:Tolls", turns=5), 3)
    assert [episode.reward for episode in result.episodes] == [-1, -5, -5]
    assert (result.metrics["failed"], result.metrics["reward"]) == (1, -5)


@pytest.mark.parametrize(("limits", "turns"), [({}, 62), ({"limits": Limits(turns=12)}, 12)])
def test_longer_game_gets_the_turns_that_it_needs(limits, turns):
    def stay(observation, info):
        return "wait"

    (episode,) = play_held_out(stay, LINE, 1, env_kwargs={"max_position": 31}, **limits)
    assert len(episode.steps) == turns


def test_differences_name_each_value():
    run = Evaluation(env=LINE, env_kwargs={"level": 1}, turns=30, repeats=NO_LIMIT, seed=3)
    assert list_differences(Evaluation(env=LINE, turns=30, repeats=20, seed=3), run) == [
        "no env_kwargs.level (the run: 1)",
        "max_repeats=20 (the run: not set)",
    ]


def test_unreachable_limit_is_no_difference():
    run = Evaluation(env=LINE, turns=8, repeats=NO_LIMIT, invalid_streak=NO_LIMIT)
    assert list_differences(Evaluation(env=LINE, turns=8), run) == []
