"""Grammars for constrained decoding: a JSON schema, tool calls, or a sequence of parts.

A ``Grammar`` knows no tokenizer. A backend compiles it for its own (``chat/lark.py``), samples each
token among those that the grammar allows, and returns these token masks with the completion. The
learner renormalizes over the same masks.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Any, NamedTuple

from pz_agents.errors import Failure, ModelError
from pz_agents.models.chat.message import Tools

MAX_SCHEMA_CHARS = 200_000
"""Most characters of all JSON schemas of one grammar."""

MAX_PROPERTIES = 400
"""Most properties of one object; llguidance's parser has room for 500 optional ones."""

MAX_DEPTH = 800
"""Most levels of a schema with its references unfolded; llguidance recurses without a limit."""

Schema = Mapping[str, Any]


class GrammarError(ModelError):
    """A grammar or a JSON schema is malformed, too large, or not supported."""

    failure: Failure = "agent"


class Free(NamedTuple):
    """Free text of 1 to ``max_tokens`` tokens.

    It ends at the first character of the text that follows it, such as ``<`` or a line break.
    Before a tag that is a single token, it may hold any character.
    """

    max_tokens: int
    one_line: bool = False


class OneOf(NamedTuple):
    """One of ``texts``."""

    texts: Sequence[str]


class Regex(NamedTuple):
    """Text that matches ``pattern``, in the syntax of Rust's regex crate."""

    pattern: str


Part = str | Free | OneOf | Regex
_PARTS = {"Free": Free, "OneOf": OneOf, "Regex": Regex}


@dataclass(frozen=True, slots=True)
class Grammar:
    """What a whole reply may be, from the generation prompt to the end of the turn.

    Make one with a class method. ``source`` is JSON, so a grammar can be hashed and sent.
    """

    source: str

    @classmethod
    def sequence(cls, *parts: Part) -> Grammar:
        """Return the grammar of ``parts`` in order; a string stands for itself.

        Raises:
            GrammarError: a part allows no text, or a ``Free`` has no string after it to end it.
        """
        parts = tuple(part for part in parts if part != "")
        for part, following in pairwise([*parts, ""]):
            if isinstance(part, OneOf) and not part.texts:
                raise GrammarError("OneOf needs at least one text")
            if isinstance(part, Free) and (part.max_tokens < 1 or not isinstance(following, str)):
                raise GrammarError("Free needs max_tokens >= 1, and a string or nothing after it")
        listed = [part if isinstance(part, str) else [type(part).__name__, *part] for part in parts]
        return cls(json.dumps({"parts": listed}))

    @classmethod
    def json(cls, schema: Schema) -> Grammar:
        """Return the grammar of the JSON values that are valid under ``schema``.

        Raises:
            GrammarError: the schema is no JSON object, or too large.
        """
        return cls(_dump_schemas({"schema": check_schema(schema)}))

    @classmethod
    def tool_calls(
        cls,
        tools: Tools,
        name: str | None = None,
        parallel: bool = True,
        or_json: Schema | None = None,
    ) -> Grammar:
        """Return the grammar of a reply that calls tools, with arguments that fit their schemas.

        Args:
            tools: in the shape of Chat Completions.
            name: call this tool, once; None: any.
            parallel: allow several calls, if the chat template can write them.
            or_json: the reply may be a JSON value of this schema instead.

        Raises:
            GrammarError: there is no such tool, or a schema is no JSON object or too large.
        """
        schemas = {
            tool["function"]["name"]: check_schema(tool["function"].get("parameters") or {})
            for tool in tools or ()
        }
        if not schemas:
            raise GrammarError("`tool_choice` demands a tool call, but there are no `tools`")
        if name is not None:
            if name not in schemas:
                raise GrammarError(
                    f"`tool_choice` names the tool {name!r:.80}, which is not among the `tools`: "
                    f"{', '.join(schemas):.400}"
                )
            schemas, parallel = {name: schemas[name]}, False
        alternative = {} if or_json is None else {"schema": check_schema(or_json)}
        return cls(_dump_schemas({"tools": schemas, "parallel": parallel, **alternative}))


class GrammarFields(NamedTuple):
    """What a ``Grammar`` was made of. ``tools`` has the schema of each tool's arguments."""

    parts: Sequence[Part] | None = None
    schema: Schema | None = None
    tools: Mapping[str, Schema] | None = None
    parallel: bool = False


def read_grammar(grammar: Grammar) -> GrammarFields:
    """Return what ``grammar`` was made of."""
    fields = json.loads(grammar.source)
    if "parts" in fields:
        fields["parts"] = [
            part if isinstance(part, str) else _PARTS[part[0]](*part[1:])
            for part in fields["parts"]
        ]
    return GrammarFields(**fields)


def can_constrain(model: object) -> bool:
    """Return whether ``model`` takes requests with a grammar."""
    return bool(getattr(model, "can_constrain", False))


def check_grammar(model: Any, grammar: Grammar) -> None:
    """Raise a ``GrammarError`` unless ``model`` can sample under ``grammar``."""
    if not can_constrain(model):
        raise GrammarError(
            f"{model.name} ({type(model).__name__}) has no constrained decoding. Use a model that "
            "transformers or vLLM loads"
        )
    model.check_grammar(grammar)


def chat_grammar(
    model: Any, response_format: Any, tools: Tools, tool_choice: Any, parallel: bool = True
) -> Grammar | None:
    """Return the checked grammar for these fields of a chat request; None if the reply is free.

    Raises:
        GrammarError: a field is malformed, or ``model`` cannot sample under the grammar.
    """
    schema = _read_response_format(response_format)
    match tool_choice:
        case None | "auto" | "none" if schema is None:
            return None
        case None | "auto" if tools:
            grammar = Grammar.tool_calls(tools, parallel=parallel, or_json=schema)
        case None | "auto" | "none":
            grammar = Grammar.json(schema or {})
        case "required":
            grammar = Grammar.tool_calls(tools, parallel=parallel)
        case {"type": "function", "function": {"name": str(name)}}:
            grammar = Grammar.tool_calls(tools, name)
        case {"allowed_tools": {"mode": "required", "tools": list(listed)}}:
            names = [_read_tool_name(entry) for entry in listed]
            allowed = [tool for tool in tools or () if _read_tool_name(tool) in names]
            grammar = Grammar.tool_calls(allowed, parallel=parallel)
        case _:
            raise GrammarError(
                f"`tool_choice` is {tool_choice!r:.80}. Allowed: auto, none, required, "
                '{"type": "function", "function": {"name": NAME}}, allowed_tools with mode required'
            )
    check_grammar(model, grammar)
    return grammar


def _read_tool_name(tool: Any) -> str | None:
    match tool:
        case {"function": {"name": str(name)}}:
            return name
    return None


def _read_response_format(response_format: Any) -> Schema | None:
    match response_format:
        case None | {"type": "text"}:
            return None
        case {"type": "json_object"}:
            return {"type": "object"}
        case {"type": "json_schema", "json_schema": {"schema": schema}}:
            return check_schema(schema)
    raise GrammarError(
        f"`response_format` is {response_format!r:.80}. Allowed types: text, json_object, and "
        "json_schema with `json_schema.schema`"
    )


def check_schema(schema: object) -> Schema:
    """Return ``schema``, unless llguidance would take long for it or overflow its stack."""
    if not isinstance(schema, Mapping):
        raise GrammarError(f"A JSON schema must be an object; got {schema!r:.80}")
    level: list[Any] = [dict(schema)]
    depth, references = 0, set()
    while level:
        for node in (node for node in level if isinstance(node, dict)):
            references.add(node["$ref"] if isinstance(node.get("$ref"), str) else "#")
            for names in (node.get("properties"), node.get("required")):
                if isinstance(names, dict | list) and len(names) > MAX_PROPERTIES:
                    raise GrammarError(
                        f"The JSON schema is too large: an object has {len(names):,} properties. "
                        f"Allowed: {MAX_PROPERTIES}"
                    )
        depth += 1
        if depth * len(references) > MAX_DEPTH:
            raise GrammarError(
                f"The JSON schema is too large: {len(references):,} targets of `$ref` times "
                f"{depth} levels. Allowed: {MAX_DEPTH:,}"
            )
        inner = (node.values() if isinstance(node, dict) else node for node in level)
        level = [child for nodes in inner for child in nodes if isinstance(child, dict | list)]
    return dict(schema)


def _dump_schemas(fields: Mapping[str, Any]) -> str:
    try:
        source = json.dumps(fields, allow_nan=False, ensure_ascii=False)
        source.encode()
    except (TypeError, ValueError, RecursionError) as error:
        raise GrammarError(f"The JSON schema is not valid JSON: {error}") from None
    if len(source) > MAX_SCHEMA_CHARS:
        raise GrammarError(
            f"The JSON schema is too large: {len(source):,} characters. "
            f"Allowed: {MAX_SCHEMA_CHARS:,}"
        )
    return source
