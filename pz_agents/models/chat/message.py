"""One message of a chat, and the tools that a chat offers; both have OpenAI's shapes."""

import json
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

Message = Mapping[str, Any]
"""``role`` and ``content``. A reply may have ``tool_calls``, and the role ``tool`` a
``tool_call_id``."""

Tools = Sequence[Mapping[str, Any]] | None
"""The schema of each tool: ``{"type": "function", "function": {"name": ..., ...}}``."""


class ToolCall(NamedTuple):
    """A model's call of a tool. ``arguments`` is JSON text; a server's may be malformed."""

    id: str
    name: str
    arguments: str

    def to_json(self) -> dict[str, Any]:
        """Return the call as an entry of a message's ``tool_calls``."""
        function = {"name": self.name, "arguments": self.arguments}
        return {"id": self.id, "type": "function", "function": function}


def dump_arguments(arguments: Any) -> str:
    """Return a call's arguments as JSON text. Only lone surrogates are escaped."""
    return json.dumps(arguments, ensure_ascii=False).encode(errors="backslashreplace").decode()


class ParsedReply(NamedTuple):
    """A model's reply as text and tool calls."""

    content: str
    tool_calls: tuple[ToolCall, ...] = ()

    def to_message(self) -> dict[str, Any]:
        """Return the reply as a message of its chat."""
        calls = [call.to_json() for call in self.tool_calls]
        message = {"role": "assistant", "content": self.content}
        return {**message, "tool_calls": calls} if calls else message
