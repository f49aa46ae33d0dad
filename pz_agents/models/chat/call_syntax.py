"""The grammar of tool calls as a chat template writes them.

The syntax is found by rendering calls with marker words; no template is known by name. Arguments
are either one JSON object, or keys and values with the template's own text between them. All text
here is folded (see ``lark``).
"""

import json
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from pz_agents.errors import ModelError
from pz_agents.models.chat.lark import ANY_TEXT, Rules
from pz_agents.models.chat.message import ParsedReply, ToolCall
from pz_agents.models.chat.reply_writer import ReplyWriter
from pz_agents.models.grammar import GrammarError, OneOf, Part, Schema

_NAME, _TEXT = "pzTool", "pzText"
_NUMBERS = {"pzKeyA": 70001, "pzKeyB": 70002}
_AS_JSON = re.compile(r'\{\s*"pzKeyA":\s*70001,\s*"pzKeyB":\s*70002\s*\}')
_AS_PAIRS = re.compile("(.*)pzKeyA(.*)70001(.*)pzKeyB.*70002(.*)", re.DOTALL)
_JSON_LEXEME = re.compile(r'"[^"]*"|[:,] |.', re.DOTALL)


class CallSyntax:
    """How one chat template writes tool calls.

    A reply is ``opening``, then calls with a separator between them, then ``closing``.

    Args:
        replies: writes replies as the template does.
        fold: folds the special tokens of a text.
    """

    def __init__(self, replies: ReplyWriter, fold: Callable[[str], str]) -> None:
        self._replies, self._fold = replies, fold
        self._separator: str | None = None
        before, _, after = self._write_reply(_NUMBERS).partition(_NAME)
        start, self.closing = before.removeprefix(fold(replies.opening)), after[-1:]
        with suppress(ModelError, ValueError):  # the template writes only one call
            _, between, _ = self._write_reply(_NUMBERS, count=2).split(_NAME)
            length = len(_common_start(after, between))
            start = _common_start(before[::-1], between[length:][::-1])[::-1].lstrip()
            self._separator, self.closing = between[length:].removesuffix(start), after[length:]
        self.opening = before.removesuffix(start)
        self._call = self._write_call(_NUMBERS)
        self._text_call = self._write_call({"pzKeyA": _TEXT})
        self._empty_call = self._write_call({})

    def calls(self, rules: Rules, tools: Mapping[str, Schema], parallel: bool) -> str:
        """Return the expression for a call of one of ``tools``, or with ``parallel`` several."""
        write = self._json_call if _AS_JSON.search(self._call) else self._pairs_call
        call = rules.either(*(write(rules, name, schema) for name, schema in tools.items()))
        if parallel and self._separator is not None:
            return f"{call} ({rules.sequence(self._separator)} {call})*"
        return call

    def _json_call(self, rules: Rules, name: str, schema: Schema) -> str:
        before, after = (text.replace(_NAME, name) for text in _AS_JSON.split(self._call, 1))
        # A call that is bare JSON needs JSON's lexemes, or the lexer would rule out a JSON answer.
        lexemes = _JSON_LEXEME.findall(before) if before.startswith("{") else [before]
        arguments = rules.json(schema)
        return " ".join([*map(rules.sequence, lexemes), arguments, rules.sequence(after)])

    def _pairs_call(self, rules: Rules, name: str, schema: Schema) -> str:
        found = _AS_PAIRS.fullmatch(self._call)
        if found is None:
            raise GrammarError("This chat template's tool calls cannot be forced; use `auto`")
        before, assign, between, after = found.groups()
        text_assign, _, text_after = self._text_call.partition("pzKeyA")[2].partition(_TEXT)
        end = _common_start(between, after)
        text_end = text_after.removesuffix(after) + end
        definitions = {key: schema[key] for key in ("$defs", "definitions") if key in schema}

        def write_pair(key: str, value: Any) -> str:
            value = value if isinstance(value, dict) else {}
            if text := _text_part(value, definitions):
                return rules.sequence(OneOf([key]), text_assign, text, text_end)
            written = rules.json({**definitions, **value})
            return f"{rules.sequence(OneOf([key]), assign)} {written} {rules.sequence(end)}"

        # From the last key back: `first` begins with any key that no required one precedes.
        first: list[str] = []
        rest, is_optional = rules.sequence(after.removeprefix(end)), True
        separator = rules.sequence(between.removeprefix(end))
        for key, value in reversed(schema.get("properties", {}).items()):
            pair, is_required = write_pair(key, value), key in schema.get("required", ())
            first = [f"{pair} {rest}", *([] if is_required else first)]
            rest = rules.either(f"({separator} {pair}){'' if is_required else '?'} {rest}")
            is_optional &= not is_required
        calls = [rules.sequence(self._empty_call.replace(_NAME, name))] if is_optional else []
        if first:
            calls.append(f"{rules.sequence(before.replace(_NAME, name))} {rules.either(*first)}")
        return rules.either(*calls)

    def _write_call(self, arguments: Mapping[str, Any]) -> str:
        return self._write_reply(arguments).removeprefix(self.opening).removesuffix(self.closing)

    def _write_reply(self, arguments: Mapping[str, Any], count: int = 1) -> str:
        calls = (ToolCall("call00001", _NAME, json.dumps(arguments)),) * count
        return self._fold(self._replies.write_after_prompt(ParsedReply("", calls).to_message()))


def _common_start(first: str, second: str) -> str:
    while not second.startswith(first):
        first = first[:-1]
    return first


def _text_part(schema: Schema, definitions: Mapping[str, Any]) -> Part | None:
    """Return the part for a value that may be a string; None if it may not."""
    for option in schema.get("anyOf", [schema]):
        if not isinstance(option, dict):
            continue
        section, _, name = option.get("$ref", "").removeprefix("#/").partition("/")
        option = definitions.get(section, {}).get(name, option)
        values = [option["const"]] if "const" in option else option.get("enum", ())
        if texts := [value for value in values if isinstance(value, str)]:
            return OneOf(texts)
        if "string" in option.get("type", ()):
            return ANY_TEXT
    return None
