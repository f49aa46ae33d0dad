"""The Chat Completions side of ``responses`` and ``messages``, which translate other APIs to it."""

from collections.abc import Callable, Collection, Mapping
from typing import Any, NamedTuple

from pz_agents.models.chat.message import ToolCall
from pz_agents.models.openai import replies
from pz_agents.models.prices import Spending
from pz_agents.serving.api import ApiError

Json = dict[str, Any]


class ChatReply(NamedTuple):
    """The first choice of a chat answer. What a server has left out is empty or 0."""

    text: str
    thought: str
    refusal: str
    calls: tuple[ToolCall, ...]
    finish: str
    stop_text: str | None
    log_probs: list[Json]
    usage: Spending


def read_reply(answer: Mapping[str, Any]) -> ChatReply:
    """Return the reply in a whole answer of Chat Completions."""
    choice = answer["choices"][0]
    message, stop_text = choice["message"], choice.get("stop_reason")
    return ChatReply(
        *replies.read_reply(message),
        refusal=message.get("refusal") or "",
        calls=replies.read_tool_calls(message),
        finish=choice.get("finish_reason") or "stop",
        stop_text=stop_text if isinstance(stop_text, str) else None,
        log_probs=(choice.get("logprobs") or {}).get("content") or [],
        usage=replies.read_usage(answer),
    )


def copy_fields(
    body: Mapping[str, Any], dropped: Collection[str], refused: Collection[str]
) -> Json:
    """Return the fields of ``body`` that are neither null nor ``dropped``.

    Raises:
        ApiError: one of the ``refused`` fields asks for something.
    """
    if name := next(filter(body.get, refused), None):
        raise ApiError(f"`{name}` is not supported here; leave it out", param=name)
    return {
        name: value
        for name, value in body.items()
        if value is not None and name not in dropped and name not in refused
    }


def finish_body(chat: Json, **fields: Any) -> Json:
    """Return a chat body with those ``fields`` that are not None.

    Without tools it loses their options, which Chat Completions refuses then.
    """
    chat = chat | without_nulls(**fields)
    if not chat.get("tools") and chat.get("tool_choice") in (None, "auto", "none"):
        return copy_fields(chat, ("tools", "tool_choice", "parallel_tool_calls"), ())
    return chat


def without_nulls(**fields: Any) -> Json:
    """Return the ``fields`` that are not None."""
    return {name: value for name, value in fields.items() if value is not None}


def chat_tool(tool: Mapping[str, Any], parameters: Any) -> Json:
    """Return a function tool. Its keys have one order, since chat templates write them out."""
    function = without_nulls(
        name=tool["name"],
        description=tool.get("description"),
        parameters=parameters,
        strict=tool.get("strict") or None,
    )
    return {"type": "function", "function": function}


def chat_content(content: Any, where: str, read_part: Callable[[Any, str], Json]) -> Any:
    """Return a message's content: one string if it is all text, else a list of parts."""
    if isinstance(content, str):
        return content
    parts = [read_part(part, place) for place, part in entries(content, where)]
    if all(part["type"] == "text" for part in parts):
        return "\n".join(part["text"] for part in parts)
    return parts


def entries(values: Any, where: str) -> list[tuple[str, Any]]:
    """Return the entries of the list at ``where`` in a body, each with its own place."""
    if not isinstance(values, list):
        raise unsupported(values, where, "a list")
    return [(f"{where}[{index}]", value) for index, value in enumerate(values)]


def pop_object(body: Json, name: str) -> Json:
    """Take the object ``name`` out of ``body``; it is empty if absent."""
    value = body.pop(name, {})
    if not isinstance(value, dict):
        raise unsupported(value, name, "an object")
    return value


def unsupported(value: Any, where: str, allowed: str) -> ApiError:
    """Return the error for the ``value`` at ``where`` in a body."""
    has_type = isinstance(value, dict) and "type" in value
    shown = f"the type {value['type']!r:.60}" if has_type else f"{value!r:.80}"
    return ApiError(
        f"`{where}` is malformed or not supported here; got {shown}. Allowed: {allowed}",
        param=where,
    )
