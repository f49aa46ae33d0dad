"""Stop texts hold for the answer, not for a thought, with every sampler."""

import itertools
from dataclasses import replace

import openai
import pytest
from published_templates import published

from pz_agents.models import GenerateRequest, load_model
from pz_agents.models.grammar import Grammar
from pz_agents.models.protocol import ChatModel
from pz_agents.models.scripted import ScriptedModel
from pz_agents.models.stop_texts import StopRule, cut_at_stop
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.sdk import load_agent
from pz_agents.serving import ModelServer
from tests.support.strict_server import Refused, StrictServer

QUESTION = [{"role": "user", "content": "Go."}]
THOUGHT = "<think>\nFirst this.\nObs: then that.\n</think>\n\n"
CHANNELS = "<|channel|>analysis<|message|>a\nb<|end|><|start|>assistant<|channel|>final<|message|>"
RAMBLING = "+\nObs: it is 3\n-"
PREAMBLES = {
    "none": "",
    "line break": "\n",
    "thought": THOUGHT,
    "empty thought": "<think>\n\n</think>\n\n",
    "opened by the template": THOUGHT.removeprefix("<think>\n"),
    "other tags": "[THINK]a\nObs: b[/THINK]",
    "channels": CHANNELS,
}


@pytest.mark.parametrize(
    ("text", "stops", "kept"),
    [
        ("go\nnorth", ["\n"], "go"),
        ("\n \ngo\nnorth", ["\n"], "go"),
        (" go", ["\n"], " go"),
        ("Obs: 3", ["Obs:"], ""),
        ("a b\nc", ["\n", "b"], "a "),
        (f"{THOUGHT}go\n{THOUGHT}", ["\n"], f"{THOUGHT}go"),
        (f"go\n{THOUGHT}", ["\n"], "go"),
        (f"{THOUGHT}Obs: 3", ["\nObs:"], THOUGHT[:-1]),
        ("<think>a\nb", ["\n"], "<think>a\nb"),
        ("<THINK>a\nb</THINK>c\n", ["\n"], "<THINK>a\nb</THINK>c"),
        ("<think>a</think>b", ["</think>"], "<think>a"),
    ],
)
def test_where_a_reply_ends(text, stops, kept):
    assert cut_at_stop(text, stops) == kept


@pytest.mark.parametrize(
    ("template", "preamble"),
    [
        ("qwen3", THOUGHT.replace("this.", "this.\n" * 40)),
        ("qwen3_5_think", "a\n" * 40 + "</think>\n\n"),
        ("gptoss", CHANNELS.replace("a\n", "a\n" * 40)),
        ("qwen2_5", "\n\n"),
    ],
    ids=lambda value: value[:13].strip(),
)
def test_tokens_end_with_the_answers_first_line(template, preamble):
    model = ChatModel("any", published(template))
    ids = model.encode(preamble + RAMBLING, marks=True)
    rule = model._stop_rule(GenerateRequest(model.render(QUESTION), 999, 0, stops=("\n",)))
    count = next(count for count in range(1, len(ids)) if rule.ends(ids[:count]))
    assert model.decode(ids[count - 2 : count]) == "+\n"
    assert rule.count_tokens(ids) == count


def test_a_long_thought_is_not_decoded_again_at_each_line():
    model, sizes = ScriptedModel([""]), []
    ids = model.encode("<think>" + "line\n" * 300)
    rule = StopRule(["\n"], False, lambda ids: sizes.append(len(ids)) or model.decode(ids))
    assert not any(rule.ends(ids[:count]) for count in range(1, len(ids)))
    assert max(sizes) < 100


@pytest.mark.parametrize(
    ("name", "is_compiled", "goes_on"),
    [("mini", True, False), ("mini", False, False), ("mini", False, True)],
)
def test_local_samplers_let_a_thought_finish(name, is_compiled, goes_on):
    model = load_model(name)
    model._may_compile &= is_compiled
    dictated = Grammar.sequence(THOUGHT + RAMBLING)
    request = GenerateRequest(
        model.render(QUESTION), 99, 0, stops=("\n",), goes_on=goes_on, grammar=dictated
    )
    answer, anywhere = model.generate([request, replace(request, stops_anywhere=True)])
    assert (answer.text, answer.finish) == (f"{THOUGHT}+\n", "stop")
    assert len(answer.token_ids) == len(answer.log_probs) == len(answer.masks)
    assert anywhere.text == "<think>\n"


def stopping_server(replies, *, parses=False):
    """Return a server that stops anywhere, as vLLM and llama.cpp do.

    One that ``parses`` sets a thought apart and drops leading white space, as llama.cpp does.
    """
    written = {}

    def answer(body):
        text = written.setdefault(body.get("seed"), replies[len(written) % len(replies)])
        for stop in body.get("stop") or ():
            text = text.partition(stop)[0]
        message = {"role": "assistant", "content": text.lstrip() if parses else text}
        if parses and text.startswith("<think>"):
            thought, _, text = text.removeprefix("<think>").partition("</think>")
            message |= {"content": text or None, "reasoning_content": thought}
        return Refused({"choices": [{"message": message, "finish_reason": "stop"}]}, 200)

    return StrictServer(answer)


def play(model, stop):
    agent = load_agent("templated", model=model, kwargs={"prompt": {"stop": [stop]}})
    limits = Limits(turns=3, invalid_streak=9, repeats=9)
    (episode,) = play_held_out(agent, "pz/Sokoban-v0", 1, limits=limits)
    return [step.action for step in episode.steps]


@pytest.mark.parametrize("stop", ["\n", "\nObs:"])
@pytest.mark.parametrize("preamble", PREAMBLES.values(), ids=PREAMBLES)
def test_a_protocol_plays_the_answer_and_pays_once(preamble, stop):
    assert play(ScriptedModel([preamble + RAMBLING], max_context=9999), stop) == ["+"] * 3
    for parses in (False, True):
        with stopping_server([preamble + RAMBLING], parses=parses) as server:
            assert play(load_model(server.spec), stop) == ["+"] * 3
        assert len(server.seen) == 3 + (parses and preamble == stop)


def test_a_model_that_answers_at_once_is_stopped_by_its_server():
    with stopping_server([RAMBLING]) as server:
        play(load_model(server.spec), "\n")
    assert [body.get("stop") for body in server.seen] == [None, ["\n"], ["\n"]]


def test_one_reply_that_reaches_its_limit_does_not_show_that_a_model_answers_at_once():
    with StrictServer(message={"content": "a\nb"}, choice={"finish_reason": "length"}) as server:
        model = load_model(server.spec)
        request = GenerateRequest(model.render(QUESTION), 9, 0, stops=("\n",))
        replies = [model.generate([request])[0] for _ in range(9)]
    assert {(reply.text, reply.finish) for reply in replies} == {("a\n", "stop")}
    assert ["stop" in body for body in server.seen] == [False] * 8 + [True]


@pytest.mark.parametrize(("preamble", "parses"), [*itertools.product([THOUGHT, "\n"], [0, 1])])
def test_a_model_that_thinks_only_sometimes_is_asked_again_once(preamble, parses):
    with stopping_server([RAMBLING, *[preamble + RAMBLING] * 2], parses=parses) as server:
        assert play(load_model(server.spec), "\n") == ["+"] * 3
    assert ["stop" in body for body in server.seen] == [False, True, False, False]


@pytest.mark.parametrize("is_local", [False, True])
def test_a_program_gets_the_answer_and_the_stop_text_that_ended_it(is_local):
    with stopping_server([THOUGHT + RAMBLING]) as api:
        model = ScriptedModel([THOUGHT + RAMBLING]) if is_local else load_model(api.spec)
        with ModelServer(model) as server:
            create = openai.OpenAI(base_url=server.url, api_key="x").chat.completions.create
            (choice,) = create(model="default", messages=QUESTION, stop="\nObs:").choices
    assert (choice.message.content, choice.stop_reason) == (f"{THOUGHT}+", "\nObs:")


def test_a_server_of_token_ids_is_asked_again_if_it_stopped_a_thought(tmp_path):
    chat = published("qwen3_5_think")
    chat.tokenizer.save_pretrained(tmp_path)
    text = PREAMBLES["opened by the template"] + RAMBLING

    def answer(body):
        ids = chat.encode(text[: text.index("\n") + 1] if "stop" in body else text).tolist()
        choice = {"text": "", "token_ids": ids, "logprobs": {"token_logprobs": [-1.0] * len(ids)}}
        return Refused({"choices": [{**choice, "finish_reason": "stop"}]}, 200)

    with StrictServer(answer) as server:
        model = load_model(f"{server.spec}?tokenizer={tmp_path}")
        (reply,) = model.generate([GenerateRequest(model.render(QUESTION), 99, 0, stops=("\n",))])
    assert reply.text == f"<think>{PREAMBLES['opened by the template']}+\n"
    assert len(reply.log_probs) == len(reply.token_ids)


def test_log_probs_end_with_the_text_that_a_stop_has_left():
    tokens = [{"token": text, "logprob": -1.0} for text in ("go", " on", "\n", "more")]
    message = {"role": "assistant", "content": "go on\nmore"}
    choice = {"message": message, "finish_reason": "stop", "logprobs": {"content": tokens}}
    with StrictServer(lambda body: Refused({"choices": [choice]}, 200)) as server:
        body = {"messages": [{"role": "user", "content": "?"}], "stop": ["\n"]}
        [cut] = load_model(server.spec).relay(body).answer["choices"]
    assert (cut["message"]["content"], cut["logprobs"]["content"]) == ("go on", tokens[:2])
