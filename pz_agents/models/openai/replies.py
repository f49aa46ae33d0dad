"""Reads an OpenAI-compatible server's answer: text, thoughts, tool calls, ending and usage."""

import json
import math
import re
from collections.abc import Mapping, Sequence
from typing import Any

from pz_agents.models.chat.message import Message, ToolCall
from pz_agents.models.prices import TIER, Spending
from pz_agents.models.stop_texts import find_stop
from pz_agents.types import Finish
from pz_envs._thoughts import drop_thoughts

Choice = Mapping[str, Any]

_CUT = re.compile("length|max_(?:output_)?tokens|context_window", re.IGNORECASE)
_WITHHELD = re.compile(
    r"content_filter|safety|recitation|prohibited|blocklist|spii|sensitive", re.I
)
_USUAL_FIELDS = (
    *("role", "content", "name", "tool_calls", "tool_call_id", "refusal", "annotations", "audio"),
    *("function_call", "id", "type", "function", "index"),
)
"""The fields of OpenAI's messages and of their tool calls."""
_ABORTED = ("abort", "aborted", "error", "cancelled", "insufficient_system_resource")
_REPLY_TAG = re.compile(r"</(action|answer)>")
_MEANS_ANY_MOVE = re.compile(r"(?:.*_)?(?:act|action|step|play|command|cmd|answer|submit|input)")
"""Names of tools and arguments that say nothing about the move."""


def objects_in(value: Any) -> list[Mapping[str, Any]]:
    """Return the objects in a JSON list; none if ``value`` is no list."""
    return [item for item in value if isinstance(item, Mapping)] if isinstance(value, list) else []


def first_choice(answer: Any) -> Choice:
    """Return an answer's first choice; an empty one if it has none."""
    choices = objects_in(answer.get("choices")) if isinstance(answer, Mapping) else []
    return choices[0] if choices else {}


def describe_withheld(choice: Choice) -> str:
    """Return why the service withheld a reply; empty if it did not."""
    reason = str(choice.get("finish_reason"))
    if not _WITHHELD.match(reason):
        return ""
    return f"the service's content filter withheld a reply (finish_reason `{reason}`)"


def is_aborted(choice: Choice) -> bool:
    """Return whether the server gave up on a reply, so that its text is only a beginning."""
    return str(choice.get("finish_reason")).lower() in _ABORTED


def read_finish(choice: Choice) -> Finish:
    """Return whether a reply ended by itself or was cut at its longest."""
    return "length" if _CUT.search(str(choice.get("finish_reason"))) else "stop"


def read_reply(message: Message) -> tuple[str, str]:
    """Return a reply's text and the thoughts that the server tells beside it."""
    thought = message.get("reasoning_content") or message.get("reasoning")
    content = message.get("content") or ""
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


def restore_stop(choice: Choice, text: str, stops: Sequence[str], anywhere: bool = False) -> str:
    """Return the text with the stop text that ended it, which servers cut off.

    It is the one that the server names or, where it names none, the end of a tag that is open.
    """
    if read_finish(choice) == "length" or find_stop(text, stops, anywhere):
        return text
    for name in ("stop_reason", "matched_stop"):
        if (told := choice.get(name)) in stops:
            return text + str(told)
    answer = text if anywhere else drop_thoughts(text).text
    opened = {
        answer.rfind(stop.strip().replace("</", "<", 1)): stop
        for stop in stops
        if stop.strip().startswith("</")
    }
    last = max(opened, default=-1)
    return text + opened[last] if last >= 0 else text


def read_tool_calls(message: Message) -> tuple[ToolCall, ...]:
    """Return a reply's calls of functions, each with an id and with its arguments as JSON text."""
    calls = []
    for number, call in enumerate(_function_calls(message)):
        name, arguments = call["function"]["name"], call["function"].get("arguments") or "{}"
        text = arguments if isinstance(arguments, str) else json.dumps(arguments)
        calls.append(ToolCall(str(call.get("id") or f"call_{number}"), str(name), text))
    return tuple(calls)


def _function_calls(message: Message) -> list[Mapping[str, Any]]:
    calls = objects_in(message.get("tool_calls"))
    return [
        c for c in calls if isinstance(c.get("function"), Mapping) and c["function"].get("name")
    ]


def vendor_fields(value: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields that a server has added to a message or a tool call, such as reasoning."""
    return {k: v for k, v in value.items() if k not in _USUAL_FIELDS and v is not None}


def add_vendor_fields(message: Message, original: Message) -> Message:
    """Return ``message`` with the vendor's fields that it lacks of ``original``, the same reply."""
    restored = {**vendor_fields(original), **message}
    calls, originals = objects_in(message.get("tool_calls")), _function_calls(original)
    if calls and len(calls) == len(originals):
        pairs = zip(calls, originals, strict=True)
        restored["tool_calls"] = [{**vendor_fields(first), **call} for call, first in pairs]
    return restored


def write_as_command(text: str, call: ToolCall, messages: Sequence[Message]) -> str:
    """Return the reply ``text`` with a tool call as its move, unless it has a move already.

    ``act(command="go north")`` and ``go(direction="north")`` both become ``go north``, inside the
    tag that ``messages`` ask for.
    """
    if _REPLY_TAG.search(text):
        return text
    try:
        arguments = json.loads(call.arguments)
    except ValueError, RecursionError:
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

    def count(*paths: str) -> int:
        for path in paths:
            value = answer
            for name in ("usage", *path.split(".")):
                value = value.get(name) if isinstance(value, Mapping) else None
            if isinstance(value, int) and value > 0:
                return value
        return 0

    def count_in_prompt(name: str, *others: str) -> int:
        return count(f"prompt_tokens_details.{name}", f"input_tokens_details.{name}", *others)

    read = count("prompt_tokens", "input_tokens")
    hits = count_in_prompt("cached_tokens", "prompt_cache_hit_tokens", "cache_read_input_tokens")
    written = count_in_prompt("cache_write_tokens", "cache_creation_input_tokens")
    if 0 < read < max(hits, written):  # this server counts cached tokens beside the others
        read += hits + written
    # Some servers count thoughts in the total alone.
    rest = count("total_tokens") - read if read else 0
    sampled = max(count("completion_tokens", "output_tokens"), rest)
    reasoning = count(
        "completion_tokens_details.reasoning_tokens", "output_tokens_details.reasoning_tokens"
    )
    cached = min(hits, read)
    return Spending(read, sampled, cached, min(reasoning, sampled), 1, min(written, read - cached))


def read_cost(answer: Any) -> float | None:
    """Return the dollars that an answer says it cost, as OpenRouter's do; None if it does not."""
    usage = answer.get("usage") if isinstance(answer, Mapping) else None
    if not isinstance(usage, Mapping):
        return None
    costs: list[Any] = [usage.get("cost")]
    if usage.get("is_byok") and isinstance(details := usage.get("cost_details"), Mapping):
        costs.append(details.get("upstream_inference_cost"))  # billed to the user's own key
    if all(isinstance(cost, int | float) and 0 <= cost < math.inf for cost in costs):
        return math.fsum(costs)
    return None


def read_tier(answer: Any) -> str:
    """Return the tier of service that an answer names; empty if it names none."""
    places = (answer, answer.get("usage")) if isinstance(answer, Mapping) else ()
    tiers = (place.get(TIER) for place in places if isinstance(place, Mapping))
    return next((tier for tier in tiers if isinstance(tier, str)), "")


def is_blank(completion: Any, *, has_stops: bool) -> bool:
    """Return whether the service has sent a reply of which the model has not written a token.

    A model that ends its reply at once has written its end token. But with ``has_stops``, the
    request's stop text may be all that it wrote.
    """
    choice = first_choice(completion)
    message = choice.get("message")
    parts: tuple[object, ...]
    if isinstance(message, Mapping):
        parts = (read_sampled_text(message), read_tool_calls(message), message.get("refusal"))
    else:
        parts = (choice.get("text") != "", choice.get("token_ids"), choice.get("prompt_logprobs"))
    if any(parts) or read_usage(completion).sampled_tokens:
        return False
    if not (reason := choice.get("finish_reason")):
        return True
    usage = completion.get("usage")
    has_count = isinstance(usage, Mapping) and usage.get("completion_tokens") == 0
    return has_count and str(reason).lower() == "stop" and not has_stops


def read_sampled_text(message: Message) -> str:
    """Return all that the model wrote in a reply: its thought, its text and its calls."""
    text, thought = read_reply(message)
    return thought + text + "".join(call.arguments for call in read_tool_calls(message))
