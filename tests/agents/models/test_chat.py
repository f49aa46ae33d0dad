"""``model.chat``: from messages to text, in scoring and in training."""

import pytest

from pz_agents.errors import ModelError
from pz_agents.models import load_model
from pz_agents.models.chat_seeds import seed_chats
from pz_agents.models.scripted import ScriptedModel
from pz_agents.rollout import EpisodeSpec, Limits, run_episodes
from pz_agents.sdk.trainee import load_trainee
from pz_envs.catalog import make_env
from pz_envs.replies import CutReply
from tests.support.strict_server import StrictServer

HELLO = [{"role": "user", "content": "Hello"}]


def test_chat_returns_a_text_or_a_list_without_thoughts():
    model = ScriptedModel(["<think>Hm.</think>Hi"])
    assert (model.chat(HELLO), model.chat("Hello")) == ("Hi", "Hi")
    assert (model.chat([HELLO, "Hello"]), model.chat([])) == (["Hi", "Hi"], [])
    assert isinstance(model.chat(HELLO, max_new_tokens=3), CutReply)


@pytest.mark.parametrize("messages", [None, HELLO[0], [{"content": "Hello"}], [[]]])
def test_chat_names_the_form_of_messages(messages):
    with pytest.raises(ModelError, match="Allowed: a text"):
        ScriptedModel(["Hi"]).chat(messages)


def test_calls_of_a_turn_have_other_seeds_and_repeat():
    with StrictServer() as server:
        model = load_model(server.spec)
        for _ in range(2):
            with seed_chats(7):
                model.chat(HELLO), model.chat(HELLO)
    seeds = [body["seed"] for body in server.seen]
    assert seeds[0] != seeds[1]
    assert seeds[:2] == seeds[2:]
    assert server.seen[0]["max_tokens"] == 32_768


class Asks:
    def __init__(self, model):
        self.model = model

    def act(self, turns):
        return self.model.chat([turn.observation for turn in turns])


def test_chat_is_recorded_for_training():
    play = {"temperature": 1.0, "max_new_tokens": 4}
    agent = load_trainee(f"{__name__}:Asks", load_model("tiny"), play, {})
    specs = [EpisodeSpec("a", "pz/NumberLine-v0", 0)]
    (episode,) = run_episodes(agent, specs, make_env=make_env, limits=Limits(turns=1), seed=0)
    assert 0 < len(episode.steps[0].sample.token_ids) <= 4
