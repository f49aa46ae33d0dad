"""Responses and Messages, through the vendors' own clients and against their types."""

import copy
import json
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Literal

import numpy as np
import openai
import pydantic
import pytest
from openai.types.responses import Response, ResponseStreamEvent
from tool_chats import PlannedModel, calling

from pz_agents.algorithms.rows import rows_of
from pz_agents.models import load_model
from pz_agents.sdk.recording import sample_of
from pz_agents.serving import messages, responses
from pz_agents.serving.api import ApiError
from pz_agents.serving.server import ModelServer, Session
from pz_agents.types import Step

anthropic = pytest.importorskip("anthropic")


class City(pydantic.BaseModel):
    city: Literal["北京", "Oslo"]


SYSTEM, QUESTION = "Be brief.", {"role": "user", "content": "Where is it warm?"}
NAMED, SCHEMA = {"name": "weather", "description": "Looks it up."}, City.model_json_schema()
CHAT_TOOL = {"type": "function", "function": {**NAMED, "parameters": SCHEMA}}
RESPONSES_TOOL = {"type": "function", **NAMED, "parameters": SCHEMA, "strict": False}
MESSAGES_TOOL = {**NAMED, "input_schema": SCHEMA}
OSLO, BEIJING = ("weather", {"city": "Oslo"}), ("weather", {"city": "北京"})
REPLIES = [calling(OSLO, BEIJING, content="I will look."), calling(OSLO), "In 北京."]
LIMITED = {"model": "default", "max_tokens": 300}


@contextmanager
def serve(model):
    """Yield both vendors' clients for `model`, and the list of the calls that it has answered."""
    session, calls, options = Session(), [], {"api_key": "key", "max_retries": 0}
    session.record = calls.extend
    with (
        ModelServer(model, sessions={"key": session}) as server,
        openai.OpenAI(base_url=server.url, **options) as first,
        anthropic.Anthropic(base_url=server.root, **options) as second,
    ):
        yield SimpleNamespace(
            chat=first.chat.completions,
            responses=first.responses,
            messages=second.messages,
            calls=calls,
        )


@pytest.fixture(scope="module")
def mini():
    with serve(load_model("mini?chat_template=qwen2_5")) as clients:
        yield clients


def weather(city):
    return f"{len(city)} degrees in {city}"


def talk_chat(clients, _):
    said = [{"role": "system", "content": SYSTEM}, QUESTION]
    while True:
        reply = clients.chat.create(**LIMITED, messages=said, tools=[CHAT_TOOL]).choices[0].message
        if not reply.tool_calls:
            return reply.content
        said.append(reply)
        for call in reply.tool_calls:
            result = weather(**json.loads(call.function.arguments))
            said.append({"role": "tool", "tool_call_id": call.id, "content": result})


def talk_responses(clients, way):
    asked = {
        "model": "default",
        "instructions": SYSTEM,
        "input": [QUESTION],
        "tools": [RESPONSES_TOOL],
    }
    while True:
        if way == "stream":
            with clients.responses.stream(**asked) as stream:
                reply = stream.get_final_response()
        else:
            reply = clients.responses.create(**asked)
        calls = [item for item in reply.output if item.type == "function_call"]
        if not calls:
            return reply.output_text
        if way == "previous":
            asked |= {"previous_response_id": reply.id, "input": []}
        elif way == "references":
            asked["input"] += [{"type": "item_reference", "id": item.id} for item in reply.output]
        else:
            asked["input"] += reply.output
        for call in calls:
            result = {"call_id": call.call_id, "output": weather(**json.loads(call.arguments))}
            asked["input"].append({"type": "function_call_output", **result})


def talk_messages(clients, way):
    asked = {**LIMITED, "system": SYSTEM, "messages": [QUESTION], "tools": [MESSAGES_TOOL]}
    while True:
        if way == "stream":
            with clients.messages.stream(**asked) as stream:
                reply = stream.get_final_message()
        else:
            reply = clients.messages.create(**asked)
        if reply.stop_reason != "tool_use":
            return reply.content[0].text
        results = [
            {"type": "tool_result", "tool_use_id": block.id, "content": weather(**block.input)}
            for block in reply.content
            if block.type == "tool_use"
        ]
        asked["messages"].append({"role": "assistant", "content": reply.content})
        asked["messages"].append({"role": "user", "content": results})


def training_rows(talk, way=None):
    model = PlannedModel(REPLIES)
    # No template writes this space, so only the sampled ids can continue the conversation.
    model.replies[0] = np.concatenate([model.encode(" "), model.replies[0]])
    with serve(model) as clients:
        assert talk(clients, way) == "In 北京."
    steps = [Step("", "", 0, 0, True, False, sample_of(call)) for call in clients.calls]
    rows = rows_of(SimpleNamespace(steps=steps, key="", group_id=""), 1.0)
    return [np.stack([row.ids, row.mask, row.log_probs, row.turns]).tolist() for row in rows]


def test_a_conversation_with_tools_gives_the_same_training_row_in_every_protocol():
    (expected,) = training_rows(talk_chat)
    assert set(expected[3]) == {-1, 0, 1, 2}
    for way in ("whole", "stream", "previous", "references"):
        assert training_rows(talk_responses, way) == [expected]
    for way in ("whole", "stream"):
        assert training_rows(talk_messages, way) == [expected]


def test_structured_output_is_parsed_by_each_client(mini):
    chat = mini.chat.parse(**LIMITED, messages=[QUESTION], response_format=City)
    response = mini.responses.parse(model="default", input="Where?", text_format=City)
    message = mini.messages.parse(**LIMITED, messages=[QUESTION], output_format=City)
    for parsed in (chat.choices[0].message.parsed, response.output_parsed, message.parsed_output):
        assert isinstance(parsed, City)
    assert all(sample_of(call).masks for call in mini.calls[-3:])


def test_a_forced_tool_is_called(mini):
    forced = {"tools": [RESPONSES_TOOL], "tool_choice": {"type": "function", "name": "weather"}}
    (call,) = mini.responses.create(model="default", input="Hello", **forced).output
    assert City.model_validate_json(call.arguments)
    forced = {
        "tools": [MESSAGES_TOOL],
        "tool_choice": {"type": "any", "disable_parallel_tool_use": True},
    }
    (block,) = mini.messages.create(**LIMITED, messages=[QUESTION], **forced).content
    assert City(**block.input)


def test_refusals_are_each_vendors_errors(mini):
    unkept = {"type": "json_schema", "schema": {"type": "array", "contains": {"const": 1}}}
    for asked, reason in [
        ({"text": {"format": {**unkept, "name": "list"}}}, "contains"),
        ({"tools": [{"type": "web_search"}]}, r"tools\[0\].*web_search"),
        ({"previous_response_id": "resp_1"}, "whole conversation"),
        ({"background": True}, "background"),
    ]:
        with pytest.raises(openai.BadRequestError, match=reason):
            mini.responses.create(model="default", input="Hello", **asked)
    for asked, reason in [
        ({"output_config": {"format": unkept}}, "contains"),
        ({"messages": [QUESTION, {"role": "assistant", "content": "In"}]}, "prefilled"),
        ({"system": "x y " * 20_000}, "prompt is too long"),
    ]:
        with pytest.raises(anthropic.BadRequestError, match=reason) as refusal:
            mini.messages.create(**{**LIMITED, "messages": [QUESTION], **asked})
        anthropic.types.ErrorResponse.model_validate(refusal.value.body)


def answer_of(finish="stop", stop_reason=None, **message):
    usage = {
        "prompt_tokens": 9,
        "completion_tokens": 2,
        "prompt_tokens_details": {"cached_tokens": 4},
    }
    choice = {"message": message, "finish_reason": finish, "stop_reason": stop_reason}
    return {"choices": [choice], "usage": usage}


def called(arguments):
    return [{"id": "1", "type": "function", "function": {"name": "f", "arguments": arguments}}]


@pytest.mark.parametrize(
    ("answer", "status", "stop_reason"),
    [
        (answer_of(content="Hi", reasoning_content="Hm"), "completed", "end_turn"),
        (answer_of(content="Hi", stop_reason="END"), "completed", "stop_sequence"),
        (answer_of("length", content=None), "incomplete", "max_tokens"),
        (answer_of("content_filter"), "incomplete", "refusal"),
        (answer_of(refusal="No"), "completed", "refusal"),
        (answer_of(None, tool_calls=called("")), "completed", "tool_use"),
        (answer_of(tool_calls=called('{"a')), "completed", "end_turn"),
    ],
)
def test_answers_and_events_have_the_vendors_types(answer, status, stop_reason):
    whole = responses.from_chat(answer, {"model": "any", "tools": [RESPONSES_TOOL]})
    response = Response.model_validate(whole)
    assert (response.status, response.usage.input_tokens) == (status, 9)
    pydantic.TypeAdapter(list[ResponseStreamEvent]).validate_python(responses.events(whole))
    whole = messages.from_chat(answer, {"model": "any", "thinking": {"type": "adaptive"}})
    message = anthropic.types.Message.model_validate(whole)
    assert (message.stop_reason, message.usage.input_tokens) == (stop_reason, 5)
    events = pydantic.TypeAdapter(list[anthropic.types.RawMessageStreamEvent])
    events.validate_python(messages.events(whole))


REPLY = {
    "role": "assistant",
    "content": "Hi",
    "reasoning_content": "Hm",
    "tool_calls": called("{}"),
}
IMAGE = "data:image/png;base64,AA=="
BODIES = {
    responses: {
        "input": [
            {"role": "user", "content": [{"type": "input_image", "image_url": IMAGE}]},
            *responses.from_chat(answer_of(**REPLY), {})["output"],
            {"type": "function_call_output", "call_id": "1", "output": "7"},
        ],
        "tools": [RESPONSES_TOOL],
        "tool_choice": {"type": "function", "name": "weather"},
        "text": {"format": {"type": "json_schema", "name": "output", "schema": {}}},
        "reasoning": {"effort": "low"},
        "include": ["reasoning.encrypted_content"],
    },
    messages: {
        "messages": [
            {
                "role": "user",
                "content": [
                    {
                        "type": "image",
                        "source": {"type": "base64", "media_type": "image/png", "data": "AA=="},
                    }
                ],
            },
            messages.from_chat(answer_of(**REPLY), {"thinking": {"type": "adaptive"}}),
            {
                "role": "user",
                "content": [{"type": "tool_result", "tool_use_id": "1", "content": "7"}],
            },
        ],
        "tools": [MESSAGES_TOOL],
        "tool_choice": {"type": "tool", "name": "weather"},
        "output_config": {"effort": "low", "format": {"type": "json_schema", "schema": {}}},
    },
}


@pytest.mark.parametrize("protocol", BODIES)
def test_a_request_with_a_past_reply_becomes_the_chat_request(protocol):
    assert protocol.to_chat({**BODIES[protocol], "temperature": 0, "stream": True}) == {
        "messages": [
            {"role": "user", "content": [{"type": "image_url", "image_url": {"url": IMAGE}}]},
            REPLY,
            {"role": "tool", "tool_call_id": "1", "content": "7"},
        ],
        "tools": [CHAT_TOOL],
        "tool_choice": {"type": "function", "function": {"name": "weather"}},
        "response_format": {"type": "json_schema", "json_schema": {"name": "output", "schema": {}}},
        "reasoning_effort": "low",
        "temperature": 0,
    }


def damaged(value):
    """Yield copies of a JSON value, each with another part of a wrong type."""
    if isinstance(value, dict | list):
        for key in value if isinstance(value, dict) else range(len(value)):
            for wrong in (None, 7, "x", [], [7], {}, *damaged(value[key])):
                changed = copy.copy(value)
                changed[key] = wrong
                yield changed


@pytest.mark.parametrize("protocol", BODIES)
def test_a_malformed_request_is_refused_by_its_place_and_never_crashes(protocol):
    places = set()
    for body in damaged(BODIES[protocol]):
        try:
            protocol.to_chat(responses.History().expand(body) if protocol is responses else body)
        except ApiError as error:
            places.add(error.param)
    assert {"tools[0]", "tool_choice"} < places


def test_the_history_forgets_its_oldest_responses(monkeypatch):
    monkeypatch.setattr(responses, "HISTORY_CHARS", 500)
    history, body = responses.History(), {"input": [QUESTION]}
    old, new = (responses.from_chat(answer_of(content="Hi"), body) for _ in range(2))
    history.add(body, old)
    history.add(body, new)
    assert history.expand({"previous_response_id": new["id"]})["input"] == [
        QUESTION,
        *new["output"],
    ]
    with pytest.raises(ApiError, match="whole conversation"):
        history.expand({"previous_response_id": old["id"]})
