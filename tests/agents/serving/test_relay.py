"""Requests to an API model: through the server as they were sent, and from the agent `tools`."""

import contextlib
import json
import urllib.request

import anthropic
import openai
import pydantic
import pytest
from openai.resources.responses import Responses
from openai.types.responses import ResponseInputItemParam, ToolParam

from pz_agents.errors import ModelError
from pz_agents.models import GenerateRequest, load_model
from pz_agents.models.prices import Spending
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.sdk import load_agent
from pz_agents.serving import ModelServer
from pz_envs._records.splits import warn_once
from tests.support.strict_server import Refused, StrictServer, error

QUESTION = [{"role": "user", "content": "Go."}]
FUNCTION = {"name": "act", "arguments": '{"command": "left"}'}
CALL = {"id": "c", "type": "function", "function": FUNCTION, "extra_content": {"sign": "s"}}
SIGNED = {"role": "assistant", "content": None, "tool_calls": [CALL], "reasoning_content": "Hm."}
ITEMS = [
    {"type": "reasoning", "id": "rs", "summary": [], "encrypted_content": "secret"},
    {"type": "function_call", "id": "fc", "call_id": "c", **FUNCTION},
]
USAGE = {"input_tokens": 9, "output_tokens": 5, "input_tokens_details": {"cached_tokens": 4}}
RESPONSE = {"id": "r", "object": "response", "output": ITEMS, "usage": USAGE}


@contextlib.contextmanager
def client_of(spec):
    with ModelServer(load_model(spec)) as server:
        yield openai.OpenAI(base_url=server.url, api_key="x")


def play(spec, turns=2):
    agent = load_agent("tools", model=load_model(spec))
    limits = Limits(turns=turns, invalid_streak=turns, repeats=turns)
    (episode,) = play_held_out(agent, "pz/Sokoban-v0", 1, limits=limits)
    return episode


def test_request_and_answer_pass_unchanged():
    parts = [{"type": "text", "text": "12"}, {"type": "image_url", "image_url": {"url": "data:"}}]
    body = {"messages": [{"role": "developer", "content": parts, "name": "Ada"}], "n": 2}
    body |= {"tool_choice": "none", "response_format": {"type": "json_object"}, "new_field": [1]}
    usage = {"prompt_tokens": 5, "completion_tokens": 3, "cost": 0.1}
    with StrictServer(message=SIGNED, usage=usage) as api, client_of(api.spec) as client:
        answer = client.post("/chat/completions", body=body, cast_to=object)
        first, _ = client.chat.completions.create(model="m", messages=QUESTION, stream=True)
    assert api.seen == [{**body, "model": "m"}, {"model": "m", "messages": QUESTION}]
    assert (answer["choices"][0]["message"], answer["usage"]) == (SIGNED, usage)
    assert first.choices[0].delta.reasoning_content == "Hm."


@pytest.mark.parametrize("status", [400, 500])
def test_a_refusal_arrives_as_the_api_gave_it_and_is_not_repeated(status):
    refused = Refused(error("no such format", "response_format", "odd"), status)
    with (
        StrictServer(lambda body: refused) as api,
        client_of(f"{api.spec}?retries=0") as client,
        pytest.raises(openai.APIStatusError) as caught,
    ):
        client.chat.completions.create(model="m", messages=QUESTION, response_format={"type": "x"})
    assert (caught.value.status_code, caught.value.code, len(api.seen)) == (status, "odd", 1)


def test_what_json_cannot_carry_is_the_clients_fault():
    body = json.dumps({"messages": [{"role": "user", "content": "\ud800"}]}).encode()
    with (
        StrictServer() as api,
        ModelServer(load_model(api.spec)) as server,
        pytest.raises(urllib.error.HTTPError, match="400"),
    ):
        urllib.request.urlopen(f"{server.url}/chat/completions", body)


def test_a_signature_survives_the_translation_to_another_api():
    with StrictServer(message=SIGNED) as api, ModelServer(load_model(api.spec)) as server:
        create = anthropic.Anthropic(base_url=server.root, api_key="x").messages.create
        call = create(model="m", max_tokens=9, messages=QUESTION).content[-1]
        result = {"type": "tool_result", "tool_use_id": call.id, "content": "ok"}
        later = [{"role": "assistant", "content": [call]}, {"role": "user", "content": [result]}]
        create(model="m", max_tokens=9, messages=QUESTION + later)
    sent = api.seen[1]["messages"][1]
    assert (sent["reasoning_content"], sent["tool_calls"]) == ("Hm.", [CALL])


def test_a_thread_of_messages_keeps_its_system_prompt_and_its_conversation():
    with StrictServer() as api, client_of(api.spec) as client:

        def post(**fields):
            return client.post("/messages", body={"messages": QUESTION, **fields}, cast_to=object)

        first = post(system="Be brief.", thread={"type": "create"})
        post(thread={"type": "continue", "previous_message_id": first["id"]})
        with pytest.raises(openai.NotFoundError, match="whole conversation"):
            post(thread={"type": "continue", "previous_message_id": "other"})
    said = [message["content"] for message in api.seen[1]["messages"]]
    assert said == ["Be brief.", "Go.", "look", "Go."]


def test_tools_sends_a_reply_back_whole_and_only_fields_of_the_api():
    with StrictServer(message=SIGNED) as api:
        play(api.spec)
    assert api.seen[1]["messages"][-2] == SIGNED
    assert api.seen[0]["tools"][0]["function"].keys() == {"name", "description", "parameters"}


@pytest.mark.parametrize(
    ("is_refused", "text", "warning"),
    [
        (lambda body: "Hm." in str(body), "reasoning_content is unsupported", "not sent back"),
        (
            lambda body: body.get("reasoning_effort") != "none",
            "Function tools need reasoning_effort 'none'",
            "api=responses",
        ),
        (lambda body: len(body["messages"]) > 8, "The prompt is too long", "calls are dropped"),
    ],
)
def test_tools_learns_from_refusals(is_refused, text, warning, caplog):
    with StrictServer(
        lambda body: Refused(error(text)) if is_refused(body) else None, message=SIGNED
    ) as api:
        episode = play(api.spec, turns=6)
    assert [step.action for step in episode.steps] == ["left"] * 6
    assert api.seen[-1]["messages"][:2] == api.seen[0]["messages"]
    assert warning in caplog.text


def test_tools_is_not_held_to_a_guessed_context():
    with StrictServer(message={**SIGNED, "content": "word " * 15_000}) as api:
        play(api.spec, turns=4)
    assert [len(body["messages"]) for body in api.seen] == [2, 4, 6, 8]


def test_a_withheld_reply_fails_its_episode():
    with StrictServer(message={"content": None}, choice={"finish_reason": "content_filter"}) as api:
        assert "content filter" in play(api.spec).error


def test_tools_calls_a_model_through_responses_with_its_reasoning():
    with StrictServer(lambda body: Refused(RESPONSE, 200)) as api:
        episode = play(f"{api.spec}?api=responses&reasoning_effort=low")
    last = api.seen[1]
    assert (episode.steps[1].action, episode.sampled_tokens) == ("left", 10)
    assert (last["input"][2:4], last["reasoning"], last["store"]) == (
        ITEMS,
        {"effort": "low"},
        False,
    )
    assert last.keys() <= Responses.create.__annotations__.keys()
    pydantic.TypeAdapter(list[ResponseInputItemParam]).validate_python(last["input"])
    pydantic.TypeAdapter(list[ToolParam]).validate_python(last["tools"])


def test_responses_reach_such_a_model_without_a_translation():
    body = {
        "model": "m",
        "input": "Go.",
        "tools": [{"type": "web_search"}],
        "previous_response_id": "r",
    }
    with (
        StrictServer(lambda body: Refused(RESPONSE, 200)) as api,
        client_of(f"{api.spec}?api=responses") as client,
    ):
        assert client.post("/responses", body=body, cast_to=object) == RESPONSE
        *_, last = client.responses.create(**body, stream=True)
    assert api.seen == [body, body]
    assert last.response.output[0].encrypted_content == "secret"


def test_what_messages_cannot_pass_on_is_named_once_and_a_failed_call_says_so(caplog):
    warn_once.cache_clear()
    hint = {"cache_control": {"type": "ephemeral"}}
    result = {"type": "tool_result", "tool_use_id": "1", "content": "no door", "is_error": True}
    call = {"type": "tool_use", "id": "1", "name": "act", "input": {}}
    said = [{"role": "assistant", "content": [call]}, {"role": "user", "content": [result | hint]}]
    body = {"model": "default", "max_tokens": 9, "messages": [*QUESTION, *said]}
    with StrictServer() as api, client_of(api.spec) as client:
        for _ in range(2):
            client.post("/messages", body=body | {"thinking": {"type": "adaptive"}}, cast_to=object)
    assert api.seen[0]["messages"][-1]["content"] == "Error: no door"
    assert [text.split()[0] for text in caplog.messages] == ["`cache_control`", "`thinking`"]


def test_a_stop_text_ends_a_response_and_its_tokens_are_metered():
    text = {"type": "output_text", "text": "<a>go</a> and more"}
    response = {**RESPONSE, "output": [{"type": "message", "content": [text]}]}
    with StrictServer(lambda body: Refused(response, 200)) as api:
        model = load_model(f"{api.spec}?api=responses")
        (reply,) = model.generate([GenerateRequest(model.render(QUESTION), 8, 0, stops=("</a>",))])
    assert (reply.text, model.meter.total) == ("<a>go</a>", Spending(9, 5, 4, requests=1))


def test_a_local_model_counts_a_prompt_once_and_passes_over_hints():
    hints = {"prompt_cache_options": {}, "verbosity": "low", "reasoning_effort": "high"}
    with client_of("scripted:yes") as client:
        create = client.chat.completions.create
        one, four = (create(model="", messages=QUESTION, n=n, extra_body=hints) for n in (1, 4))
    assert one.usage.prompt_tokens == four.usage.prompt_tokens


def test_a_client_that_sends_too_much_reads_why():
    with (
        ModelServer(load_model("scripted:yes")) as server,
        pytest.raises(urllib.error.HTTPError) as caught,
    ):
        urllib.request.urlopen(f"{server.url}/completions", b" " * (17 << 20))
    assert "limit" in json.load(caught.value)["error"]["message"]


def test_a_model_takes_its_key_from_the_variable_that_it_names(monkeypatch):
    monkeypatch.setenv("JUDGE_KEY", "right")
    with ModelServer(load_model("scripted:yes"), key="right") as server:
        spec = f"openai:default@{server.url}?key_env="
        answer, _ = load_model(f"{spec}JUDGE_KEY").relay({"messages": QUESTION})
    assert answer["choices"][0]["message"]["content"] == "yes"
    with pytest.raises(ModelError, match="not set"):
        load_model(f"{spec}ABSENT_KEY")
