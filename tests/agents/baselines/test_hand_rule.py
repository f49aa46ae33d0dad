"""The agent `hand-rule`: a model's ranking of commands, with a bonus and a penalty."""

import pytest

from pz_agents.errors import AgentError
from pz_agents.models import load_model
from pz_agents.sdk.loading import load_agent
from pz_agents.types import Episode, Turn

COMMANDS = ("go to desk 1", "take mug 1 from shelf 2", "look")


def play(name, turns, commands=COMMANDS, **kwargs):
    agent = load_agent(name, model=load_model("mini"), kwargs=kwargs)
    info = {"instruction": "put a mug away.", "admissible_commands": commands}
    episode = Episode("one", "pz/ALFWorld-v0", 0)
    return [agent.act([Turn(episode, n, "A room.", info, 0.0, 0)])[0].text for n in range(turns)]


def test_without_weights_it_plays_as_the_model_does():
    plain = play("zeroshot", 3, choose="whole", temperature=0.0)
    assert play("hand-rule", 3, goal_bonus=0, repeat_penalty=0) == plain


def test_it_takes_the_instructions_word_until_repeats_outweigh_it():
    played = play("hand-rule", 3, goal_bonus=1500, repeat_penalty=1000)
    assert [command == COMMANDS[1] for command in played] == [True, True, False]


def test_it_needs_a_list_of_commands():
    with pytest.raises(AgentError, match="lists none"):
        play("hand-rule", 1, None)
