"""The requests of a turn as text, for the terminal and the page."""

import json
from collections.abc import Iterator, Mapping
from typing import Any

from pz_agents.models.openai.replies import objects_in, read_reply, read_tool_calls
from pz_agents.rollout.request_log import is_answered, requests_in

_FACTS = {
    "answered_by": "model {}",
    "tries": "{} tries",
    "sent_tokens": "about {:,} tokens sent",
    "read_tokens": "{:,} read",
    "cut_at": "the server cut the prompt at {:,}",
    "sampled_tokens": "{:,} sampled",
    "usd": "${:.6f}",
    "finish": "ended by {}",
}


def describe_requests(notes: Mapping[str, Any]) -> list[tuple[str, str]]:
    """Return a title and a text for each request. Messages that were shown are not repeated."""
    described = []
    for number, request in enumerate(requests_in([notes]), start=1):
        model = request.get("other_model", "the policy")
        title = f"request {number}: {request.get('route', 'not sent')}, to {model}"
        described.append((title, "\n".join(_describe_request(request))))
    return described


def _describe_request(request: Mapping[str, Any]) -> Iterator[str]:
    fields = {"model": request.get("model"), **request.get("fields", {})}
    if tools := objects_in(fields.get("tools")):
        fields["tools"] = [
            tool.get("name") for tool in objects_in([t.get("function", t) for t in tools])
        ]
    given = ((name, value) for name, value in fields.items() if value is not None)
    yield " ".join(f"{name}={json.dumps(value, ensure_ascii=False)}" for name, value in given)
    if outcome := ", ".join(_describe_outcome(request)):
        yield f"({outcome})"
    if request.get("kept"):
        yield f"({request['kept']} messages as before)"
    for message in request.get("messages", ()):
        yield _describe_message(message.get("role"), message)
    for reply in request.get("replies", ()):
        yield _describe_message("reply", reply)
    if not is_answered(request):
        yield f"refused: {request['error']}" if "error" in request else "the reply was never read"


def _describe_outcome(request: Mapping[str, Any]) -> Iterator[str]:
    """Yield what an API model has noted of a request."""
    if "answered_by" not in request:
        return
    for name, words in _FACTS.items():
        if name in request:
            yield words.format(request[name])
    if changed := request.get("changed"):
        yield f"not as asked: {' '.join(changed)}"
    for part, size in request.get("parts", {}).items():
        yield f"{size} tool calls" if part == "calls" else f"{size:,} characters of {part}"


def _describe_message(speaker: object, message: Mapping[str, Any]) -> str:
    text, thought = read_reply(message)
    calls = (f"{call.name}({call.arguments})" for call in read_tool_calls(message))
    parts = (thought and f"<think>{thought}</think>", text, *calls)
    return f"{speaker}: {' '.join(filter(None, parts))}"
