"""The template `native`: its prompts, training on them, and what selects it."""

import json
import shutil
from types import SimpleNamespace

import numpy as np
import pytest

from pz_agents.acting.root_prior import PriorInput
from pz_agents.algorithms.rows import rows_of
from pz_agents.models import model_folder
from pz_agents.models.scripted import ScriptedModel
from pz_agents.priors.language import make_prior
from pz_agents.priors.settings import LanguageSettings
from pz_agents.prompting import TEMPLATES, Conversation, ZeroShot, conversation
from pz_agents.prompting._command_forms import _FORMS_BY_EXAMPLE, summarize_commands
from pz_agents.prompting._retry_agents import _reply_of
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.settings import resolve
from pz_agents.types import Episode, Turn
from pz_envs import families
from pz_envs.jericho import env as jericho
from pz_envs.scienceworld import env as scienceworld
from pz_envs.textworld import env as textworld
from pz_envs.webshop import env as webshop

NATIVE = TEMPLATES["native"]
LAKE = "pz/FrozenLake-v0"
THOUGHTFUL = "<think>Hm.</think>\n<action>up</action>"
HUGE = ("look", *(f"put ball {a} in box {b}" for a in range(30) for b in range(30)))
API = "openai:m@http://127.0.0.1:9/v1"


def turn_at(index, commands=("up", "down")):
    info = {"admissible_commands": commands, "instruction": "Win {now}."}
    return Turn(Episode("e", "Mine-v0", 0), index, f"Room {index}.", info, 0.0, 0)


def talk(model, turns, template="native", **options):
    """Return the texts of the last prompt's messages."""
    agent = ZeroShot(model, template=template, **options)
    actions = [agent.act([turn])[0] for turn in turns]
    return [message["content"] for message in model.messages(actions[-1].sample.prompt_ids)]


def build(algorithm="grpo", env="pz/Countdown-v0", **given):
    return resolve({"algorithm": algorithm, "env": env, **given}, "test")


@pytest.fixture(scope="module")
def thinker(tmp_path_factory):
    """Return the folder of a chat model with a thinking switch."""
    folder = shutil.copytree(model_folder("tiny"), tmp_path_factory.mktemp("thinker") / "model")
    limits = {"config": "max_position_embeddings", "tokenizer_config": "model_max_length"}
    for name, key in limits.items():
        path = folder / f"{name}.json"
        values = json.loads(path.read_text()) | {key: 32_768}
        values.pop("pz_template", None)
        path.write_text(json.dumps(values))
    with (folder / "chat_template.jinja").open("a") as file:
        file.write("{{ '<think></think>' if add_generation_prompt and enable_thinking is false }}")
    return str(folder)


@pytest.mark.parametrize("tag", ["action", "answer", "move"])
def test_no_family_is_told_think_tags(tag):
    for family in (*families(), "mine"):
        template = conversation.for_family(NATIVE, family, tag)
        text = conversation.system_text(template, "", tag) + template.reminder
        assert f"<{tag}></{tag}>" in text
        assert "think>" not in text
        assert tag == "action" or "<action>" not in text


def test_rules_lose_their_examples():
    games = (jericho, scienceworld, textworld)
    rules = "".join([*(game._INSTRUCTION for game in games), textworld._COOKING, webshop._RULES])
    assert all(example in rules for example in _FORMS_BY_EXAMPLE)
    shown = conversation.system_text(NATIVE, rules, "action")
    assert not [word for word in ("example", "lamp", "potato", "buy now") if word in shown]
    assert rules in conversation.system_text(TEMPLATES["brief"], rules, "action")


def test_past_turns_lose_lists_and_thoughts():
    _, *past, newest = talk(ScriptedModel([THOUGHTFUL]), map(turn_at, range(3)))
    assert past == ["Room 0.", "<action>up</action>", "Room 1.", "<action>up</action>"]
    assert "up; down" in newest


def test_cut_thought_leaves_no_empty_message():
    texts = talk(ScriptedModel([THOUGHTFUL]), map(turn_at, range(2)), max_new_tokens=9)
    assert texts[2] == "(no answer)"


def test_full_context_drops_the_oldest_turns():
    system, *turns = talk(ScriptedModel(["up"], max_context=500), map(turn_at, range(40)))
    assert system.startswith("Win {now}.")
    assert "Room 0." not in turns
    assert turns[-3] == "Room 38."


@pytest.mark.parametrize(
    ("commands", "shown"),
    [
        (HUGE[:50], HUGE[:50]),
        (HUGE, ("look", "put ball ... in ...")),
        ([f"click[item{n}]" for n in range(999)], ("click[...]",)),
    ],
)
def test_huge_list_becomes_forms(commands, shown):
    assert summarize_commands(commands) == shown


def test_list_without_forms_is_cut():
    *shown, rest = summarize_commands([*map(str, range(5000))])
    assert rest == f"(and {5000 - len(shown):,} more)"
    assert 0 < len("; ".join(shown)) <= 4000


def test_hidden_commands_can_be_chosen():
    agent = ZeroShot(ScriptedModel(["up"]), template="native", choose="whole")
    assert len(agent.act([turn_at(0, HUGE)])[0].sample.choices) == len(HUGE)


def test_each_reply_is_trained_after_its_own_prompt():
    agent = ZeroShot(ScriptedModel([THOUGHTFUL]), template="native")
    (episode,) = play_held_out(agent, LAKE, 1, limits=Limits(turns=3))
    rows = rows_of(episode, 1.0)
    assert len(rows) == 3
    for row, step in zip(rows, episode.steps, strict=True):
        assert np.array_equal(row.ids[~row.mask], step.sample.prompt_ids)
        assert np.array_equal(row.ids[row.mask], step.sample.token_ids)


def test_retry_replays_the_same_prompts_and_shows_its_guidance():
    model = ScriptedModel([THOUGHTFUL])
    agent, replayed = ZeroShot(model, template="native"), Conversation(model, NATIVE, 64)
    for turn in map(turn_at, range(2)):
        (action,) = agent.act([turn])
        assert np.array_equal(replayed.prompt_ids(turn), action.sample.prompt_ids)
        replayed.add_reply(_reply_of(SimpleNamespace(action=action.text, sample=action.sample)))
    replayed._guide("Go down.")
    assert "Go down.\n\nRoom 2." in model.decode(replayed.prompt_ids(turn_at(2)))


@pytest.mark.parametrize("kind", ["rank", "own"])
@pytest.mark.parametrize("template", ["native", None])
def test_proposals_get_forms_and_room(kind, template):
    model = ScriptedModel(["1. look"], template="chat")
    prior = make_prior(model, LanguageSettings(kind=kind, template=template))
    request = prior._request_proposal(PriorInput("A field.", jericho._INSTRUCTION, HUGE))
    prompt = model.decode(request.prompt_ids)
    assert ("ask man about key" in prompt) == (HUGE[-1] in prompt) == (template is None)
    assert request.max_new_tokens == (4096 if template else 256)


@pytest.mark.parametrize("given", [{"preset": "recommended"}, {"template": "native"}])
def test_training_leaves_room_for_thought(thinker, given):
    settings = build(model=thinker, **given)
    assert (settings.template, settings.max_new_tokens) == ("native", 4096)
    assert build(model=f"{thinker}?enable_thinking=false", **given).max_new_tokens == 512
    assert build(model=thinker, max_new_tokens=256, **given).max_new_tokens == 256


def test_reward_function_keeps_the_think_tags_of_chat(thinker):
    assert build(model=thinker, reward_function="builtins:len").template == "chat"


def test_recommended_keeps_the_prompt_of_a_trained_model(thinker, tmp_path):
    folder = shutil.copytree(thinker, tmp_path / "trained")
    (folder / "pz_play.json").write_text('{"max_new_tokens": 256}')
    assert build(model=str(folder), preset="recommended").template is None


def test_recommended_gives_native_to_chat_priors(thinker):
    for model, template in {thinker: "native", API: "native", "mini": None, "tiny": None}.items():
        settings = build("priorzero", LAKE, model=model, preset="recommended")
        assert settings.language.template == template


def test_full_prompt_loses_old_lists_before_old_turns():
    model = ScriptedModel([THOUGHTFUL], max_context=2 * len("; ".join(HUGE)))
    texts = talk(model, [turn_at(index, HUGE) for index in range(4)], "chat")
    rooms = [text for text in texts if text.startswith("Room")]
    assert rooms[:3] == ["Room 0.", "Room 1.", "Room 2."]
    assert HUGE[-1] in rooms[3]
