"""An agent ends its own episode."""

import sys

import pytest

from pz_agents import load_agent, play_held_out
from pz_agents.models.scripted import ScriptedModel
from pz_agents.rollout import Limits
from pz_agents.rollout.doubts import count_flaws
from pz_agents.sdk import Action, check_agent
from pz_agents.types import reached_limit
from pz_envs.textenv import Outcome, TextEnv

MINE = f"{__name__}:Mine"
PROGRAM = """
import sys
for line, answer in zip(sys.stdin, ['{"action": "dig", "stop": true}', '{"stop": true}']):
    print(answer, flush=True)
"""


class Mine(TextEnv):
    """`dig` pays a point, and any other command loses all."""

    def _start(self, seed, options):
        self._task_id, self._max_score = "mine", 10.0
        return Outcome("A mine.", 0.0)

    def _advance(self, command):
        if command == "dig":
            return Outcome("Gold.", self._outcome.score + 1, 1.0)
        return Outcome("It caves in.", 0.0, valid=False)


class Player:
    def __init__(self, *commands):
        self.answers = [*commands, Action("enough", notes={"why": "tired"}, stop=True)]

    def act(self, turns):
        return [self.answers[turn.index] for turn in turns]


@pytest.mark.parametrize("digs", [0, 2])
def test_stop_keeps_the_score_and_sends_nothing(digs):
    [episode] = play_held_out(Player(*["dig"] * digs), MINE, 1, limits=Limits(turns=3))
    assert (episode.truncated, episode.terminated, episode.status) == ("stopped", False, "ok")
    assert (episode.score, episode.reward, len(episode.steps)) == (digs, digs, digs + 1)
    assert episode.steps[-1].notes == {"why": "tired"}
    assert not reached_limit(episode)


def test_stop_is_valid_after_an_invalid_action():
    check_agent(Player("sing"), MINE)
    [episode] = play_held_out(Player("sing"), MINE, 1)
    assert [step.valid for step in episode.steps] == [False, True]


def give_up(observation, info):
    return Action("", stop=True)


def test_function_can_stop():
    [episode] = play_held_out(load_agent(f"{__name__}:give_up"), MINE, 1)
    assert episode.truncated == "stopped"


@pytest.mark.slow
def test_external_program_stops_by_a_line_without_an_action(tmp_path):
    (tmp_path / "miner.py").write_text(PROGRAM)
    model = ScriptedModel(lambda prompt, seed: "", template="chat")
    agent = load_agent(f"external:{sys.executable} {tmp_path / 'miner.py'}", model=model)
    [episode] = play_held_out(agent, MINE, 1)
    agent.close()
    assert (episode.truncated, episode.score) == ("stopped", 1)


@pytest.mark.parametrize("stop", [False, True])
def test_stop_is_no_empty_reply(stop):
    player = Player(Action("", notes={"other_replies": 1}, stop=stop))
    [episode] = play_held_out(player, MINE, 1)
    assert count_flaws(episode) == ({} if stop else {"empty_replies": 1})
