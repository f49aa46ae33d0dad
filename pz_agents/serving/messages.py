"""Anthropic's Messages API as a translation to and from Chat Completions.

Fields that are not named here, such as ``max_tokens``, mean the same in both and are passed on.
Tools that Anthropic defines, and a prefilled reply, are refused. ``thinking`` only decides whether
a thought is shown: whether a model thinks is its own setting.
"""

import json
import uuid
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from pz_agents.models.chat.message import ToolCall, dump_arguments
from pz_agents.serving.api import ApiError
from pz_agents.serving.translation import (
    ChatReply,
    Json,
    chat_content,
    chat_tool,
    copy_fields,
    entries,
    finish_body,
    pop_object,
    read_reply,
    unsupported,
    without_nulls,
)
from pz_envs._records.splits import warn_once

_LOST = {
    "thinking": "To set it, add ?reasoning_effort=LEVEL or ?extra_body=JSON to the model",
    "cache_control": "Only what the server caches by itself is cached",
    **dict.fromkeys(
        ("context_management", "service_tier", "speed", "inference_geo"),
        "If its server has a field for that, add ?extra_body=JSON to the model",
    ),
}
"""Fields whose loss changes an API model's reply or its price, each with what to tell the user."""
_DROPPED = (*_LOST, "stream", "metadata", "diagnostics", "thread")
_REFUSED = ("container", "mcp_servers")
_THREAD_CHARS = 64 << 20
"""Most characters of the stored threads of one session."""
_NO_THREAD = "thread_not_found"
_ERRORS = {
    401: "authentication_error",
    402: "billing_error",
    403: "permission_error",
    404: "not_found_error",
    413: "request_too_large",
    429: "rate_limit_error",
    503: "overloaded_error",
}
_SIGNATURE = "unsigned"
"""Clients drop a thinking block whose signature is empty."""


def to_chat(body: Mapping[str, Any]) -> Json:
    """Return the body of Chat Completions that asks for the same.

    Raises:
        ApiError: a part is malformed, or Chat Completions has nothing like it.
    """
    chat, messages = copy_fields(body, _DROPPED, _REFUSED), []
    if system := chat.pop("system", None):
        messages.append({"role": "system", "content": chat_content(system, "system", _read_part)})
    for where, message in entries(chat.pop("messages", None), "messages"):
        messages += _read_message(message, where)
    if not body["messages"] or messages[-1]["role"] == "assistant":
        raise ApiError(
            "`messages` must end with a user's message; a prefilled reply is not supported here",
            param="messages",
        )
    output, choice = pop_object(chat, "output_config"), pop_object(chat, "tool_choice")
    return finish_body(
        chat,
        messages=messages,
        tools=[_read_tool(tool, where) for where, tool in entries(chat.pop("tools", []), "tools")],
        tool_choice=_read_tool_choice(choice) if choice else None,
        parallel_tool_calls=False if choice.get("disable_parallel_tool_use") else None,
        response_format=_read_format(chat.pop("output_format", output.get("format"))),
        reasoning_effort=output.get("effort"),
        stop=chat.pop("stop_sequences", None) or None,
    )


def warn_of_losses(body: Mapping[str, Any], model: str) -> None:
    """Warn once of each field of ``body`` that the API model ``model`` does not get."""
    lost = {name for name in _LOST if body.get(name)}
    parts = [body.get("system"), body.get("tools"), body.get("messages")]
    while parts:
        if isinstance(part := parts.pop(), list):
            parts += part
        elif isinstance(part, dict):
            lost.update(["cache_control"] if part.get("cache_control") else ())
            parts.append(part.get("content"))
    for name in sorted(lost):
        warn_once(
            f"`{name}` of a Messages request does not reach {model}, as OpenAI's APIs have no such "
            f"field. {_LOST[name]}"
        )


def _read_message(message: Any, where: str) -> list[Json]:
    """Return the chat messages of one message; each tool result is one of its own."""
    match message:
        case {"role": "user" | "assistant" | "system" as role, "content": str(text)}:
            return [{"role": role, "content": text}]
        case {"role": "user" | "assistant" | "system" as role, "content": list(blocks)}:
            return _read_blocks(role, blocks, f"{where}.content")
    raise unsupported(message, where, "`content` with the `role` user, assistant or system")


def _read_blocks(role: str, blocks: list[Any], where: str) -> list[Json]:
    results, calls, thoughts, parts = [], [], [], []
    for place, block in entries(blocks, where):
        match block:
            case {"type": "tool_result", "tool_use_id": str(id_)} if role == "user":
                result = chat_content(block.get("content") or "", f"{place}.content", _read_part)
                result = _mark_error(result) if block.get("is_error") else result
                results.append({"role": "tool", "tool_call_id": id_, "content": result})
            case {"type": "tool_use", "id": str(id_), "name": str(name), "input": dict(arguments)}:
                calls.append(ToolCall(id_, name, dump_arguments(arguments)).to_json())
            case {"type": "thinking", "thinking": str(thought)}:
                thoughts.append(thought)
            case {"type": "redacted_thinking"}:
                pass
            case _:
                parts.append(_read_part(block, place))
    if results and not (parts or calls):
        return results
    content = None if calls and not parts else chat_content(parts, where, lambda part, _: part)
    rest = without_nulls(tool_calls=calls or None, reasoning_content="\n".join(thoughts) or None)
    return [*results, {"role": role, "content": content, **rest}]


def _mark_error(result: Any) -> Any:
    """Return the result of a failed call, which Chat Completions can mark only in its text."""
    if isinstance(result, list):
        return [{"type": "text", "text": "Error:"}, *result]
    return result if result.lower().startswith("error") else f"Error: {result}"


def _read_part(block: Any, where: str) -> Json:
    match block:
        case {"type": "text", "text": str(text)} | {"source": {"type": "text", "data": str(text)}}:
            return {"type": "text", "text": text}
        case {"type": "image", "source": {"url": str(url)}}:
            return {"type": "image_url", "image_url": {"url": url}}
        case {"type": "image", "source": {"media_type": str(kind), "data": str(data)}}:
            return {"type": "image_url", "image_url": {"url": f"data:{kind};base64,{data}"}}
    raise unsupported(
        block,
        where,
        "text, image, a plain-text document, thinking, tool_use (id, name, input), "
        "tool_result (tool_use_id)",
    )


def _read_tool(tool: Any, where: str) -> Json:
    match tool:
        case {"name": str(), "input_schema": dict(schema)}:
            return chat_tool(tool, schema)
    raise unsupported(tool, where, "a tool with `name` and `input_schema`")


def _read_tool_choice(choice: Json) -> Any:
    match choice:
        case {"type": "auto" | "none" as kind}:
            return kind
        case {"type": "any"}:
            return "required"
        case {"type": "tool", "name": str(name)}:
            return {"type": "function", "function": {"name": name}}
    raise unsupported(choice, "tool_choice", "auto, none, any, tool with a `name`")


def _read_format(given: Any) -> Json | None:
    match given:
        case None:
            return None
        case {"type": "json_schema", "schema": dict(schema)}:
            # Not `strict`: with it, OpenAI refuses the optional properties that Anthropic allows.
            return {"type": "json_schema", "json_schema": {"name": "output", "schema": schema}}
    raise unsupported(given, "output_config.format", "json_schema with a `schema`")


def from_chat(answer: Mapping[str, Any], body: Mapping[str, Any]) -> Json:
    """Return a whole ``answer`` of Chat Completions as the message that answers ``body``."""
    reply, thinking, blocks = read_reply(answer), body.get("thinking"), []
    if reply.thought and isinstance(thinking, dict) and thinking.get("type") != "disabled":
        blocks.append({"type": "thinking", "thinking": reply.thought, "signature": _SIGNATURE})
    if reply.text or not reply.calls:
        blocks.append({"type": "text", "text": reply.text or reply.refusal})
    blocks += map(_call_block, reply.calls)
    reason, usage = _stop_reason(reply, blocks), reply.usage
    uncached = usage.prompt_tokens - usage.cached_tokens - usage.cache_write_tokens
    return {
        "id": f"msg_{uuid.uuid4().hex}",
        "type": "message",
        "role": "assistant",
        "model": answer.get("model") or body.get("model") or "",
        "content": blocks,
        "stop_reason": reason,
        "stop_sequence": reply.stop_text if reason == "stop_sequence" else None,
        "usage": {
            "input_tokens": max(uncached, 0),
            "cache_read_input_tokens": usage.cached_tokens,
            "cache_creation_input_tokens": usage.cache_write_tokens,
            "output_tokens": usage.sampled_tokens,
        },
    }


def _call_block(call: ToolCall) -> Json:
    """Return the block of a call. With malformed arguments it is text, since ``input`` is typed."""
    with suppress(ValueError, RecursionError):
        if isinstance(arguments := json.loads(call.arguments), dict):
            return {"type": "tool_use", "id": call.id, "name": call.name, "input": arguments}
    return {"type": "text", "text": f"{call.name}({call.arguments})"}


def _stop_reason(reply: ChatReply, blocks: list[Json]) -> str:
    if reply.finish == "length":
        return "max_tokens"
    if reply.refusal or reply.finish == "content_filter":
        return "refusal"
    if any(block["type"] == "tool_use" for block in blocks):
        return "tool_use"
    return "stop_sequence" if reply.stop_text else "end_turn"


def events(whole: Mapping[str, Any]) -> list[Json]:
    """Return the events that stream a message; each text comes in one delta."""
    end, usage = {name: whole[name] for name in ("stop_reason", "stop_sequence")}, whole["usage"]
    begun = {**whole, **dict.fromkeys(end), "content": [], "usage": {**usage, "output_tokens": 0}}
    listed: list[Json] = [{"type": "message_start", "message": begun}]
    for index, block in enumerate(whole["content"]):
        empty, deltas = _split_block(block)
        listed.append({"type": "content_block_start", "index": index, "content_block": empty})
        listed += [{"type": "content_block_delta", "index": index, "delta": d} for d in deltas]
        listed.append({"type": "content_block_stop", "index": index})
    listed.append({"type": "message_delta", "delta": end, "usage": usage})
    return [*listed, {"type": "message_stop"}]


def _split_block(block: Json) -> tuple[Json, list[Json]]:
    """Return a block as it begins, and the deltas that complete it."""
    if block["type"] == "tool_use":
        delta = {"type": "input_json_delta", "partial_json": dump_arguments(block["input"])}
        return {**block, "input": {}}, [delta]
    fields = [name for name in block if name != "type"]
    deltas = [{"type": f"{name}_delta", name: block[name]} for name in fields]
    return {**block, **dict.fromkeys(fields, "")}, deltas


def error_body(error: ApiError) -> Json:
    """Return an error in Anthropic's shape."""
    usual = "invalid_request_error" if error.status < 500 else "api_error"
    # These errors have no code. Clients that shorten a conversation look for the words.
    words = "prompt is too long. " if error.code == "context_length_exceeded" else ""
    details = {"type": _ERRORS.get(error.status, usual), "message": words + error.message}
    # With this code, the client sends its whole conversation again.
    code = {"details": {"error_code": _NO_THREAD}} if error.code == _NO_THREAD else {}
    return {"type": "error", "error": {**details, **code}}


class Threads:
    """A session's latest conversations with the field ``thread``, which ``tool_runner`` sends."""

    def __init__(self) -> None:
        self._stored: dict[str, str] = {}
        self._size = 0

    def add(self, body: Mapping[str, Any], whole: Mapping[str, Any]) -> None:
        """Keep the conversation of an expanded ``body`` with its answer, if it is a thread."""
        if not body.get("thread"):
            return
        said = [*body["messages"], {"role": "assistant", "content": whole["content"]}]
        kept = {"system": body.get("system"), "tools": body.get("tools"), "messages": said}
        self._stored[whole["id"]] = text = json.dumps(kept)
        self._size += len(text)
        while self._size > _THREAD_CHARS:
            self._size -= len(self._stored.pop(next(iter(self._stored))))

    def expand(self, body: Mapping[str, Any]) -> Json:
        """Return ``body`` with the system prompt, tools and messages of the thread it continues.

        Raises:
            ApiError: that thread is not kept.
        """
        match body.get("thread"):
            case None | {"type": "create"}:
                return dict(body)
            case {"previous_message_id": str(previous)} if previous in self._stored:
                kept = json.loads(self._stored[previous])
                new = [message for _, message in entries(body.get("messages"), "messages")]
                return {**kept, **body, "messages": [*kept["messages"], *new]}
        problem = (
            "`thread` names none of this session's latest replies. Send the whole conversation"
        )
        raise ApiError(problem, status=404, param="thread", code=_NO_THREAD)
