"""Reads an OpenAI-compatible server's answer: text, thoughts, tool calls, ending and usage."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from typing import Any

from pz_agents.models.chat.message import Message, ToolCall
from pz_agents.models.metering import Spending
from pz_agents.types import Finish

_ABORTED = ("abort", "aborted", "error", "cancelled", "insufficient_system_resource")
_REPLY_TAG = re.compile(r"</(action|answer)>")
_MEANS_ANY_MOVE = re.compile(r"(?:.*_)?(?:act|action|step|play|command|cmd|answer|submit|input)")
"""Names of tools and arguments that say nothing about the move."""


def is_aborted(choice: Any) -> bool:
    """Return whether the server gave up on a reply, so that its text is only a beginning."""
    return str(getattr(choice, "finish_reason", None)).lower() in _ABORTED


def read_finish(choice: Any) -> Finish:
    """Return whether a reply ended by itself or was cut at its longest."""
    reason = str(getattr(choice, "finish_reason", None))
    return "length" if "length" in reason or "max_tokens" in reason else "stop"


def read_reply(message: Any) -> tuple[str, str]:
    """Return a reply's text and the thoughts that the server tells beside it."""
    thought = getattr(message, "reasoning_content", None) or getattr(message, "reasoning", None)
    content = message.content or ""
    if not isinstance(content, str):  # parts, of which some are thoughts
        listed = content if isinstance(content, list) else [content]
        parts = [part for part in listed if isinstance(part, Mapping)]
        thought = thought or "".join(_text_in(part.get("thinking")) for part in parts)
        content = "".join(_text_in(part.get("text")) for part in parts)
    return content, str(thought or "")


def _text_in(value: Any) -> str:
    if isinstance(value, list):
        return "".join(_text_in(each.get("text")) for each in value if isinstance(each, Mapping))
    return value if isinstance(value, str) else ""


def restore_stop(choice: Any, text: str, stops: Sequence[str]) -> str:
    """Return the text with the stop text that ended it, which servers cut off.

    It is the one that the server names or, where it names none, the end of a tag that is open.
    """
    if read_finish(choice) == "length" or any(stop in text for stop in stops):
        return text
    for name in ("stop_reason", "matched_stop"):
        if (told := getattr(choice, name, None)) in stops:
            return text + str(told)
    opened = {
        text.rfind(stop.strip().replace("</", "<", 1)): stop
        for stop in stops
        if stop.strip().startswith("</")
    }
    last = max(opened, default=-1)
    return text + opened[last] if last >= 0 else text


def read_tool_calls(message: Any) -> tuple[ToolCall, ...]:
    """Return a reply's calls of functions, each with an id and with its arguments as JSON text."""
    listed = getattr(message, "tool_calls", None)
    calls = []
    for number, call in enumerate(listed if isinstance(listed, list) else ()):
        function = getattr(call, "function", None)
        if name := getattr(function, "name", None):
            arguments = getattr(function, "arguments", None) or "{}"
            text = arguments if isinstance(arguments, str) else json.dumps(arguments)
            calls.append(ToolCall(str(getattr(call, "id", "") or f"call_{number}"), name, text))
    return tuple(calls)


def write_as_command(text: str, call: ToolCall, messages: Sequence[Message]) -> str:
    """Return the reply ``text`` with a tool call as its move, unless it has a move already.

    ``act(command="go north")`` and ``go(direction="north")`` both become ``go north``, inside the
    tag that ``messages`` ask for.
    """
    if _REPLY_TAG.search(text):
        return text
    try:
        arguments = json.loads(call.arguments)
    except (ValueError, RecursionError):
        arguments = call.arguments
    named = arguments if isinstance(arguments, dict) else {"": arguments}
    words = [value for name, value in named.items() if _MEANS_ANY_MOVE.fullmatch(name)][:1]
    if not words:
        verb = [] if _MEANS_ANY_MOVE.fullmatch(call.name) else [call.name.replace("_", " ")]
        words = [*verb, *named.values()]
    command = " ".join(map(str, words))
    if tags := _REPLY_TAG.findall(" ".join(str(each.get("content")) for each in messages)):
        command = f"<{tags[0]}>{command}</{tags[0]}>"
    return f"{text}\n{command}".strip()


def read_usage(answer: Any) -> Spending:
    """Return what an answer says that it took; 0 for each count that it does not tell."""

    def count(*path: str) -> int:
        value = getattr(answer, "usage", None)
        for name in path:
            value = getattr(value, name, None)
        return value if isinstance(value, int) and value > 0 else 0

    read = count("prompt_tokens")
    # Some servers count thoughts in the total alone.
    sampled = max(count("completion_tokens"), count("total_tokens") - read if read else 0)
    cached = count("prompt_tokens_details", "cached_tokens") or count("prompt_cache_hit_tokens")
    reasoning = count("completion_tokens_details", "reasoning_tokens")
    return Spending(read, sampled, min(cached, read), min(reasoning, sampled), requests=1)
