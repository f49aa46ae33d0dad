"""A function's memory holds one episode at a time, unless the function says that it has none."""

from functools import partial

import pytest

from pz_agents import load_agent, load_model, play_held_out
from pz_agents.rollout import Limits
from pz_agents.sdk import check_agent
from pz_agents.sdk.trainee import load_trainee
from pz_envs.catalog import find

LINE = "pz/NumberLine-v0"
STEPS = []


def count(steps, observation, info):
    """Fail unless every earlier call since a first turn was of this episode."""
    if info["steps"] == 0:
        steps.clear()
    assert len(steps) == info["steps"]
    steps.append(observation)
    return "+-"[len(steps) % 2]


def in_a_global(observation, info):
    return count(STEPS, observation, info)


def make_closure(model=None):
    steps = []
    return lambda observation, info: count(steps, observation, info)


class Counter:
    def __init__(self):
        self.steps = []

    def __call__(self, observation, info):
        return count(self.steps, observation, info)


class WithAct(Counter):
    one_episode_at_a_time = True

    def act(self, turns):
        return [self(turn.observation, turn.info) for turn in turns]


INSTANCE, METHOD, PARTIAL = Counter(), Counter().__call__, partial(count, [])


def list_errors(agent):
    played = play_held_out(agent, LINE, 6, limits=Limits(turns=4), together=True)
    return [episode.error for episode in played if episode.error]


@pytest.mark.parametrize(
    "name", ["in_a_global", "make_closure", "Counter", "INSTANCE", "METHOD", "PARTIAL", "WithAct"]
)
def test_loaded_function_gets_whole_episodes(name):
    agent = load_agent(f"{__file__}:{name}")
    assert list_errors(agent) == []
    check_agent(agent, LINE)


@pytest.mark.parametrize("function", [in_a_global, make_closure(), INSTANCE, METHOD, PARTIAL])
def test_function_object_gets_whole_episodes(function):
    assert list_errors(function) == []


@pytest.mark.slow
def test_trained_closure_gets_whole_episodes():
    assert list_errors(load_trainee(f"{__file__}:make_closure", load_model("tiny"), {}, {})) == []


def test_function_without_a_memory_gets_episodes_at_once():
    steps = []

    def function(observation, info):
        steps.append(info["steps"])
        return "+"

    function.one_episode_at_a_time = False
    assert list_errors(function) == []
    assert steps[:6] == [0] * 6


def test_asynchronous_function_plays():
    async def function(observation, info):
        return "+"

    class Callable:
        async def __call__(self, observation, info):
            return "+"

    for agent in (function, Callable()):
        assert list_errors(agent) == []


def test_held_out_play_has_the_games_turn_limit():
    (episode,) = play_held_out(make_closure(), "pz/Sokoban-v0", 1)
    assert (len(episode.steps), episode.truncated) == (find("pz/Sokoban-v0").max_turns, "turns")
