"""Tool calls in a chat template: tools and results to token ids, sampled ids to calls.

The template writes tools and results. TRL and transformers parse a reply; pz has no parser of its
own. A result's ids follow the sampled ids of its call, which are never rendered again.
"""

import hashlib
import json
from collections.abc import Sequence
from functools import cached_property
from itertools import takewhile
from typing import Any, Protocol

import numpy as np

from pz_agents.errors import WrongModelError
from pz_agents.models.chat.message import Message, ParsedReply, ToolCall, Tools, dump_arguments
from pz_agents.models.chat.reply_writer import GuardedTemplate, ReplyWriter
from pz_agents.types import Ids
from pz_envs.errors import require

_WORD = "pzArgument"
_QUESTION: Message = {"role": "user", "content": "?"}
_ADVICE = "Give the model another template, e.g. --model 'MODEL?chat_template=qwen2_5'"


class EncodingTemplate(GuardedTemplate, Protocol):
    """What a ``ToolFormat`` uses of a ``ChatTemplate``."""

    def encode(self, text: str) -> Ids:
        """Return the ids of guarded ``text``."""

    def encode_after(self, before: str, text: str) -> Ids:
        """Return the ids of ``text`` where it follows the ids of ``before``."""


class ToolFormat:
    """How one model is shown tools, and how it calls them.

    Args:
        tokenizer: of Hugging Face; it is given TRL's response parser if it has none.
        template: its chat template.
        replies: writes replies as the template does.
    """

    def __init__(self, tokenizer: Any, template: EncodingTemplate, replies: ReplyWriter) -> None:
        self._tokenizer, self._template, self._replies = tokenizer, template, replies

    def check(self) -> None:
        """Raise a ``WrongModelError`` unless tools are rendered and calls can be parsed."""
        if self._problem:
            raise WrongModelError(
                f"The chat template in {self._template.name} {self._problem}. {_ADVICE}"
            )

    @cached_property
    def _problem(self) -> str:
        require("trl", "pz-agents[train]")
        from trl.chat_template_utils import add_response_schema, supports_tool_calling

        parameters = {"type": "object", "properties": {"key": {"type": "string"}}}
        function = {"name": _WORD, "description": "A tool.", "parameters": parameters}
        tools = [{"type": "function", "function": function}]
        if _WORD not in self._template.write_guarded([_QUESTION], tools=tools):
            return "leaves out the `tools`, so the model would never see them"
        if not supports_tool_calling(self._tokenizer):
            return "leaves out tool calls or their results"
        names = ("response_template", "response_schema")
        if not any(getattr(self._tokenizer, name, None) for name in names):
            try:
                add_response_schema(self._tokenizer)
            except ValueError:
                return "has no parser of tool calls, in its tokenizer or in TRL"
        return ""

    def render(self, messages: Sequence[Message], tools: Tools) -> Ids:
        """Return the ids of a whole chat with its ``tools``, and the generation prompt."""
        self.check()
        prepared = list(map(self._replies.prepare, messages))
        schemas = self._template.guard_all(tools) if tools else None
        text = self._template.write_guarded(prepared, prompt=True, tools=schemas)
        return self._template.encode(text)

    def render_results(self, messages: Sequence[Message]) -> Ids:
        """Return the ids that follow a sampled call; ``messages`` begin with its results.

        They are cut from a chat with stand-in calls, after the mark at which the model stops.
        """
        self.check()
        results = takewhile(lambda message: message["role"] == "tool", messages)
        arguments = json.dumps({"key": _WORD})
        calls = [
            ToolCall(result.get("tool_call_id", ""), result.get("name", "tool"), arguments)
            for result in results
        ]
        reply = self._replies.prepare(ParsedReply("", tuple(calls)).to_message())
        ending = self._replies.write([_QUESTION], reply).reply.rpartition(_WORD)[2]
        chat = [_QUESTION, reply, *map(self._replies.prepare, messages)]
        _, found, after = self._template.write_guarded(chat, prompt=True).partition(_WORD + ending)
        if not found:
            raise WrongModelError(
                f"The chat template in {self._template.name} rewrites a tool call once its result "
                f"follows. {_ADVICE}"
            )
        return self._template.encode_after(ending, after)

    def parse(self, prompt_ids: Ids, token_ids: Ids, tools: Tools) -> ParsedReply | None:
        """Return a reply's tool calls and the text beside them; None if no call can be parsed."""
        self.check()
        from trl.chat_template_utils import parse_response

        parsed = parse_response(
            self._tokenizer, token_ids.tolist(), prefix=prompt_ids.tolist(), tools=tools
        )
        # Equal samples get equal ids, since some templates render them. Mistral's want 9 letters.
        digest = hashlib.sha256(np.concatenate([prompt_ids, token_ids]).tobytes()).hexdigest()
        functions = [call.get("function", call) for call in parsed.get("tool_calls") or ()]
        if not functions or not all(isinstance(call["arguments"], dict) for call in functions):
            return None
        calls = tuple(
            ToolCall(f"{digest[:7]}{number:02d}", call["name"], dump_arguments(call["arguments"]))
            for number, call in enumerate(functions)
        )
        return ParsedReply(parsed["content"], calls)
