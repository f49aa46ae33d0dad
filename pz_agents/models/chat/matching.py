"""Compiles grammars for one tokenizer, and finds the tokens that they allow, with llguidance.

vLLM gets the same Lark text and uses llguidance too, so all backends have the same masks.
"""

import json
import re
from collections.abc import Sequence
from functools import cached_property, lru_cache
from typing import Any, NamedTuple

import numpy as np
from llguidance import LLMatcher, LLParserLimits
from llguidance.hf import from_tokenizer

from pz_agents.models._token_masks import compress_mask
from pz_agents.models.chat.call_syntax import CallSyntax
from pz_agents.models.chat.json_schemas import normalize_parameters, normalize_schema
from pz_agents.models.chat.lark import ANY_TEXT, Rules, SpecialTokens
from pz_agents.models.chat.reply_writer import ReplyWriter, read_prompt_end
from pz_agents.models.chat.tool_calls import ToolFormat
from pz_agents.models.grammar import Grammar, GrammarError, GrammarFields, Part, read_grammar
from pz_agents.types import Ids
from pz_envs._thoughts import THOUGHT_TAGS

_REMEMBERED = 256
"""Most compiled grammars that are kept."""


class Matcher:
    """Follows one reply through its grammar."""

    def __init__(self, start: LLMatcher) -> None:
        self._matcher, self._count = start.deep_copy(), 0

    def allowed_next(self, tokens: Sequence[int]) -> Ids:
        """Return the sorted ids that may follow ``tokens``; none once the reply is complete.

        ``tokens`` must begin with those of the last call.
        """
        for token in tokens[self._count :]:
            self.consume(token)
        bits = np.unpackbits(np.frombuffer(self.bitmask(), np.uint8), bitorder="little")
        return np.flatnonzero(bits.view(np.bool_)).astype(np.int32)

    def bitmask(self) -> bytes:
        """Return one bit for each token that may come next; empty once the reply is complete."""
        bits = b"" if self._matcher.is_stopped() else self._matcher.compute_bitmask()
        _check(self._matcher, "Constrained decoding failed")
        return bits

    def consume(self, token: int) -> None:
        """Go past the reply's next token."""
        self._count += 1
        if not self._matcher.is_stopped():
            self._matcher.consume_token(token)
        _check(self._matcher, "Constrained decoding failed")


class CompiledGrammar(NamedTuple):
    """A grammar for one tokenizer.

    lark: its text. start: llguidance's state before the first token; it is only ever copied.
    is_structured: a reply is JSON or tool calls, perhaps after a thought.
    """

    lark: str
    start: LLMatcher
    is_structured: bool

    def matcher(self) -> Matcher:
        """Return the matcher for a new reply."""
        return Matcher(self.start)

    def masks_along(self, reply: Ids) -> tuple[bytes, ...]:
        """Return the token mask at each position of ``reply``."""
        matcher, masks = self.matcher(), []
        for token in reply.tolist():
            masks.append(compress_mask(matcher.bitmask()))
            matcher.consume(token)
        return tuple(masks)


class GrammarCompiler:
    """Compiles grammars for one tokenizer and its chat template.

    Args:
        tokenizer: of Hugging Face.
        replies: writes replies as the template does.
        tool_format: parses the template's tool calls.
        end: the token that ends a reply.

    Attributes:
        compile: returns a grammar's ``CompiledGrammar``, or raises ``GrammarError``.
    """

    def __init__(
        self, tokenizer: Any, replies: ReplyWriter, tool_format: ToolFormat, end: int
    ) -> None:
        self._replies, self._tool_format, self._end = replies, tool_format, end
        try:
            self._vocabulary = from_tokenizer(tokenizer, eos_token=self._end)
        except ValueError as error:
            raise GrammarError(f"Constrained decoding cannot use this tokenizer: {error}") from None
        added = tokenizer.added_tokens_decoder.items()
        self._tokens = SpecialTokens(
            {word.content: id_ for id_, word in added if self._vocabulary.is_special_token(id_)}
        )
        self.compile = lru_cache(_REMEMBERED)(self._compile)

    def _compile(self, grammar: Grammar) -> CompiledGrammar:
        fields, rules = read_grammar(grammar), Rules(self._tokens)
        if fields.parts is None:
            reply = self._write_structured(rules, fields)
        else:
            reply = rules.sequence(*self._follow_prompt(fields.parts))
        # The end is part of the grammar, since vLLM would take the tokenizer's end of text.
        lark = rules.write(f"{reply} <[{self._end}]>")
        start = self._start(lark, "The JSON schema" if fields.parts is None else "The grammar")
        return CompiledGrammar(lark, start, is_structured=fields.parts is None)

    def _start(self, source: str, subject: str) -> LLMatcher:
        limits = LLParserLimits(verbose_errors=False)
        start = LLMatcher(self._vocabulary, source, log_level=0, limits=limits)
        trial = start.deep_copy()
        trial.compute_bitmask()
        _check(trial, f"{subject} is not supported by constrained decoding")
        return start

    def _write_structured(self, rules: Rules, fields: GrammarFields) -> str:
        options = []
        if fields.schema is not None:
            opening = rules.sequence(*self._allow_thought(self._replies.opening))
            options.append(f"{opening} {rules.json(normalize_schema(fields.schema))}")
        if fields.tools is not None:
            tools = {name: normalize_parameters(schema) for name, schema in fields.tools.items()}
            for name, schema in tools.items():
                source = json.dumps({"grammars": [{"json_schema": schema}]})
                self._start(source, f"The JSON schema of the tool `{name:.80}`")
            syntax = self._call_syntax
            opening = rules.sequence(*self._allow_thought(syntax.opening))
            closing = rules.sequence(syntax.closing).removesuffix(f"<[{self._end}]>")
            calls = syntax.calls(rules, tools, fields.parallel)
            options.append(f"{opening} {calls} {closing}")
        return rules.either(*options)

    @cached_property
    def _call_syntax(self) -> CallSyntax:
        self._tool_format.check()
        return CallSyntax(self._replies, self._tokens.fold)

    def _allow_thought(self, opening: str) -> list[Part]:
        """Return what a template writes before an answer, with free text in its empty thought."""
        fold = self._tokens.fold
        for closer in map(fold, THOUGHT_TAGS.values()):
            before, found, after = fold(opening).partition(closer)
            if found:
                return [before.rstrip(), ANY_TEXT, closer + after]
        return [opening]

    def _follow_prompt(self, parts: Sequence[Part]) -> list[Part]:
        """Return ``parts`` as they follow the generation prompt, which may open a thought."""
        if not (parts and isinstance(parts[0], str) and parts[0].startswith("<think>")):
            return [self._replies.opening, *parts]
        opener = read_prompt_end(self._replies.prompt).opener
        if not opener:
            return list(parts)
        return [
            part.replace("</think>", THOUGHT_TAGS[opener]) if isinstance(part, str) else part
            for part in (parts[0].removeprefix("<think>").lstrip(), *parts[1:])
        ]


def _check(matcher: LLMatcher, problem: str) -> None:
    """Raise a ``GrammarError`` with llguidance's reason, less its excerpt of the Lark text."""
    if matcher.is_error():
        reason = re.split(r"\n\s*\d+ \||\n<", matcher.get_error())[0]
        reason = re.sub(r"^at \d+\(\d+\): ", "", " ".join(reason.split()))
        reason = reason.replace("NoExtensionBias", "no token can continue a valid reply")
        raise GrammarError(f"{problem}: {reason:.400}")
