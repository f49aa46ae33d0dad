"""API models: tool calls, added fields, and what is counted of each request."""

import json
import time

import pytest

from pz_agents.errors import ModelError
from pz_agents.models import GenerateRequest, load_model
from pz_agents.models.prices import Spending
from tests.support.strict_server import Refused, StrictServer, error

TOOLS = [{"type": "function", "function": {"name": "add", "parameters": {"type": "object"}}}]


def calling(name, arguments, content=None):
    function = {"name": name, "arguments": arguments}
    return {
        "content": content,
        "tool_calls": [{"id": "c", "type": "function", "function": function}],
    }


def ask(model, text="Reply in <action></action>.", earlier=(), **options):
    prompt = model.chat_tokenizer.render([{"role": "user", "content": text}, *earlier], **options)
    return model.generate([GenerateRequest(prompt, 50, seed=0)])[0]


@pytest.mark.parametrize(
    ("message", "text"),
    [
        (calling("act", '{"why": "far", "command": "go north"}'), "<action>go north</action>"),
        (calling("pick_up", '{"thing": "key"}'), "<action>pick up key</action>"),
        (calling("take_action", {"move": 3}), "<action>3</action>"),
        (calling("look", "", "I look."), "I look.\n<action>look</action>"),
        (calling("act", "open {door"), "<action>open {door</action>"),
        (calling("look", "{}", "<action>wait</action>"), "<action>wait</action>"),
    ],
)
def test_a_call_of_a_tool_that_was_not_offered_is_the_move(message, text, caplog):
    with StrictServer(message=message) as server:
        model = load_model(server.spec)
        replies = [ask(model) for _ in range(2)]
    assert [(reply.text, reply.tool_calls) for reply in replies] == [(text, ())] * 2
    assert caplog.text.count("calls tools") == 1


def test_offered_tools_their_calls_and_results_reach_the_server():
    called = {"role": "assistant", **calling("add", '{"a": 1}')}
    result = {"role": "tool", "tool_call_id": "c", "content": "2"}
    with StrictServer(message=calling("add", '{"a": 2}')) as server:
        reply = ask(load_model(server.spec), earlier=[called, result], tools=TOOLS)
    assert (server.seen[0]["tools"], server.seen[0]["messages"][1:]) == (TOOLS, [called, result])
    assert (reply.text, reply.tool_calls) == ("", (("c", "add", '{"a": 2}'),))


def test_added_fields_are_sent_and_never_left_out():
    def refuse(body):
        return Refused(error("no", "top_p")) if body["top_p"] == 0.5 else None

    with StrictServer(refuse) as server:
        extra = json.dumps({"provider": {"sort": "price"}})
        ask(load_model(f"{server.spec}?reasoning_effort=high&extra_body={extra}"))
        with pytest.raises(ModelError, match="400"):
            ask(load_model(server.spec + '?extra_body={"top_p":0.5}'))
    first, _ = server.seen
    assert (first["reasoning_effort"], first["provider"]) == ("high", {"sort": "price"})


@pytest.mark.parametrize("body", ["{", "[1]", '{"stream":true}'])
def test_added_fields_that_cannot_be_sent_are_refused(body):
    with pytest.raises(ModelError, match="extra_body"):
        load_model(f"openai:m@http://127.0.0.1:9/v1?extra_body={body}")


def test_cached_and_reasoning_tokens_are_counted_and_an_empty_reply_is_explained(caplog):
    usage = {"prompt_tokens": 100, "completion_tokens": 50}
    usage |= {"prompt_tokens_details": {"cached_tokens": 80}}
    usage |= {"completion_tokens_details": {"reasoning_tokens": 50}}
    cut = {"message": {"content": None}, "choice": {"finish_reason": "length"}}
    with StrictServer(usage=usage, **cut) as server:
        ask(model := load_model(server.spec))
    assert model.meter.total == Spending(100, 50, 80, 50, requests=1)
    assert "max_new_tokens" in caplog.text


def test_a_request_that_timed_out_counts_with_its_longest_reply():
    with StrictServer(lambda body: time.sleep(0.6)) as server:
        model = load_model(f"{server.spec}?timeout=0.3&retries=0")
        with pytest.raises(ModelError, match="did not answer"):
            ask(model)
    assert (model.meter.total.requests, model.meter.total.sampled_tokens) == (1, 50)
