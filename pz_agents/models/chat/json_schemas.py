"""Rewrites a JSON schema for llguidance, in one pass over all its nodes.

The result has only keywords that constrain, in the spelling of draft 2020-12. References, ``allOf``
and what stands beside a union are merged, so that one node says all about its value. Then numbers
get a greatest length, and objects lose the properties that no caller would read.
"""

import json
import re
from collections.abc import Iterator
from functools import cache
from typing import Any
from urllib.parse import unquote

from llguidance import LLMatcher, LLTokenizer

from pz_agents.models.grammar import GrammarError, Schema, check_schema
from pz_envs._records.splits import warn_once

Node = dict[str, Any]

_BOUNDS = ("minimum", "exclusiveMinimum", "maximum", "exclusiveMaximum")
_INDEPENDENT = frozenset(
    (
        *("type", "enum", "const", "pattern", "format", "multipleOf", *_BOUNDS, "uniqueItems"),
        *("minLength", "maxLength", "minItems", "maxItems", "minProperties", "maxProperties"),
    )
)
"""Keywords that hold no schema, and mean the same whatever stands beside them."""
_KEYWORDS = _INDEPENDENT | {
    *("$ref", "allOf", "anyOf", "oneOf", "discriminator", "not", "if", "then", "else"),
    *("properties", "required", "additionalProperties", "patternProperties", "propertyNames"),
    *("dependencies", "dependentRequired", "dependentSchemas", "unevaluatedProperties"),
    *("items", "prefixItems", "additionalItems", "unevaluatedItems", "contains"),
    *("minContains", "maxContains", "$dynamicRef", "$recursiveRef"),
}
"""All that constrains a value. llguidance refuses by name those that it lacks."""
_TYPES = ("null", "boolean", "number", "string", "array", "object")

_USUAL_BOUND, _LARGEST_BOUND = 10**18, 9 * 10**18
_STEP = 1e-9
"""Every number is a multiple of this, which limits its decimals. llguidance has no finer step."""

_TIME_LENGTHS = {"date-time": 35, "time": 24, "duration": 32}
"""Formats whose digits might never end, with their most characters."""
_FORMATS = {*_TIME_LENGTHS, "date", "email", "hostname", "ipv4", "ipv6", "uuid", "uri"}
"""Those that llguidance knows. Any other format only annotates."""
_LOOK_AROUND = re.compile(r"\(\?<?[=!]")
_MOST_NODES = 100_000


def normalize_schema(schema: Schema) -> Schema:
    """Return the schema that replies are sampled under.

    One that is malformed, cannot be merged or would grow too large stays as it is: llguidance takes
    it or says why not.
    """
    try:
        return check_schema(_Normalizer(schema).run())
    except GrammarError, TypeError, ValueError, LookupError, AttributeError, RecursionError:
        return schema


def normalize_parameters(schema: Schema) -> Schema:
    """Return the schema of a tool's arguments; a tool that names none takes none."""
    if not any(schema[key] for key in _KEYWORDS.intersection(schema) - {"type"}):
        schema = {"additionalProperties": False}
    return normalize_schema({**schema, "type": "object"})


class _Normalizer:
    """The pass over one schema. What is referred to becomes a definition, so recursion ends."""

    def __init__(self, root: Schema) -> None:
        self._root = root
        self._names: dict[str, str] = {}
        self._waiting: list[tuple[str, Node]] = []
        self._visited = 0

    def run(self) -> Node:
        root, definitions = self._rewrite(self._root), {}
        while self._waiting:
            name, node = self._waiting.pop()
            definitions[name] = self._rewrite(node)
        return {**root, "$defs": definitions} if definitions else root

    def _visit(self, node: Any) -> Any:
        """Return what stands in the place of an inner ``node``."""
        self._count_node()
        if node is False or (node := _drop_annotations(node)).get("not") == {}:
            return False
        if node and "$ref" not in node and "allOf" not in node:
            return self._rewrite(node)
        if (key := json.dumps(node)) not in self._names:
            self._names[key] = str(len(self._names))
            self._waiting.append((self._names[key], node))
        return {"$ref": f"#/$defs/{self._names[key]}"}

    def _rewrite(self, given: Any) -> Node:
        node = self._merge(given)
        if not node:
            return {"anyOf": [self._rewrite({"type": kind}) for kind in _TYPES]}
        if "anyOf" in node or "oneOf" in node:
            return self._rewrite_union(node)
        node.pop("discriminator", None)
        if node.get("type") is None and not {"enum", "const"} & node.keys():
            node["type"] = "object" if node.get("properties") else list(_TYPES)
        kinds = node.get("type", ())
        kinds = [kinds] if isinstance(kinds, str) else kinds
        if "object" in kinds or "properties" in node:
            self._close_object(node)
        if "array" in kinds:
            self._rewrite_array(node)
        _rewrite_format(node)
        if {"number", "integer"}.intersection(kinds) and not {"enum", "const"} & node.keys():
            _bound_number(node, has_decimals="number" in kinds)
        return node

    def _merge(self, given: Any) -> Node:
        """Return one node for ``given``, its references and its ``allOf``.

        Raises:
            ValueError: two of them describe the same items or further properties differently.
        """
        merged: Node = {}
        parts = list(self._list_parts(given, set()))
        for part in parts:
            for key, value in part.items():
                if key not in merged or merged[key] == value:
                    merged[key] = value
                elif key == "required":
                    merged[key] = list(dict.fromkeys([*merged[key], *value]))
                elif key == "properties":
                    shared = {
                        n: {"allOf": [v, value[n]]} for n, v in merged[key].items() if n in value
                    }
                    merged[key] = {**merged[key], **value, **shared}
                elif key in _INDEPENDENT:
                    merged.setdefault("allOf", []).append({key: value})
                else:
                    raise ValueError(f"`{key}` cannot be merged")
        for part in parts:
            is_strict = part.get("additionalProperties", True) not in (True, {})
            if is_strict and len(part.get("properties", ())) < len(merged.get("properties", ())):
                raise ValueError("`additionalProperties` cannot be merged")
        return merged

    def _list_parts(self, given: Any, seen: set[str]) -> Iterator[Node]:
        node = _drop_annotations(given)
        reference, members = node.pop("$ref", None), node.pop("allOf", ())
        if reference is not None:
            if reference in seen:
                raise ValueError("the schema is only a reference to itself")
            yield from self._list_parts(self._resolve(reference), seen | {reference})
        for member in members:
            yield from self._list_parts(member, seen)
        self._count_node()
        yield node

    def _count_node(self) -> None:
        self._visited += 1
        if self._visited > _MOST_NODES:
            raise ValueError("the schema grows too large")

    def _resolve(self, reference: str) -> Any:
        start, *path = unquote(reference).split("/")
        if start != "#":
            raise ValueError("the reference is no JSON pointer")
        node: Any = self._root
        for step in path:
            key = step.replace("~1", "/").replace("~0", "~")
            node = node[int(key) if isinstance(node, list) else key]
        return node

    def _rewrite_union(self, node: Node) -> Node:
        """Return a union whose options each have their tag, and what stands beside the union."""
        options = node.pop("oneOf" if "oneOf" in node else "anyOf")
        named = node.pop("discriminator", {})
        tags = [named] if isinstance(named, str) else [named["propertyName"]] if named else []
        merged = (self._merge(option) for option in options if option)
        objects: list[Node] = [part["properties"] for part in merged if part.get("properties")]
        if not tags and len(objects) > 1:
            tags = [key for key in objects[0] if all(_is_constant(o.get(key)) for o in objects)]
        if tags:
            node["required"] = list(dict.fromkeys([*tags, *node.get("required", ())]))
        beside = [
            {"allOf": [node, option]} if node and option is not False else option
            for option in options
        ]
        return {"anyOf": list(map(self._visit, beside))}

    def _close_object(self, node: Node) -> None:
        others = node.pop("additionalProperties", node.pop("unevaluatedProperties", None))
        value = {} if others is None else others
        if "propertyNames" in node and not node.keys() & {"properties", "patternProperties"}:
            others = False if self._list_names(node, value) else others
        properties = dict(node.get("properties", {}))
        is_listed = len(properties) >= max(node.get("minProperties", 1), 1)
        if others is None and (is_listed or node.get("patternProperties")):
            others = False
        if not node.get("patternProperties"):
            properties |= {key: value for key in node.get("required", ()) if key not in properties}
        elif not properties.keys() >= set(node.get("required", ())):
            others = value
        node["properties"] = properties
        for key in ("properties", "patternProperties"):
            node[key] = {name: self._visit(inner) for name, inner in node.get(key, {}).items()}
        node["additionalProperties"] = self._visit(value if others is None else others)

    def _list_names(self, node: Node, value: Any) -> bool:
        """Write ``propertyNames`` with other keywords; return whether it leaves no other names."""
        names = self._merge(node["propertyNames"])
        names.pop("type", None)
        if "const" in names or "enum" in names:
            node["properties"] = dict.fromkeys(
                map(str, names.get("enum") or [names["const"]]), value
            )
        elif pattern := _write_pattern(names):
            node["patternProperties"] = {pattern: value}
        elif names.keys() - {"format"}:
            return False
        del node["propertyNames"]
        return "properties" in node or "patternProperties" in node

    def _rewrite_array(self, node: Node) -> None:
        further = node.pop("additionalItems", {})
        if isinstance(node.get("items"), list):  # a tuple of draft 7
            node["prefixItems"], node["items"] = node["items"], further
        if "prefixItems" in node:
            node["prefixItems"] = list(map(self._visit, node["prefixItems"]))
        node["items"] = self._visit(node.get("items", {}))
        if node.pop("uniqueItems", False):
            warn_once("constrained decoding cannot keep `uniqueItems`: a reply may repeat an item")


def _drop_annotations(node: Any) -> Node:
    return {} if node is True else {key: value for key, value in node.items() if key in _KEYWORDS}


def _is_constant(node: Any) -> bool:
    return isinstance(node, dict) and ("const" in node or len(node.get("enum", ())) == 1)


def _write_pattern(names: Node) -> str:
    """Return the pattern of the strings that ``names`` allows; empty if there is no simple one."""
    if names.keys() - {"format"} == {"pattern"}:
        return str(names["pattern"])
    if names and names.keys() <= {"minLength", "maxLength"}:
        return f"^.{{{names.get('minLength', 0)},{names.get('maxLength', '')}}}$"
    return _write_uuid(str(names.get("format"))) if len(names) == 1 else ""


def _write_uuid(name: str) -> str:
    """Return the pattern of a format such as ``uuid4``; empty for all other formats."""
    if not re.fullmatch(r"uuid\d?", name):
        return ""
    return f"^x{{8}}-x{{4}}-{name[4:] or 4}x{{3}}-[89ab]x{{3}}-x{{12}}$".replace("x", "[0-9a-f]")


def _rewrite_format(node: Node) -> None:
    name = node.get("format")
    if name in _FORMATS:
        if _LOOK_AROUND.search(node.get("pattern", "")):  # zod spells the format out so
            del node["pattern"]
        if name in _TIME_LENGTHS:
            node.setdefault("maxLength", _TIME_LENGTHS[name])
    elif name is not None:
        del node["format"]
        if pattern := _write_uuid(name):
            node.setdefault("pattern", pattern)


def _bound_number(node: Node, *, has_decimals: bool) -> None:
    bound = _LARGEST_BOUND if node.keys() & _BOUNDS else _USUAL_BOUND
    node["minimum"] = max(node.get("minimum", -bound), -bound)
    node["maximum"] = min(node.get("maximum", bound), bound)
    least, most = (
        [node[key] for key in keys if not isinstance(node.get(key, False), bool)]
        for keys in (_BOUNDS[:2], _BOUNDS[2:])
    )
    if not has_decimals or "multipleOf" in node or min(most) - max(least) < 100 * _STEP:
        return
    # llguidance lets an excluded whole number through if both bounds have its whole part.
    if max(least) % 1 == 0 and "exclusiveMinimum" in node and min(most) < max(least) + 1:
        node["minimum"] = max(least) + _STEP
    if min(most) % 1 == 0 and "exclusiveMaximum" in node and max(least) > min(most) - 1:
        node["maximum"] = min(most) - _STEP
    if max(least) >= 0 or _has_negative_multiples():
        node["multipleOf"] = _STEP
    else:
        signs = [{"minimum": 0, "multipleOf": _STEP}, {"exclusiveMaximum": 0}]
        node["allOf"] = [*node.get("allOf", ()), {"anyOf": signs}]


@cache
def _has_negative_multiples() -> bool:
    """Return whether ``multipleOf`` allows a minus sign; in llguidance 1.7, vLLM's, it does not."""
    grammar = LLMatcher.grammar_from_json_schema({"type": "number", "multipleOf": 0.5})
    return LLMatcher(LLTokenizer("byte"), grammar, log_level=0).validate_tokens([*b"-1"]) == 2
