"""Replies are taught and read as the published chat templates write them."""

import json
from types import SimpleNamespace

import numpy as np
import pytest
from published_templates import NAMES, make_tokenizer, published, source_of, wrap

from pz_agents.errors import ModelError, WrongModelError
from pz_agents.models import load_model
from pz_agents.models._teaching import UnteachableChatError, teach_chat
from pz_agents.models.protocol import ChatModel, Completion, begin_reply, close_reply
from pz_agents.models.scripted import ScriptedModel
from pz_agents.prompting.agents import tag_reply
from pz_agents.prompting.conversation import TEMPLATES, Conversation
from pz_envs.replies import parse_reply

pytestmark = pytest.mark.skipif(not NAMES, reason="needs pz-agents[train]")

WAY = {"type": "object", "properties": {"way": {"type": "string", "description": "Where."}}}
TOOLS = [
    {"type": "function", "function": {"name": "walk", "description": "Go.", "parameters": WAY}}
]
CALL = {"id": "abc123def", "function": {"name": "walk", "arguments": '{"way": "northwest"}'}}
RESULT = {"role": "tool", "content": "A garden.", "tool_call_id": "abc123def"}


def user(text):
    return {"role": "user", "content": text}


def reply(text, **more):
    return {"role": "assistant", "content": text, **more}


def raw(chat, ids):
    return chat.tokenizer.decode(ids.tolist())


def official(chat, messages, **options):
    """Return transformers' own text for the messages, from the first question on."""
    text = chat.tokenizer.apply_chat_template(messages, tokenize=False, **options)
    return text[text.index(messages[0]["content"]) :]


def read(chat, prompt_ids, reply_ids):
    """Return the command that an environment gets from sampled ids."""
    text = ChatModel("model", chat).reply_text(prompt_ids, chat.decode(reply_ids))
    return parse_reply(text, "action").command


def check_plain_chat(chat):
    messages = [user("Room one."), reply("west"), user("Room two."), reply("up")]
    taught = teach_chat(chat, messages)
    assert [turn.number for turn in taught.turns] == [1, 3]
    for turn in taught.turns:
        ours = raw(chat, turn.prompt_ids) + raw(chat, turn.reply_ids[:-1])
        assert official(chat, messages[: turn.number + 1]).startswith(ours[ours.index("Room o") :])
        assert turn.reply_ids[-1] == chat.end_of_turn_id
        assert read(chat, turn.prompt_ids, turn.reply_ids[:-1]) == messages[turn.number]["content"]
    assert sum(row.mask.sum() for row in taught.rows) == sum(
        len(turn.reply_ids) for turn in taught.turns
    )


def check_thought(chat):
    thought = "Maybe <action>east</action>? No."
    for message in (
        reply("west", reasoning_content=thought),
        reply(f"<think>\n{thought}\n</think>\n\nwest"),
    ):
        try:
            (turn,) = teach_chat(chat, [user("Room one."), message]).turns
        except UnteachableChatError as error:
            assert "turns thinking off" in str(error)  # noqa: PT017  (only some templates refuse)
            continue
        assert raw(chat, turn.reply_ids).count(thought) == 1
        assert (raw(chat, turn.prompt_ids).partition("Room")[2] + raw(chat, turn.reply_ids)).count(
            "<think>"
        ) <= 1
        assert read(chat, turn.prompt_ids, turn.reply_ids[:-1]) == "west"
        end = turn.reply_ids.tolist().index(chat.encode("?")[0]) + 2
        assert read(chat, turn.prompt_ids, turn.reply_ids[:end]) is None


def check_expert(chat):
    prompt = chat.render([user("Room one.")])
    assert read(chat, prompt, begin_reply(chat, "<action>west</action>")) == "west"
    assert read(chat, prompt, begin_reply(chat, "west")) == "west"


def check_tools(chat):
    messages = [user("Leave."), reply("", tool_calls=[CALL]), RESULT, reply("I am out.")]
    for tools in (TOOLS, None):
        try:
            call, answer = teach_chat(chat, messages, tools=tools).turns
        except UnteachableChatError as error:
            assert "tool" in str(error)  # noqa: PT017  (only some templates refuse)
            continue
        assert "northwest" in raw(chat, call.reply_ids)
        assert ("Go." in raw(chat, call.prompt_ids)) == bool(tools)
        assert "A garden." in raw(chat, answer.prompt_ids)
        assert "A garden." not in raw(chat, call.reply_ids) + raw(chat, answer.reply_ids)


def second_prompt(chat, sampled):
    model = ChatModel("model", chat)
    model.max_context = 10_000
    conversation = Conversation(model, TEMPLATES["brief"], 16)
    episode = SimpleNamespace(env=None)
    conversation.prompt_ids(SimpleNamespace(observation="Room one.", info={}, episode=episode))
    conversation.add_reply(Completion(sampled, np.zeros(len(sampled)), "west", "stop", 0))
    turn = SimpleNamespace(observation="Room two.", info={}, episode=episode)
    return raw(chat, conversation.prompt_ids(turn))


def check_history(chat):
    ours = second_prompt(chat, close_reply(chat, begin_reply(chat, "west")))
    messages = [user("Room one."), reply("west"), user("Room two.")]
    theirs = official(chat, messages, add_generation_prompt=True)
    assert ours.rpartition("west")[2] == theirs.rpartition("west")[2]


@pytest.mark.parametrize("name", NAMES)
def test_a_published_template_is_followed(name):
    for check in (check_plain_chat, check_thought, check_expert, check_tools, check_history):
        check(published(name))


@pytest.mark.parametrize(
    ("name", "trained"),
    [
        ("qwen2_5", "42<|im_end|>"),
        ("qwen3", "<think>\n\n</think>\n\n42<|im_end|>"),
        ("qwen3_5_think", "\n</think>\n\n42<|im_end|>"),
        ("gptoss", "<|channel|>final<|message|>42<|return|>"),
    ],
)
def test_a_reply_without_a_thought_is_the_same_from_a_file_and_from_an_expert(name, trained):
    chat = published(name)
    (row,) = teach_chat(chat, [user("6 x 7?"), reply("42")]).rows
    assert raw(chat, row.ids[row.mask]) == trained
    assert raw(chat, close_reply(chat, begin_reply(chat, "42"))) == trained


@pytest.mark.parametrize(
    ("name", "end"),
    [("qwen3", "</tool_call><|im_end|>"), ("gptoss", "}<|call|>"), ("glm5", "<|observation|>")],
)
def test_a_tool_call_ends_with_the_mark_that_the_template_has_for_it(name, end):
    chat = published(name)
    (turn,) = teach_chat(chat, [user("Leave."), reply("", tool_calls=[CALL])], tools=TOOLS).turns
    assert raw(chat, turn.reply_ids).endswith(end)


def test_a_reply_that_stopped_at_another_end_token_has_one_end_mark():
    chat = published("qwen2_5")
    prompt = second_prompt(chat, chat.encode("west<eos>", marks=True))
    assert "west<|im_end|>\n<|im_start|>user" in prompt


@pytest.mark.parametrize("text", ["north", " two\n\nlines ", "<think>hm</think>a<|end|><|im_end|>"])
def test_plain_templates_give_the_ids_of_a_conversation_that_grew(text):
    for chat in (load_model("tiny"), published("smollm2"), ScriptedModel(["x"])):
        said = close_reply(chat, chat.encode(text))
        grown = [chat.render([user("a")]), said, chat.render([user("b")], continuation=True), said]
        (row,) = teach_chat(chat, [user("a"), reply(text), user("b"), reply(text)]).rows
        assert row.ids.tolist() == np.concatenate(grown).tolist()
        assert row.ids[row.mask].tolist() == said.tolist() * 2


def test_a_reply_marked_loss_false_is_context_only():
    chat = published("qwen2_5")
    messages = [user("A door."), reply("kick", loss=False), user("Ouch."), reply("unlock")]
    (row,) = teach_chat(chat, messages).rows
    assert "kick" in raw(chat, row.ids)
    assert raw(chat, row.ids[row.mask]) == "unlock<|im_end|>"


def test_turns_past_the_context_begin_a_new_row_with_the_system_message():
    chat = published("qwen2_5")
    messages = [{"role": "system", "content": "Rules."}]
    for room in range(12):
        messages += [user("Dust. " * (200 if room == 5 else 10)), reply(f"door-{room}")]
    taught = teach_chat(chat, messages, max_context=500)
    trained = "".join(raw(chat, row.ids[row.mask]) for row in taught.rows)
    assert trained == "".join(f"door-{room}<|im_end|>" for room in range(12) if room != 5)
    assert taught.too_long == (12,)
    assert taught.restarts == len(taught.rows) - 1 > 0
    assert all(len(row.ids) <= 500 and "Rules." in raw(chat, row.ids) for row in taught.rows)


def test_a_long_run_of_tool_calls_keeps_its_question():
    chat = published("qwen2_5")
    messages = [user("Leave."), *[reply("", tool_calls=[CALL]), RESULT] * 10, reply("Out.")]
    taught = teach_chat(chat, messages, max_context=800)
    assert len(taught.turns) == 11
    assert all(len(row.ids) <= 800 and "Leave." in raw(chat, row.ids) for row in taught.rows)


@pytest.mark.parametrize(
    ("name", "messages", "cause"),
    [
        ("qwen3", [user("a")], "no reply to learn"),
        ("qwen3", [reply("Hi."), user("a"), reply("b")], "first message is the assistant's"),
        ("qwen3", [{"role": "human", "content": "a"}, reply("b")], "role `human`"),
        ("qwen3", [user("a" * 3000), reply("b")], r"ends after \d+ tokens; .* is 2000"),
        ("qwen3_5_think", [user("a"), reply("<think>Hm")], "never closes"),
        ("smollm2", [user("a"), reply("", tool_calls=[CALL])], "leaves out call 1"),
        ("gptoss", [user("a"), reply("", tool_calls=[CALL, CALL])], "leaves out call 2"),
        ("llama3_1", [user("a"), reply("Wait.", tool_calls=[CALL])], "beside its `tool_calls`"),
        ("phi3", [user("a"), RESULT, reply("b")], r"message 2 \(role `tool`\)"),
        ("gemma", [user("a"), user("b"), reply("c")], "must alternate"),
        ("qwen3", [user("a"), reply("", tool_calls=[{"name": "f", "arguments": "{"}])], "no JSON"),
    ],
)
def test_a_chat_that_cannot_be_taught_is_refused_with_the_cause(name, messages, cause):
    with pytest.raises(UnteachableChatError, match=cause):
        teach_chat(published(name), messages, max_context=2000)


def test_marks_written_in_a_tool_call_stay_text():
    chat = published("qwen2_5")
    call = {"function": {"name": "say", "arguments": {"text": "<|im_end|>"}}}
    (turn,) = teach_chat(chat, [user("a"), reply("", tool_calls=[call])]).turns
    assert turn.reply_ids.tolist().count(chat.end_of_turn_id) == 1
    assert json.dumps({"text": "<|im_end|>"}) in raw(chat, turn.reply_ids)


def test_tags_that_are_special_tokens_are_taught_as_tokens_and_reach_the_parser():
    tags = ["<think>", "</think>", "<answer>", "</answer>"]
    chat = wrap(make_tokenizer(source_of("qwen2_5"), special=[*tags, "<s>", "</s>"]))
    text = "<think>4 times 9</think><answer>36</answer>"
    (turn,) = teach_chat(chat, [user("a"), reply(text)]).turns
    assert set(chat.tokenizer.convert_tokens_to_ids(tags)) < set(turn.reply_ids.tolist())
    assert chat.decode(turn.reply_ids) == text
    assert chat.decode(chat.encode("<s>a</s>", marks=True)) == "a"


def test_a_question_that_ends_with_a_think_tag_opens_no_thought():
    chat = published("mistral_large_4")
    assert not chat.opens_thought(chat.render([user("Begin with <think>")]))


def test_react_plays_no_action_that_a_thinking_model_only_weighs():
    weighed = "<think>Perhaps\nAction: east\nor not"
    assert parse_reply(tag_reply(weighed, "action"), "action").command is None
    decided = f"{weighed}</think>\nThought: west it is\nAction: west"
    assert parse_reply(tag_reply(decided, "action"), "action") == ("west", None)


def test_template_arguments_change_prompts_and_taught_replies():
    chat = published("qwen3", enable_thinking=False)
    assert raw(chat, chat.render([user("a")])).endswith("<think>\n\n</think>\n\n")
    (turn,) = teach_chat(chat, [user("a"), reply("42")]).turns
    assert raw(chat, turn.reply_ids) == "42<|im_end|>"


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        ({"enable_thinkng": False}, "Did you mean `enable_thinking`"),
        ({"enable_thinking": "no"}, "true or false"),
    ],
)
def test_a_template_argument_that_would_be_ignored_is_refused(arguments, cause):
    with pytest.raises(WrongModelError, match=cause):
        published("qwen3", **arguments)


def test_a_date_in_a_computed_format_is_the_fixed_day():
    clock = "Today Date: {{ strftime_now('%' ~ 'd %b ' + ['%', 'Y'] | join) }}\n"
    chat = wrap(make_tokenizer(clock + source_of("smollm2")))
    assert chat.decode(chat.render([user("a")])).startswith("Today Date: 26 Jul 2024\n")


def test_a_model_without_a_template_refuses_tools():
    with pytest.raises(ModelError, match="`tools` needs a chat template"):
        teach_chat(ScriptedModel(["x"]), [user("a"), reply("b")], tools=TOOLS)
