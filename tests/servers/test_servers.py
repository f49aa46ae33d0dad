"""pz's agents and programs play through llama.cpp's server and vLLM's.

A model this small neither thinks nor calls tools by itself. So the server's own constrained
decoding forces such replies, and the server then stops and parses them as it would any other.
"""

import csv
import json
import threading
import time
from pathlib import Path
from typing import Literal
from urllib.parse import quote

import anthropic
import openai
import psutil
import pydantic
import pytest

from pz_agents.errors import ModelError
from pz_agents.models import GenerateRequest, load_model
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.sdk import load_agent
from pz_agents.serving import ModelServer
from pz_bench.cli import main

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("exchanges")]

QUESTION = [{"role": "user", "content": "What is the capital of France?"}]
FILLER = [{"role": "user", "content": "1 2 3 " * 50}, {"role": "assistant", "content": "OK"}]
THOUGHT = "<think>\nA box.\nPush.\n</think>\n\n"
RAMBLING = "left\nup"
CALL = '<tool_call>\n{"name": "act", "arguments": {"command": "left"}}\n</tool_call>'
ORDER = f"Reply with exactly this:\n{CALL}"
END_OF_TURN = 2


def with_fields(server, **fields):
    return f"{server.spec}?extra_body={quote(json.dumps(fields))}"


def dictate(server, text):
    """Return the spec of a model that says ``text``."""
    if server.kind == "llama":
        return with_fields(server, grammar=f"root ::= {json.dumps(text)}")
    return with_fields(server, structured_outputs={"choice": [text]})


def force_call(server):
    """Return the spec of a model that follows ``ORDER``. llama.cpp takes no grammar with tools."""
    if server.kind == "llama":
        return with_fields(server, tool_choice="required", logit_bias={END_OF_TURN: 100})
    return dictate(server, CALL)


def play(agent, spec, turns=2, **kwargs):
    kwargs = {"temperature": 0, "max_new_tokens": 40} | kwargs
    player = load_agent(agent, model=load_model(spec), kwargs=kwargs)
    limits = Limits(turns=turns, invalid_streak=turns + 1, repeats=turns + 1)
    (episode,) = play_held_out(player, "pz/Sokoban-v0", 1, limits=limits)
    assert not episode.error
    return [step.action for step in episode.steps]


def ask(model, messages=QUESTION, tokens=12, **fields):
    (reply,) = model.generate([GenerateRequest(model.render(messages), tokens, 0, 0.0, **fields)])
    return reply


def test_the_server_uses_only_loopback(server):
    first = psutil.Process(server.process.pid)
    sockets = [s for p in (first, *first.children(recursive=True)) for s in p.net_connections()]
    assert {end.ip for s in sockets for end in (s.laddr, s.raddr) if end} == {"127.0.0.1"}


def test_a_plain_reply_with_its_tokens_and_its_end(server, exchanges):
    model = load_model(server.spec)
    reply, cut = ask(model), ask(model, tokens=2)
    assert "Paris" in reply.text
    assert (cut.finish, cut.usage.sampled_tokens) == ("length", 2)
    assert reply.usage.prompt_tokens == exchanges[0]["answer"]["usage"]["prompt_tokens"]
    assert len(exchanges) == 2


def test_the_context_is_known_before_the_first_request(server):
    assert load_model(server.spec).max_context == server.context


def test_sampling_has_no_filter_that_was_not_asked_for(server, exchanges):
    play("zeroshot", server.spec, turns=1, temperature=1, max_new_tokens=8)
    (sent,) = (exchange["body"] for exchange in exchanges)
    assert (sent["top_k"], sent["top_p"], sent["min_p"]) == (-1, 1, 0)


@pytest.mark.parametrize(
    "preamble",
    ["", "\n", THOUGHT, THOUGHT.removeprefix("<think>\n")],
    ids=["plain", "line_break", "thought", "opened_thought"],
)
def test_a_stop_text_ends_the_answer(server, exchanges, preamble):
    spec = dictate(server, preamble + RAMBLING)
    assert play("templated", spec, prompt={"stop": ["\n"]}) == ["left", "left"]
    # llama.cpp stops at a leading line break, and does not show it in a whole reply.
    assert len(exchanges) == 2 + (server.kind == "llama" and preamble == "\n")
    assert preamble or exchanges[1]["body"]["stop"] == ["\n"]


def test_a_model_that_thinks_is_placed_on_a_leaderboard(server, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    row = {"algorithms": ["templated"], "environments": ["pz/NumberLine-v0"], "episodes": 1}
    row |= {"models": [dictate(server, f"{THOUGHT}+\n-")], "max_turns": 2}
    row |= {"protocol": {"prompt": {"stop": ["\n"]}}, "agent_kwargs": {"temperature": 0}}
    board = {"source": "A paper", "measure": "success"}
    Path("own.json").write_text(json.dumps({"leaderboard": board, "rows": [row]}))
    main(["run", "--matrix", "own.json"])
    *_, game, overall = csv.DictReader(Path("leaderboards/own.csv").read_text().splitlines())
    assert (float(game["invalid_share"]), overall["rank"], game["doubts"]) == (0, "1", "")
    assert "stop" not in game["changes"]


def test_a_stop_text_that_the_server_cuts_off_is_restored(server):
    model = load_model(dictate(server, "<action>left</action> and more"))
    for _ in range(2):
        assert ask(model, tokens=20, stops=("</action>",)).text == "<action>left</action>"


def test_the_agent_tools_plays_its_calls_and_sends_them_back(server, exchanges):
    play("tools", force_call(server), system=ORDER, max_new_tokens=80)
    first, second = exchanges
    (call, *_) = first["answer"]["choices"][0]["message"]["tool_calls"]
    assert second["status"] == 200
    assert call["id"] in [message.get("tool_call_id") for message in second["body"]["messages"]]


class Move(pydantic.BaseModel):
    side: Literal["left", "right"]
    is_sure: bool


@pytest.fixture
def client(server):
    with ModelServer(load_model(server.spec)) as proxy:
        yield openai.OpenAI(base_url=proxy.url, api_key="none")


def test_a_program_of_anthropics_api_gets_a_call_of_its_tool(server):
    schema = {"type": "object", "properties": {"command": {"type": "string"}}}
    with ModelServer(load_model(force_call(server))) as proxy:
        message = anthropic.Anthropic(base_url=proxy.root, api_key="none").messages.create(
            model="default",
            system=ORDER,
            messages=[{"role": "user", "content": "Play."}],
            tools=[{"name": "act", "input_schema": schema | {"required": ["command"]}}],
            max_tokens=80,
            extra_body={"temperature": 0},
        )
    assert (message.stop_reason, message.content[-1].input) == ("tool_use", {"command": "left"})


def test_a_program_gets_json_of_its_schema(client):
    answer = client.chat.completions.parse(
        model="default", messages=QUESTION, response_format=Move, max_tokens=60, temperature=0
    )
    assert isinstance(answer.choices[0].message.parsed, Move)


def test_the_responses_api(server):
    reply = ask(load_model(f"{server.spec}?api=responses"), tokens=16)
    assert "Paris" in reply.text
    assert reply.finish == "length"


def test_token_ids_come_with_their_log_probs(server):
    model = load_model(f"{server.spec}?tokenizer={server.folder}")
    reply = ask(model, stops=("Paris",))
    assert reply.text.startswith("The capital of France is")
    # llama.cpp tells no ids, so its replies can be played and not trained on.
    told = len(model.encode("The capital of France is Paris")) if server.kind == "vllm" else 0
    assert len(reply.token_ids) == len(reply.log_probs) == told


def test_a_long_chat_loses_its_oldest_turns_when_the_server_refuses_it(server, exchanges):
    model = load_model(f"{server.spec}?context=8192")
    assert ask(model, [*FILLER * 5, *QUESTION]).text
    assert exchanges[0]["status"] == 400
    assert exchanges[-1]["body"]["messages"][-1] == QUESTION[0]
    assert model.max_context <= server.context


def test_a_prompt_that_leaves_no_room_for_its_reply_keeps_its_token_limit(server, exchanges):
    assert ask(load_model(f"{server.spec}?context=8192"), [*FILLER * 3, *QUESTION], 100).text
    assert {exchange["body"]["max_tokens"] for exchange in exchanges} == {100}


def test_one_message_that_is_too_long_is_refused(server, client):
    long = [{"role": "user", "content": "1 2 3 " * 200}]
    with pytest.raises(ModelError, match="context"):
        ask(load_model(server.spec), long)
    for messages in (long, [{"role": "user", "content": "1 2 3 " * 30_000}]):
        with pytest.raises(openai.BadRequestError, match="context"):
            client.chat.completions.create(model="default", messages=messages, max_tokens=9)


def test_a_server_that_is_killed_and_comes_back_costs_no_episode(server, exchanges):
    def restart():
        while not exchanges:
            time.sleep(0.01)
        server.kill()
        time.sleep(1)
        server.start()

    before = play("templated", server.spec, turns=3, max_new_tokens=8)
    exchanges.clear()
    first, thread = server.process, threading.Thread(target=restart, daemon=True)
    thread.start()
    after = play("templated", f"{server.spec}?retries=20", turns=3, max_new_tokens=8)
    assert server.process is not first
    assert after == before
