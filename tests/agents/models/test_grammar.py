"""Constrained decoding: what grammars allow, and that sampler and learner use the same masks."""

import copy
import json
import re
from dataclasses import replace
from functools import cache
from typing import Literal

import numpy as np
import pydantic
import pytest
import torch
from published_templates import make_tokenizer, source_of, wrap
from tool_chats import PlannedModel, calling, tokenizer_of

from pz_agents.algorithms.rows import rows_of
from pz_agents.learner.micro_batch import log_probs_of, micro_batch
from pz_agents.learner.packing import pack_rows, unpack_rows
from pz_agents.models import load_model
from pz_agents.models.chat.byte_tokenizer import ByteTokenizer
from pz_agents.models.grammar import Free, Grammar, GrammarError, OneOf, Regex, chat_grammar
from pz_agents.models.protocol import (
    ChatModel,
    Completion,
    ConstrainingModel,
    GenerateRequest,
    training_sample,
)
from pz_agents.prompting._rescoring import mark_unscored, rescore
from pz_agents.rollout.store import decode, encode
from pz_agents.types import Step, Trajectory

QUESTION = [{"role": "user", "content": "What is 6 * 7?"}]


class Place(pydantic.BaseModel, strict=True, extra="forbid"):
    city: Literal["北京", "Oslo"]


class Trip(pydantic.BaseModel, strict=True, extra="forbid"):
    name: str = pydantic.Field(max_length=4)
    days: int = pydantic.Field(ge=1, le=30)
    stops: list[Place] = pydantic.Field(max_length=2)
    is_paid: bool | None = None


class Order(pydantic.BaseModel, strict=True, extra="forbid"):
    is_gift: bool = False
    size: Literal["small", "large"]
    count: int = pydantic.Field(1, ge=1, le=99)


def tool(name, parameters=None):
    return {
        "type": "function",
        "function": {
            "name": name,
            "description": "Does it.",
            "parameters": parameters or {"type": "object", "properties": {}},
        },
    }


TRIP = Trip.model_json_schema()
TOOLS = [tool("order", Order.model_json_schema()), tool("order_again")]
NOTE = tool("note", {"type": "object", "properties": {"text": {"type": "string"}}})
COMMANDS = ["go", "go north", 'say "hé"']
ACTION = Grammar.sequence("<think>", Free(5), "</think>\n<action>", OneOf(COMMANDS), "</action>")
TEMPLATES = ["qwen2_5", "qwen3", "qwen3_5_think", "llama3_1", "gptoss", "glm4moe", "glm5"]
TEMPLATES += ["gemma4", "lfm2_2_5", "nemotron_3_nano"]


@cache
def chat_of(template):
    return wrap(tokenizer_of(template))


@pytest.fixture(scope="module")
def tiny():
    return load_model("tiny")


def walk(chat, grammar, seed):
    """Return a random reply under the grammar; it often takes the last id, which may be a tag."""
    rng, matcher, tokens = np.random.default_rng(seed), chat.grammars.compile(grammar).matcher(), []
    while len(allowed := matcher.allowed_next(tokens)):
        tokens.append(int(allowed[-1] if rng.random() < 0.2 else rng.choice(allowed)))
    return np.array(tokens, np.int32)


def accepts(chat, grammar, reply):
    matcher = chat.grammars.compile(grammar).matcher()
    ids = chat.template.encode(chat.replies.write_after_prompt(reply)).tolist()
    return all(token in matcher.allowed_next(ids[:count]) for count, token in enumerate(ids))


def episode_of(*samples):
    steps = tuple(Step("", "", 1.0, 1.0, True, False, sample) for sample in samples)
    return Trajectory("key", "env", 0, "task", "group", 0, steps, "", 1, 1, 1, 1, True, True, "")


@pytest.mark.parametrize("template", TEMPLATES)
def test_a_forced_call_is_parsed_and_fits_its_schema(template):
    chat, names = chat_of(template), set()
    prompt = chat.render(QUESTION, tools=TOOLS)
    for seed in range(8):
        reply = walk(chat, Grammar.tool_calls(TOOLS), seed)
        parsed = chat.tool_format.parse(prompt, reply, TOOLS)
        assert parsed, chat.decode_prompt(reply)
        for call in parsed.tool_calls:
            names.add(call.name)
            assert (
                Order.model_validate_json(call.arguments)
                if call.name == "order"
                else call.arguments == "{}"
            )
    assert names == {"order", "order_again"}


@pytest.mark.parametrize("template", TEMPLATES)
def test_the_grammar_allows_what_the_template_writes(template):
    chat, either = chat_of(template), Grammar.tool_calls([*TOOLS, NOTE], or_json=TRIP)
    answer = {"role": "assistant", "content": '{"name": "a", "days": 2, "stops": []}'}
    note = calling(("note", {"text": "1 < 2, 北京"}))
    assert accepts(chat, either, answer)
    assert accepts(chat, either, note)
    assert not accepts(chat, either, calling(("order", {"count": 2})))
    assert not accepts(chat, Grammar.tool_calls(TOOLS), answer)
    assert not accepts(chat, Grammar.tool_calls([*TOOLS, NOTE], "order"), note)


@pytest.mark.parametrize("words", [(), ("<tool_call>", "</tool_call>")])
def test_several_calls_only_if_parallel(words):
    chat = wrap(make_tokenizer(source_of("qwen2_5"), words=words, end="<|im_end|>"))
    twice = calling(("order", {"size": "small"}), ("order_again", {}))
    assert accepts(chat, Grammar.tool_calls(TOOLS), twice)
    assert not accepts(chat, Grammar.tool_calls(TOOLS, parallel=False), twice)


@pytest.mark.parametrize("template", ["qwen3", "qwen3_5_think", "gptoss"])
def test_a_thought_before_json_is_not_in_the_text(template):
    model, thoughts = ConstrainingModel("walk", chat_of(template)), set()
    request = GenerateRequest(model.render(QUESTION), 999, 0, grammar=Grammar.json(TRIP))
    for seed in range(4):
        ids = walk(model.chat_tokenizer, request.grammar, seed)
        text = model.reply_text(request.prompt_ids, model.decode(ids))
        done = model._add_masks(request, Completion(ids, np.zeros(len(ids)), text, "stop", 0))
        Trip.model_validate_json(done.text)
        thoughts.add(done.thought)
    assert any(thoughts) == (template != "gptoss")


@pytest.mark.parametrize("words", [(), ("<think>", "</think>", "<action>")])
@pytest.mark.parametrize("template", ["qwen2_5", "qwen3_5_think"])
def test_a_free_thought_ends_in_time_for_a_listed_command(template, words):
    model = ChatModel("walk", wrap(make_tokenizer(source_of(template), (), words, "<|im_end|>")))
    replies = [model.decode(walk(model.chat_tokenizer, ACTION, seed)) for seed in range(20)]
    texts = [model.reply_text(model.render(QUESTION), reply) for reply in replies]
    pattern = re.compile("<think>.{1,5}</think>\n<action>(.*)</action>", re.DOTALL)
    assert {pattern.fullmatch(text)[1] for text in texts} == set(COMMANDS)


def test_an_integer_without_bounds_ends(tiny):
    schema = {"properties": {"value": {"type": "integer"}}, "required": ["value"]}
    replies = [
        tiny.decode(walk(tiny.chat_tokenizer, Grammar.json(schema), seed)) for seed in range(200)
    ]
    assert 10**17 < max(abs(json.loads(reply)["value"]) for reply in replies) <= 10**18


def test_fields_in_quotes_make_json(tiny):
    grammar = Grammar.sequence('{"why": "', Free(30), '", "step": ', Regex(r"[1-9]\d?"), "}")
    for seed in range(20):
        assert 0 < json.loads(tiny.decode(walk(tiny.chat_tokenizer, grammar, seed)))["step"] < 100


@pytest.mark.parametrize(("name", "goes_on"), [("tiny", False), ("tiny", True), ("mini", False)])
def test_replies_are_valid_and_the_importance_ratio_is_one(name, goes_on, monkeypatch):
    monkeypatch.setattr("pz_agents.learner.logits.logit_rows", lambda _: 50)
    model = load_model(name)
    prompt, grammars = model.render(QUESTION), [Grammar.json(TRIP)] * 4 + [ACTION, None]
    requests = [
        GenerateRequest(prompt, 150 if grammar else 5, seed, 0.7, goes_on=goes_on, grammar=grammar)
        for seed, grammar in enumerate(grammars)
    ]
    completions = model.generate([*requests, replace(requests[0], max_new_tokens=3)])
    for done in completions[:4]:
        assert done.finish == "stop"
        Trip.model_validate_json(done.text)
    assert completions[-1].finish == "length"
    stored = encode(episode_of(*(training_sample(prompt, done, 0.7) for done in completions)))
    rows, _ = unpack_rows(pack_rows(rows_of(decode(stored), 1.0)))

    def gap(rows, **options):
        batch = micro_batch(rows, np.arange(len(rows)), [0] * len(rows))
        log_probs, entropies = log_probs_of(
            model.network, batch, 0.7, entropy_gradient=True, **options
        )
        (log_probs.sum() + entropies.sum()).backward()
        return (log_probs - batch.log_probs).abs().max()

    assert gap(rows) < 1e-3
    assert gap(rows, packed=True) < 1e-3
    assert gap([replace(row, token_masks={}) for row in rows], packed=True) > 1
    only = tuple(completions[5].token_ids.tolist())
    chosen = replace(rows[5], choices=((len(prompt), (only,)),), log_probs=0 * rows[5].log_probs)
    assert gap([rows[0], chosen]) < 1e-3
    assert all(torch.isfinite(weight.grad).all() for weight in model.network.parameters())


def test_a_masked_reply_is_not_scored_without_its_masks(tiny):
    prompt = tiny.render(QUESTION)
    requests = [GenerateRequest(prompt, 9, 0, grammar=grammar) for grammar in (ACTION, None)]
    masked, free = (training_sample(prompt, done, 1.0) for done in tiny.generate(requests))
    first, second = rescore(copy.deepcopy(tiny), [masked, free])
    assert np.array_equal(first.log_probs, mark_unscored(masked).log_probs)
    assert np.allclose(second.log_probs, free.log_probs, atol=1e-4)


def nested(depth):
    return {"type": "array", "items": nested(depth - 1)} if depth else {}


@pytest.mark.parametrize(
    ("schema", "reason"),
    [
        ({"enum": [f"value {number}" for number in range(50_000)]}, "too large"),
        ({"type": "array", "contains": {"const": 1}}, "contains"),
        ({"type": "integer", "minimum": 2, "maximum": 1}, "minimum"),
        ({"type": "string", "pattern": "(?=a)b"}, "look-around"),
        ({"$ref": "#/$defs/Missing"}, "Missing"),
        ({"type": "text"}, "text"),
        ({"properties": {f"p{number}": {} for number in range(5000)}}, "5,000 properties"),
        ({"$defs": {f"{n}": {"$ref": f"#/$defs/{n + 1}"} for n in range(5000)}}, "too large"),
        ({"$ref": "#"}, "no token can continue"),
        (nested(200), "recursion"),
        (nested(790), "recursion"),
        ({"const": float("nan")}, "not valid JSON"),
        ([], "must be an object"),
    ],
)
def test_a_schema_that_cannot_be_kept_is_refused_with_the_reason(tiny, schema, reason):
    asked = {"type": "json_schema", "json_schema": {"schema": schema}}
    with pytest.raises(GrammarError, match=reason):
        chat_grammar(tiny, asked, None, None)


def test_the_fields_of_a_chat_request_choose_the_grammar():
    model, as_json = ConstrainingModel("any", chat_of("qwen2_5")), {"type": "json_object"}
    named = {"type": "function", "function": {"name": "order"}}
    assert chat_grammar(model, {"type": "text"}, TOOLS, "auto") is None
    assert chat_grammar(model, as_json, TOOLS, "none") == Grammar.json({"type": "object"})
    assert chat_grammar(model, as_json, TOOLS, named) == Grammar.tool_calls(TOOLS, "order")
    subset = {"type": "allowed_tools", "allowed_tools": {"mode": "required", "tools": [named]}}
    assert chat_grammar(model, None, TOOLS, subset) == Grammar.tool_calls(TOOLS[:1])
    with pytest.raises(GrammarError, match="not among the `tools`: note"):
        chat_grammar(model, None, [NOTE], named)
    with pytest.raises(GrammarError, match="of the tool `bad`"):
        chat_grammar(model, None, [tool("bad", {"properties": 3})], "required")
    with pytest.raises(GrammarError, match="no constrained decoding"):
        chat_grammar(ChatModel("plain", model.chat_tokenizer), as_json, None, None)


def test_tool_arguments_keep_their_characters():
    model = PlannedModel([calling(("note", {"text": "北京"}))])
    parsed = model.parse_tool_calls(model.render(QUESTION), model.replies[0], [NOTE])
    assert parsed.tool_calls[0].arguments == '{"text": "北京"}'


def test_a_tokenizer_that_takes_no_tools_renders_chats_without_them():
    class Plain(ByteTokenizer):
        def render(self, messages, *, continuation=False):
            return self.encode(messages[0]["content"])

    model = ChatModel("plain", Plain())
    assert model.decode(model.render(QUESTION)) == "What is 6 * 7?"
