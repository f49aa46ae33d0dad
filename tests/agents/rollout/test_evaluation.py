"""The means of held-out episodes, and the differences between two evaluations."""

import pytest

from pz_agents import load_agent, play_held_out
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


@pytest.mark.parametrize(("limits", "warns"), [({}, True), ({"limits": Limits(turns=70)}, False)])
def test_short_default_limit_warns(limits, warns, caplog):
    list(play_held_out(load_agent("expert"), LINE, 1, env_kwargs={"max_position": 31}, **limits))
    assert ("--max-turns 62" in caplog.text) == warns


def test_differences_name_each_value():
    run = Evaluation(env=LINE, env_kwargs={"level": 1}, turns=30, repeats=NO_LIMIT, seed=3)
    assert list_differences(Evaluation(env=LINE, turns=30, repeats=20, seed=3), run) == [
        "no env_kwargs.level (the run: 1)",
        "max_repeats=20 (the run: not set)",
    ]


def test_unreachable_limit_is_no_difference():
    run = Evaluation(env=LINE, turns=8, repeats=NO_LIMIT, invalid_streak=NO_LIMIT)
    assert list_differences(Evaluation(env=LINE, turns=8), run) == []
