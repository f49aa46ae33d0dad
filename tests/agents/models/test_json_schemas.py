"""Schemas that pydantic and zod write for ordinary types are served, and every reply fits them.

``zod_schemas.jsonl`` is the output of zod 4.6.7 (``z.toJSONSchema``) and, for zod 3, of
zod-to-json-schema 3.25.2.
"""

import datetime
import enum
import json
import re
import uuid
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple

import jsonschema
import numpy as np
import pydantic
import pytest
from llguidance import LLMatcher, LLTokenizer
from pydantic import BaseModel, Field

from pz_agents.models.chat import json_schemas
from pz_agents.models.chat.lark import Rules, SpecialTokens
from pz_envs._records.splits import warn_once

BYTES = LLTokenizer("byte")
ZOD = [*map(json.loads, Path(__file__).with_name("zod_schemas.jsonl").read_text().splitlines())]


class Colour(enum.Enum):
    RED = "red"
    BLUE = "blue"


class Point(BaseModel):
    x: float
    y: int = Field(
        0, description="Rows.", examples=[1], deprecated=True, json_schema_extra={"a": 1}
    )


class Go(BaseModel):
    kind: Literal["go"] = "go"
    to: Point


class Wait(BaseModel, extra="forbid"):
    kind: Literal["wait", "rest"] = "wait"


class Then(BaseModel):
    kind: Literal["then"] = "then"
    action: Go | Wait | Then = Field(discriminator="kind")


class Pair(NamedTuple):
    low: float
    is_open: bool


TYPES = [
    *(float, int, bool | None, Colour, Point, Pair, Then, Go | Wait, Any, dict, list, bytes, Path),
    Annotated[Go | Wait, Field(discriminator="kind")] | None,
    *(pydantic.PositiveInt, pydantic.NegativeFloat, Annotated[float, Field(gt=0, le=1)]),
    *(Annotated[int, Field(ge=-(2**63), lt=2**63)], Annotated[float, Field(gt=1e-12, lt=1e-10)]),
    *(Annotated[int, Field(multiple_of=5)], Annotated[str, Field(pattern="^a{2}$")]),
    *(list[Point], tuple[int, float], tuple[int, ...], set[int], frozenset[Colour]),
    *(dict[str, float], dict[Colour, int], dict[Literal["a"], Point], dict[uuid.UUID, bool]),
    dict[Annotated[str, Field(max_length=3)], int],
    dict[Annotated[str, Field(pattern="^a+$")], int],
    *(uuid.UUID, pydantic.UUID4, pydantic.SecretStr, datetime.timedelta),
]


def start(schema):
    rules = Rules(SpecialTokens({}))
    grammar = rules.write(rules.json(json_schemas.normalize_schema(schema)))
    matcher = LLMatcher(BYTES, grammar, log_level=0)
    assert not matcher.is_error(), matcher.get_error()
    return matcher


def accepts(schema, text):
    matcher = start(schema)
    return matcher.consume_tokens([*text.encode()]) and matcher.is_accepting()


def write_replies(schema, count=6):
    """Yield random replies, which close a string or a list more often than chance would."""
    first, rng = start(schema), np.random.default_rng(0)
    weights = np.ones(256)
    weights[[*b'"]}@']] = 30
    for _ in range(count):
        matcher, written = first.deep_copy(), bytearray()
        while not matcher.is_accepting():
            bits = np.frombuffer(matcher.compute_bitmask(), np.uint8)
            odds = np.unpackbits(bits, bitorder="little")[:256] * weights
            written.append(rng.choice(256, p=odds / odds.sum()))
            assert matcher.consume_token(written[-1]), matcher.get_error()
        yield written.decode()


@pytest.mark.parametrize("kind", TYPES, ids=lambda kind: re.sub(r"\W+", "_", str(kind))[-40:])
def test_pydantic_reads_every_reply(kind):
    model = pydantic.create_model("Reply", value=(kind, ...))
    for reply in write_replies(model.model_json_schema()):
        if kind is not datetime.timedelta or not re.search(r"\d{6}", reply):  # it has a greatest
            model.model_validate_json(reply)


@pytest.mark.parametrize("row", ZOD, ids=lambda row: row["name"])
def test_every_reply_fits_a_schema_of_zod(row):
    for reply in write_replies(row["schema"], 3):
        if not re.search("emoji|duration", row["name"]):  # patterns that `re` reads otherwise
            jsonschema.validators.validator_for(row["schema"])(row["schema"]).validate(
                json.loads(reply)
            )


@pytest.mark.parametrize(
    ("schema", "before"),
    [
        ({"type": "number"}, ""),
        ({"type": "number", "minimum": 0, "maximum": 1}, "0."),
        ({"type": ["number", "null"], "exclusiveMinimum": 0}, "0."),
        ({"type": "integer", "minimum": 0}, ""),
        ({"type": "number", "multipleOf": 0.5}, ""),
        ({"oneOf": [{"type": "number"}, {"type": "string"}]}, "0."),
        ({"allOf": [{"type": "number"}, {"minimum": 0}, {"minimum": 0.01}]}, "0."),
        ({"type": "object"}, '{"a": [0.'),
        ({"type": "array"}, "["),
        ({"type": "string", "format": "date-time"}, '"2020-01-01T00:00:00.'),
    ],
)
def test_digits_end(schema, before):
    count = start(schema).validate_tokens([*(before + "1" * 40).encode()]) - len(before)
    assert 9 <= count <= 19


@pytest.mark.parametrize("is_new", [json_schemas._has_negative_multiples(), False])
def test_usual_numbers_stay(is_new, monkeypatch):
    monkeypatch.setattr(json_schemas, "_has_negative_multiples", lambda: is_new)
    for text in ("0", "0.0", "-3", "-0.25", "1.50", "123456789012.123456789", "null"):
        assert accepts({"type": ["number", "null"]}, text), text
    assert not accepts({"type": "number"}, "0." + "1" * 10)


@pytest.mark.parametrize(
    ("low", "high", "inside"), [(0, 0.5, "0.1"), (0, 1, "0.5"), (2, 2.5, "2.25"), (-0.5, 0, "-0.1")]
)
def test_an_excluded_bound_is_no_reply(low, high, inside):
    schema = {"type": "number", "exclusiveMinimum": low, "exclusiveMaximum": high}
    assert accepts(schema, inside)
    for text in (low, high, float(low), float(high), "-0", "-0.0", f"{low:.2f}", f"{high:.2f}"):
        assert not accepts(schema, str(text)), text


def test_a_tag_is_required():
    schema = Then.model_json_schema()
    assert accepts(schema, '{"action": {"kind": "then", "action": {"kind": "rest"}}}')
    assert not accepts(schema, '{"action": {"kind": "then", "action": {}}}')
    assert not accepts(schema, '{"action": {"to": {"x": 1}}}')


def test_an_object_that_lists_its_properties_is_closed_at_every_level():
    assert accepts(Go.model_json_schema(), '{"to": {"x": 1}}')
    assert not accepts(Go.model_json_schema(), '{"to": {"x": 1, "z": 1}}')
    both = {"allOf": [{"properties": {"a": {}}}, {"properties": {"b": {}}}], "required": ["c"]}
    assert accepts(both, '{"a": 1, "b": 2, "c": 3}')
    assert not accepts(both, '{"a": 1, "b": 2, "c": 3, "d": 4}')
    assert accepts({"properties": {"a": {}}, "additionalProperties": True}, '{"a": 1, "z": 1}')


def test_properties_and_values_may_be_named_like_keywords():
    fields = {"title": {"const": {"description": 1}}, "format": {"enum": ["x"]}}
    schema = {"properties": fields, "required": ["title", "format"]}
    assert accepts(schema, '{"title": {"description": 1}, "format": "x"}')


def test_what_cannot_be_merged_keeps_its_meaning():
    closed = {"properties": {"a": {}}, "additionalProperties": False}
    schema = {"allOf": [closed, {"properties": {"b": {}}}]}
    assert accepts(schema, '{"a": 1}')
    assert not accepts(schema, '{"a": 1, "b": 2}')


@pytest.mark.parametrize("count", [200, 400])
def test_a_schema_that_would_grow_too_large_stays_as_it_is(count):
    schema = {"properties": {str(n): {"$ref": "#", "maxLength": n} for n in range(count)}}
    assert json_schemas.normalize_schema(schema) is schema


def test_repeats_in_a_set_are_warned_of(caplog):
    warn_once.cache_clear()
    assert accepts({"type": "array", "uniqueItems": True}, "[1, 1]")
    assert "uniqueItems" in caplog.text
