"""OpenAI's Responses API as a translation to and from Chat Completions.

Fields that are not named here, such as ``temperature``, mean the same in both and are passed on.
Tools that run at OpenAI (web search, MCP, code interpreter) are refused.
"""

import json
import time
import uuid
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from pz_agents.models.chat.message import ToolCall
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

HISTORY_CHARS = 64 << 20
"""Most characters of the stored responses of one session."""

_DROPPED = (
    *("stream", "stream_options", "store", "metadata", "previous_response_id", "truncation"),
    *("max_tool_calls", "context_management", "storage_routing", "client_metadata"),
)
_REFUSED = ("background", "conversation", "prompt")
_ECHOED: Mapping[str, Any] = {
    **dict.fromkeys(("instructions", "max_output_tokens", "previous_response_id", "reasoning")),
    **dict.fromkeys(("temperature", "top_p", "metadata")),
    "text": {"format": {"type": "text"}},
    "tools": [],
    "tool_choice": "auto",
    "parallel_tool_calls": True,
}
"""Fields of a request that its response repeats, with their defaults."""
_INCOMPLETE = {"length": "max_output_tokens", "content_filter": "content_filter"}


def to_chat(body: Mapping[str, Any]) -> Json:
    """Return the body of Chat Completions that asks for the same.

    Raises:
        ApiError: a part is malformed, or Chat Completions has nothing like it.
    """
    chat, messages = copy_fields(body, _DROPPED, _REFUSED), []
    if instructions := chat.pop("instructions", None):
        content = chat_content(instructions, "instructions", _read_part)
        messages.append({"role": "system", "content": content})
    for where, item in _input_items(chat.pop("input", [])):
        _add_item(messages, item, where)
    if not messages:
        raise ApiError("`input` is missing or empty", param="input")
    text, included = pop_object(chat, "text"), entries(chat.pop("include", []), "include")
    return finish_body(
        chat,
        messages=messages,
        tools=[_read_tool(tool, where) for where, tool in entries(chat.pop("tools", []), "tools")],
        tool_choice=_read_tool_choice(chat.pop("tool_choice", None)),
        response_format=_read_format(text.get("format")),
        verbosity=text.get("verbosity"),
        reasoning_effort=pop_object(chat, "reasoning").get("effort"),
        max_completion_tokens=chat.pop("max_output_tokens", None),
        logprobs=any(name == "message.output_text.logprobs" for _, name in included) or None,
    )


def _input_items(given: Any) -> list[tuple[str, Any]]:
    is_text = isinstance(given, str)
    return entries([{"role": "user", "content": given}] if is_text else given, "input")


def _add_item(messages: list[Json], item: Any, where: str) -> None:
    """Add an item of ``input``. The thought, text and calls of one reply become one message."""
    match item:
        case {
            "type": "function_call",
            "call_id": str(id_),
            "name": str(name),
            "arguments": str(arguments),
        }:
            call = ToolCall(id_, name, arguments).to_json()
            _open_reply(messages).setdefault("tool_calls", []).append(call)
        case {"type": "function_call_output", "call_id": str(id_), "output": output}:
            content = chat_content(output, f"{where}.output", _read_part)
            messages.append({"role": "tool", "tool_call_id": id_, "content": content})
        case {"type": "reasoning"}:
            if thought := chat_content(item.get("content") or "", f"{where}.content", _read_part):
                _open_reply(messages)["reasoning_content"] = thought
        case {"role": "user" | "assistant" | "system" | "developer" as role, "content": content}:
            content = chat_content(content, f"{where}.content", _read_part)
            if role == "assistant" and not _open_reply(messages)["content"]:
                messages[-1]["content"] = content
            else:  # few servers but OpenAI's know the role `developer`
                messages.append({"role": role.replace("developer", "system"), "content": content})
        case _:
            raise unsupported(
                item,
                where,
                "a message (role, content), function_call (call_id, name, arguments), "
                "function_call_output (call_id, output), reasoning",
            )


def _open_reply(messages: list[Json]) -> Json:
    """Return the assistant's message at the end of ``messages``; add one if there is none."""
    if not messages or messages[-1]["role"] != "assistant":
        messages.append({"role": "assistant", "content": None})
    return messages[-1]


def _read_part(part: Any, where: str) -> Json:
    match part:
        case {"text": str(text)} | {"refusal": str(text)}:
            return {"type": "text", "text": text}
        case {"type": "input_image", "image_url": str(url)}:
            image = without_nulls(url=url, detail=part.get("detail"))
            return {"type": "image_url", "image_url": image}
        case {"type": "input_file", **file} if not file.get("file_url"):
            return {"type": "file", "file": file}
    raise unsupported(part, where, "text, input_image with `image_url`, input_file without a URL")


def _read_tool(tool: Any, where: str) -> Json:
    match tool:
        case {"type": "function", "name": str()}:
            return chat_tool(tool, tool.get("parameters"))
    raise unsupported(tool, where, "the type function, with a `name`")


def _read_tool_choice(choice: Any) -> Any:
    match choice:
        case None | "auto" | "none" | "required":
            return choice
        case {"type": "function", "name": str(name)}:
            return {"type": "function", "function": {"name": name}}
        case {"type": "allowed_tools", "mode": mode, "tools": list(tools)}:
            listed = [_read_tool(tool, "tool_choice.tools") for tool in tools]
            return {"type": "allowed_tools", "allowed_tools": {"mode": mode, "tools": listed}}
    raise unsupported(choice, "tool_choice", "auto, none, required, a function, allowed_tools")


def _read_format(given: Any) -> Json | None:
    match given:
        case None | {"type": "text"}:
            return None
        case {"type": "json_object"}:
            return {"type": "json_object"}
        case {"type": "json_schema", **schema} if "schema" in schema:
            return {"type": "json_schema", "json_schema": schema}
    raise unsupported(given, "text.format", "text, json_object, json_schema with a `schema`")


def from_chat(answer: Mapping[str, Any], body: Mapping[str, Any]) -> Json:
    """Return a whole ``answer`` of Chat Completions as the response to ``body``."""
    reply, key = read_reply(answer), uuid.uuid4().hex
    reason, usage = _INCOMPLETE.get(reply.finish), reply.usage
    status = "incomplete" if reason else "completed"
    return {
        "id": f"resp_{key}",
        "object": "response",
        "created_at": answer.get("created") or int(time.time()),
        "model": answer.get("model") or body.get("model") or "",
        "status": status,
        "error": None,
        "incomplete_details": {"reason": reason} if reason else None,
        "output": [{**item, "status": status} for item in _output_items(reply, key)],
        **{
            name: usual if body.get(name) is None else body[name] for name, usual in _ECHOED.items()
        },
        "usage": {
            "input_tokens": usage.prompt_tokens,
            "input_tokens_details": {
                "cached_tokens": usage.cached_tokens,
                "cache_write_tokens": usage.cache_write_tokens,
            },
            "output_tokens": usage.sampled_tokens,
            "output_tokens_details": {"reasoning_tokens": usage.reasoning_tokens},
            "total_tokens": usage.prompt_tokens + usage.sampled_tokens,
        },
    }


def _output_items(reply: ChatReply, key: str) -> Iterator[Json]:
    if reply.thought:
        content = [{"type": "reasoning_text", "text": reply.thought}]
        yield {"type": "reasoning", "id": f"rs_{key}", "summary": [], "content": content}
    if reply.text or not reply.calls:
        log_probs = [{**token, "bytes": token.get("bytes") or []} for token in reply.log_probs]
        text = {"type": "output_text", "text": reply.text, "annotations": [], "logprobs": log_probs}
        part = {"type": "refusal", "refusal": reply.refusal} if reply.refusal else text
        yield {"type": "message", "id": f"msg_{key}", "role": "assistant", "content": [part]}
    for number, call in enumerate(reply.calls):
        fields = {"call_id": call.id, "name": call.name, "arguments": call.arguments}
        yield {"type": "function_call", "id": f"fc_{key}_{number}", **fields}


def events(whole: Mapping[str, Any]) -> list[Json]:
    """Return the events that stream a response; each text comes in one delta."""
    unknown = dict.fromkeys(("usage", "incomplete_details"))
    begun = {"response": {**whole, **unknown, "status": "in_progress", "output": []}}
    named: list[tuple[str, Json]] = [("created", begun), ("in_progress", begun)]
    for index, item in enumerate(whole["output"]):
        named += [(name, {"output_index": index, **fields}) for name, fields in _item_events(item)]
    named.append((whole.get("status") or "completed", {"response": whole}))
    return [
        {"type": f"response.{name}", "sequence_number": number, **fields}
        for number, (name, fields) in enumerate(named)
    ]


def _item_events(item: Json) -> Iterator[tuple[str, Json]]:
    is_call, of_item = item["type"] == "function_call", {"item_id": item.get("id")}
    empty: Json = {"arguments": ""} if is_call else {"content": []} if "content" in item else {}
    yield "output_item.added", {"item": {**item, **empty, "status": "in_progress"}}
    if is_call:
        yield "function_call_arguments.delta", {**of_item, "delta": item["arguments"]}
        done = {"name": item["name"], "arguments": item["arguments"]}
        yield "function_call_arguments.done", {**of_item, **done}
    for index, part in enumerate(item.get("content") or ()):
        kind, of_part = part["type"], {**of_item, "content_index": index}
        field = "refusal" if kind == "refusal" else "text"
        log_probs = {"logprobs": part.get("logprobs") or []} if kind == "output_text" else {}
        yield "content_part.added", {**of_part, "part": {**part, field: ""}}
        yield f"{kind}.delta", {**of_part, **log_probs, "delta": part[field]}
        yield f"{kind}.done", {**of_part, **log_probs, field: part[field]}
        yield "content_part.done", {**of_part, "part": part}
    yield "output_item.done", {"item": item}


class _Stored(NamedTuple):
    """The items that one response read and wrote, and the characters that they take."""

    input: list[Json]
    output: list[Json]
    size: int


class History:
    """The latest responses of a session, for ``previous_response_id`` and ``item_reference``."""

    def __init__(self) -> None:
        self._responses: dict[str, _Stored] = {}
        self._items: dict[str, Json] = {}
        self._size = 0

    def add(self, body: Mapping[str, Any], whole: Mapping[str, Any]) -> None:
        """Keep the response to an expanded ``body``, unless that has ``store: false``."""
        if body.get("store") is False:
            return
        size = len(json.dumps([body["input"], whole["output"]]))
        self._responses[whole["id"]] = _Stored(body["input"], whole["output"], size)
        self._items |= {item["id"]: item for item in whole["output"]}
        self._size += size
        while self._size > HISTORY_CHARS:
            oldest = self._responses.pop(next(iter(self._responses)))
            self._size -= oldest.size
            for item in oldest.output:
                del self._items[item["id"]]

    def expand(self, body: Mapping[str, Any]) -> Json:
        """Return ``body`` with its whole conversation as a list in ``input``.

        Raises:
            ApiError: it refers to a response or an item that is not kept.
        """
        items: list[Any] = []
        if previous := body.get("previous_response_id"):
            stored = _look_up(self._responses, previous, "previous_response_id")
            items = [*stored.input, *stored.output]
        for where, item in _input_items([] if body.get("input") is None else body["input"]):
            is_reference = isinstance(item, dict) and item.keys() - {"type"} == {"id"}
            items.append(_look_up(self._items, item["id"], where) if is_reference else item)
        return {**body, "input": items}


def _look_up(kept: Mapping[str, Any], key: Any, where: str) -> Any:
    if not isinstance(key, str) or key not in kept:
        raise ApiError(
            f"`{where}` names {key!r:.80}, which is not among this session's latest stored "
            "responses. Send the whole conversation in `input`",
            param=where,
            code="previous_response_not_found",
        )
    return kept[key]
