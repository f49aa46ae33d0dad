"""Calls a model through OpenAI's Responses API: a chat request in, a chat completion out.

Nothing is stored at the server. A reply's output items, with its encrypted reasoning, stay in the
chat message under ``OUTPUT_ITEMS`` and are sent back with it. A message in the phase
``commentary`` is no part of the answer, and is kept as a thought.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from pz_agents.models.chat.message import Message, ToolCall
from pz_agents.models.openai.replies import objects_in, read_tool_calls

OUTPUT_ITEMS = "output_items"
COMMENTARY = "commentary"
GIVEN_UP = "given_up"
"""The key of a choice with the reason why it has no answer, unless that is the token limit."""
STATELESS: Mapping[str, Any] = {"store": False, "include": ["reasoning.encrypted_content"]}
"""The fields with which reasoning can be sent back although the server keeps nothing."""

TOKEN_LIMITS = ("max_completion_tokens", "max_tokens", "max_output_tokens")
"""The names that the limit of a reply has in OpenAI's APIs."""

_FEWEST_TOKENS = 16
_USUAL_REASONS = (*TOKEN_LIMITS, "length", "content_filter")
_USAGE = {
    "input_tokens": "prompt_tokens",
    "output_tokens": "completion_tokens",
    "input_tokens_details": "prompt_tokens_details",
    "output_tokens_details": "completion_tokens_details",
}


def read_token_limit(body: Mapping[str, Any]) -> int | None:
    """Return the most tokens that a request allows its reply; None if it sets no limit."""
    return next((body[name] for name in TOKEN_LIMITS if isinstance(body.get(name), int)), None)


def write_request(chat: Mapping[str, Any]) -> dict[str, Any]:
    """Return the Responses body of a chat body. Unknown fields stay, for the server to judge.

    That API has no ``seed`` and no ``stop``; ``read_response`` cuts the text instead.
    """
    dropped = ("messages", "seed", "stop", *TOKEN_LIMITS)
    body = {key: value for key, value in chat.items() if key not in dropped and value is not None}
    body["input"] = [item for message in chat["messages"] for item in _write_items(message)]
    if body.get("n") == 1:
        del body["n"]
    if limit := read_token_limit(chat):
        body["max_output_tokens"] = max(limit, _FEWEST_TOKENS)
    if "tools" in body:  # strict is the default there, and not in a chat
        body["tools"] = [{"strict": False, **_flatten(tool)} for tool in objects_in(body["tools"])]
    if "tool_choice" in body:
        body["tool_choice"] = _flatten(body["tool_choice"])
    for name, section, key in (
        ("response_format", "text", "format"),
        ("verbosity", "text", "verbosity"),
        ("reasoning_effort", "reasoning", "effort"),
    ):
        if name in body:
            body[section] = {**body.get(section, {}), key: _flatten(body.pop(name))}
    return body


def _flatten(value: Any) -> Any:
    """Return ``{"type": T, T: {...}}`` as ``{"type": T, ...}``, and any other value as it is."""
    inner = value.get(str(value.get("type"))) if isinstance(value, Mapping) else None
    return {"type": value["type"], **inner} if isinstance(inner, Mapping) else value


def _write_items(message: Message) -> Iterator[Mapping[str, Any]]:
    role, content = message.get("role"), message.get("content")
    if isinstance(content, list):
        content = [_write_part(part, role) for part in objects_in(content)]
    if message.get(OUTPUT_ITEMS):
        yield from objects_in(message[OUTPUT_ITEMS])
    elif role == "tool":
        call_id = message.get("tool_call_id")
        yield {"type": "function_call_output", "call_id": call_id, "output": content or ""}
    else:
        if content:
            yield {"role": role, "content": content}
        for id_, name, arguments in read_tool_calls(message):
            yield {"type": "function_call", "call_id": id_, "name": name, "arguments": arguments}


def _write_part(part: Mapping[str, Any], role: object) -> Mapping[str, Any]:
    if part.get("type") == "image_url":
        image = _flatten(part)
        detail = image.get("detail", "auto")
        return {"type": "input_image", "image_url": image.get("url"), "detail": detail}
    if part.get("type") == "text":
        return {**part, "type": "output_text" if role == "assistant" else "input_text"}
    return {**_flatten(part), "type": "input_file"} if part.get("type") == "file" else part


def read_response(response: Any, stop: Any = None, limit: int | None = None) -> Any:
    """Return a response as a chat completion, with its text up to the first ``stop`` text.

    ``limit`` is the request's limit of tokens. What is no response is returned as it is.
    """
    if not (isinstance(response, Mapping) and isinstance(response.get("output"), list)):
        return response
    items = objects_in(response["output"])
    commentary = _join_messages(items, is_commentary=True)
    message = _read_message(items, commentary)
    finish = "tool_calls" if "tool_calls" in message else "stop"
    reason = (response.get("incomplete_details") or {}).get("reason")
    usage = response.get("usage") or {}
    # llama.cpp calls a response that it has cut `completed`, and never has the details.
    is_full = limit is not None and usage.get("output_tokens") == max(limit, _FEWEST_TOKENS)
    is_cut = is_full and "incomplete_details" not in response
    if reason or is_cut or response.get("status") == "incomplete":
        finish = "content_filter" if reason == "content_filter" else "length"
    choice = {"index": 0, "message": message, "finish_reason": finish}
    choice |= {COMMENTARY: commentary} if commentary else {}
    is_empty = not (message["content"] or "tool_calls" in message)
    if is_empty and reason and reason not in _USUAL_REASONS and not is_full:
        choice[GIVEN_UP] = str(reason)
    for text in map(str, filter(None, stop if isinstance(stop, list) else [stop])):
        if text in (message["content"] or "") and "tool_calls" not in message:
            message["content"] = message["content"].partition(text)[0]
            message.pop(OUTPUT_ITEMS, None)
            choice |= {"finish_reason": "stop", "stop_reason": text}
    return {
        "id": response.get("id"),
        "object": "chat.completion",
        "created": int(response.get("created_at") or 0),
        "model": response.get("model"),
        "choices": [choice],
        "usage": {_USAGE.get(name, name): count for name, count in usage.items()},
    }


def _join_parts(items: list[Mapping[str, Any]], kind: str, field: str, key: str) -> str:
    lists = (item.get(field) for item in items if item.get("type") == kind)
    return "".join(str(part.get(key) or "") for parts in lists for part in objects_in(parts))


def _join_messages(items: list[Mapping[str, Any]], *, is_commentary: bool) -> str:
    """Return the text of the commentary, or of the other messages; each begins a new line."""
    chosen = (item for item in items if (item.get("phase") == COMMENTARY) == is_commentary)
    texts = (_join_parts([item], "message", "content", "text") for item in chosen)
    return "\n".join(filter(None, texts))


def _read_message(items: list[Mapping[str, Any]], commentary: str) -> dict[str, Any]:
    calls = [
        ToolCall(*(item.get(key, "") for key in ("call_id", "name", "arguments"))).to_json()
        for item in items
        if item.get("type") == "function_call"
    ]
    thoughts = (_join_parts(items, "reasoning", field, "text") for field in ("content", "summary"))
    has_reasoning = any(item.get("type") == "reasoning" for item in items)
    has_phases = any(item.get("phase") for item in items)
    more = {
        "tool_calls": calls,
        "refusal": _join_parts(items, "message", "content", "refusal"),
        "reasoning_content": "\n".join(
            filter(None, (next(filter(None, thoughts), ""), commentary))
        ),
        OUTPUT_ITEMS: items if has_phases or (calls and has_reasoning) else None,
    }
    message = {"role": "assistant", "content": _join_messages(items, is_commentary=False) or None}
    return message | {name: value for name, value in more.items() if value}
