"""The requests of a program's turn as text, for the terminal and the page."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import Any

from pz_agents.models.openai.replies import objects_in, read_reply, read_tool_calls
from pz_agents.rollout.request_log import requests_in


def describe_requests(notes: Mapping[str, Any]) -> list[tuple[str, str]]:
    """Return a title and a text for each request. Messages that were shown are not repeated."""
    described = []
    for number, request in enumerate(requests_in([notes]), start=1):
        model = request.get("other_model", "the policy")
        title = f"request {number}: {request['route']}, to {model}"
        described.append((title, "\n".join(_describe_request(request))))
    return described


def _describe_request(request: Mapping[str, Any]) -> Iterator[str]:
    fields = {"model": request.get("model"), **request["fields"]}
    if tools := objects_in(fields.get("tools")):
        fields["tools"] = [
            tool.get("name") for tool in objects_in([t.get("function", t) for t in tools])
        ]
    given = ((name, value) for name, value in fields.items() if value is not None)
    yield " ".join(f"{name}={json.dumps(value, ensure_ascii=False)}" for name, value in given)
    if request["kept"]:
        yield f"({request['kept']} messages as before)"
    for message in request["messages"]:
        yield _describe_message(message.get("role"), message)
    for reply in request.get("replies", ()):
        yield _describe_message("reply", reply)
    if "replies" not in request:
        yield f"refused: {request['error']}" if "error" in request else "the reply was never read"


def _describe_message(speaker: object, message: Mapping[str, Any]) -> str:
    text, thought = read_reply(message)
    calls = (f"{call.name}({call.arguments})" for call in read_tool_calls(message))
    parts = (thought and f"<think>{thought}</think>", text, *calls)
    return f"{speaker}: {' '.join(filter(None, parts))}"
