"""Turns the chats of many tools into messages in OpenAI's form.

A message has ``role`` (system, user, assistant or tool) and ``content`` (text). It may also have
``tool_calls``, ``reasoning_content``, ``tool_call_id``, ``name``, and ``loss: False`` on a reply
that is context only. The forms of OpenAI, Anthropic, ShareGPT, LLaMA-Factory and ms-swift are read.
A role or a part of a message that has no place in this form is refused, never dropped.
"""

import ast
import json
import re
import warnings
from collections.abc import Mapping
from typing import Any

from pz_envs._records.columns import Columns, is_empty, list_names, normalize_name
from pz_envs._records.json_text import parse_json
from pz_envs._records.record import RowError, excerpt

Message = dict[str, Any]

REASONING_FIELDS = ("reasoning_content", "reasoning", "thinking", "thought")
"""Where a message or a row may hold the thought before a reply."""

CANNOT_CONTINUE = (
    "pz does not continue a begun reply. Remove that message, or move its text to the start of "
    "the reply that is taught"
)
"""What to tell whoever gives a prompt that ends with the beginning of its reply."""

_ROLES = {
    **dict.fromkeys(("system", "developer"), "system"),
    **dict.fromkeys(("user", "human", "prompter"), "user"),
    **dict.fromkeys(("assistant", "gpt", "chatgpt", "model", "bot", "ai"), "assistant"),
    **dict.fromkeys(("tool", "function", "ipython", "observation"), "tool"),
    **dict.fromkeys(("tool_response", "tool_result", "function_response"), "tool"),
    **dict.fromkeys(("tool_call", "function_call"), "tool_call"),
}
_LOSS_FLAGS = (
    *("loss", "weight", "loss_weight", "loss_scale", "loss_mask", "step_loss_mask", "has_loss"),
    *("train", "training", "trainable"),
)
_PREFIX_FLAGS = ("prefix", "partial")
_FLAG_WORDS = {"true": True, "1": True, "1.0": True, "false": False, "0": False, "0.0": False}
_MEDIA_FIELDS = ("images", "image", "audio", "audios", "videos", "video")
_TEXT_FIELDS = ("content", "value", "text", "parts")
_TEXT_PARTS = ("text", "input_text", "output_text")
_MAX_LITERAL = 2**20
_QUOTED = re.compile(r"""('(?:[^'\\]|\\.)*'?|"(?:[^"\\]|\\.)*"?)(\s+(?=['"]))?""")
_MESSAGES_TEXT = re.compile(r"""\s*\[\s*\{\s*["'](?:role|content|from|value)["']\s*:""")


def parse_nested(value: Any, column: str) -> Any:
    """Return a value that may be stored as text: as JSON, or as Python or NumPy print it.

    Raises:
        RowError: the text is neither.
    """
    if not isinstance(value, str):
        return value
    try:
        return parse_json(value.strip())
    except RowError as error:
        problem = f"`{column}`: {error}; got {excerpt(value)}"
    if len(value) > _MAX_LITERAL:
        raise RowError(problem)
    # NumPy leaves out the commas, and Python would join the texts into one.
    literal = _QUOTED.sub(lambda match: match[1] + "," * bool(match[2]), value.strip())
    try:
        with warnings.catch_warnings(action="ignore"):  # about unknown escapes
            return parse_json(json.dumps(ast.literal_eval(literal)))
    except ValueError, SyntaxError, TypeError, MemoryError, RecursionError:
        raise RowError(problem) from None


def holds_messages(value: Any) -> bool:
    """Return whether a column's value is a list of messages, or such a list as text."""
    if isinstance(value, str):
        return _MESSAGES_TEXT.match(value) is not None
    return isinstance(value, list) and bool(value) and isinstance(value[0], dict)


def read_flag(value: Any, name: str) -> bool:
    """Return a flag that is written as true or false, 1 or 0, also as text.

    Raises:
        RowError: it is something else, such as a weight of 0.5.
    """
    flag = _FLAG_WORDS.get(str(value).strip().lower())
    if flag is None:
        raise RowError(f"`{name}` is {excerpt(value)}; allowed are true and false, or 1 and 0")
    return flag


def refuse_media(columns: Columns) -> None:
    """Raise RowError if a row or a message comes with images, sound or video."""
    if name := columns.first(_MEDIA_FIELDS)[0]:
        raise RowError(f"`{name}` is filled, and pz reads text only")


def read_messages(value: Any, column: str) -> list[Message]:
    """Return the messages that a column holds, in OpenAI's form.

    Raises:
        RowError: it is no list of messages; the error names the message and the cause.
    """
    items = parse_nested(value, column)
    if not isinstance(items, list) or not items:
        raise RowError(f"`{column}` must be a list of {{role, content}}; got {excerpt(value)}")
    messages: list[Message] = []
    for number, item in enumerate(items, start=1):
        try:
            _add_message(messages, item)
        except RowError as error:
            raise RowError(f"message {number} of `{column}`: {error}") from None
    return messages


def _add_message(messages: list[Message], item: Any) -> None:
    if isinstance(item, str) and item.startswith("{"):
        item = parse_json(item)
    if not isinstance(item, dict):
        raise RowError(f"an object with `role` and `content` is needed; got {excerpt(item)}")
    role, content = item.get("role"), item.get("content")
    if len(item) == 2 and role in ("system", "user", "assistant") and isinstance(content, str):
        messages.append({"role": role, "content": content})  # the usual case, without look-ups
        return
    fields = Columns(item)
    refuse_media(fields)
    role = _read_role(fields)
    content = fields.first(_TEXT_FIELDS)[1]
    message: Message = {"role": "assistant" if role == "tool_call" else role, "content": ""}
    results: list[Message] = []
    if role == "tool_call":
        message["tool_calls"] = _read_calls(content)
    elif isinstance(content, list) and (role != "tool" or _are_parts(content)):
        results = _read_parts(message, content)
    elif content is not None:
        message["content"] = _read_content(content, role)
    if message["role"] == "assistant":
        _read_reply_fields(message, fields)
    for name in ("name", "tool_call_id"):
        if not is_empty(value := fields.get(name)):
            message[name] = str(value)
    # Only a reply may have null as its text: it is then a tool call, or is skipped as empty.
    has_text_field = any(
        fields.get(name) is not None or (name in fields and role == "assistant")
        for name in _TEXT_FIELDS
    )
    if not has_text_field and not message.keys() & {"tool_calls", "ground_truth"}:
        raise RowError(f"`content` is missing or null. Present: {list_names(item)}")
    last = messages[-1] if messages else {}
    if role == "tool_call" and last.get("role") == "assistant":
        if last.get("loss") != message.get("loss"):
            raise RowError("a call and the reply that it belongs to have different loss flags")
        last["tool_calls"] = [*last.get("tool_calls", ()), *message["tool_calls"]]
    else:
        messages += results if results and not message["content"] else [*results, message]


def _read_role(fields: Columns) -> str:
    name = fields.first(("role", "from", "speaker"))[1]
    if name is None:
        raise RowError(f"no `role`. {fields.present()}")
    role = _ROLES.get(normalize_name(str(name)))
    if role is None:
        raise RowError(f"unknown role {excerpt(name)}; known are {', '.join(_ROLES)}")
    return role


def _read_content(content: Any, role: str) -> str:
    if isinstance(content, str):
        return content
    if role == "tool":
        return json.dumps(content, ensure_ascii=False, default=str)
    if isinstance(content, bool) or not isinstance(content, int | float):
        raise RowError(f"`content` must hold text; got {excerpt(content)}")
    return str(content)


def _are_parts(content: list[Any]) -> bool:
    return all(isinstance(part, dict) and part.get("type") in _TEXT_PARTS for part in content)


def _read_parts(message: Message, parts: list[Any]) -> list[Message]:
    """Put text, thoughts and calls into ``message``. Return the tool results among the parts."""
    texts: list[str] = []
    results: list[Message] = []
    for part in parts:
        fields = part if isinstance(part, dict) else {"text": part}
        kind, is_reply = fields.get("type") or "text", message["role"] == "assistant"
        text = fields.get("text") if fields.get("text") is not None else fields.get("content")
        flags = {name: fields[name] for name in _LOSS_FLAGS if not is_empty(fields.get(name))}
        if is_reply and not all(read_flag(flag, name) for name, flag in flags.items()):
            raise RowError("a part of the reply has its own loss flag. Give it to a whole message")
        if kind in _TEXT_PARTS and isinstance(text, str):
            texts.append(text)
        elif kind in ("thinking", "reasoning") and is_reply:
            thought = _read_content(fields.get(kind) or text or "", "assistant")
            message["reasoning_content"] = message.get("reasoning_content", "") + thought
        elif kind == "tool_use" and is_reply:
            message.setdefault("tool_calls", []).append(_read_call(fields))
        elif kind == "tool_result" and not is_reply:
            _add_message(results, {"role": "tool", "content": text or ""})
            if fields.get("tool_use_id"):
                results[-1]["tool_call_id"] = str(fields["tool_use_id"])
        else:
            raise RowError(f"a part of type {excerpt(kind)} holds no text, and pz reads text only")
    message["content"] = "".join(texts)
    return results


def _read_reply_fields(message: Message, fields: Columns) -> None:
    if (calls := fields.first(("tool_calls", "function_call"))[1]) is not None:
        message["tool_calls"] = [*message.get("tool_calls", ()), *_read_calls(calls)]
    name, thought = fields.first(REASONING_FIELDS)
    if thought is not None:
        if not isinstance(thought, str):
            raise RowError(f"`{name}` must hold text; got {excerpt(thought)}")
        message["reasoning_content"] = thought
    for name in _LOSS_FLAGS:
        if not is_empty(flag := fields.get(name)) and not read_flag(flag, name):
            message["loss"] = False
    if not is_empty(flag := fields.get("masked")) and read_flag(flag, "masked"):  # torchtune's
        message["loss"] = False
    for name in _PREFIX_FLAGS:
        if fields.get(name) is True:
            raise RowError(f"`{name}` marks the beginning of a reply. {CANNOT_CONTINUE}")
    if (truth := fields.get("ground_truth")) is not None:  # Open-Reasoner-Zero
        message["ground_truth"] = truth.get("value") if isinstance(truth, dict) else truth


def _read_calls(value: Any) -> list[dict[str, Any]]:
    calls = parse_nested(value, "tool_calls")
    return [_read_call(call) for call in (calls if isinstance(calls, list) else [calls])]


def _read_call(call: Any) -> dict[str, Any]:
    call = parse_nested(call, "tool_calls")
    function = (call.get("function") or call) if isinstance(call, dict) else None
    if not isinstance(function, dict) or not isinstance(function.get("name"), str):
        raise RowError(f"a tool call needs `name` and `arguments`; got {excerpt(call)}")
    given = Columns(function).first(("arguments", "parameters", "input", "args"))[1]
    arguments = {} if given is None else parse_nested(given, "arguments")
    if not isinstance(arguments, dict):
        raise RowError(f"the `arguments` of a tool call must be an object; got {excerpt(given)}")
    identity = {"id": str(call["id"])} if call.get("id") else {}
    named = {"name": function["name"], "arguments": arguments}
    return {**identity, "type": "function", "function": named}


def read_tools(value: Any) -> list[dict[str, Any]]:
    """Return the descriptions of tools in OpenAI's form.

    Raises:
        RowError: it is no list of tools.
    """
    tools = parse_nested(value, "tools")
    return [_read_tool(tool) for tool in (tools if isinstance(tools, list) else [tools])]


def _read_tool(tool: Any) -> dict[str, Any]:
    tool = parse_nested(tool, "tools")
    function = (tool.get("function") or tool) if isinstance(tool, Mapping) else None
    if not isinstance(function, Mapping) or not isinstance(function.get("name"), str):
        raise RowError(f"each of `tools` needs a `name`; got {excerpt(tool)}")
    described = {
        "parameters" if key == "input_schema" else key: value
        for key, value in function.items()
        if key != "type" and value is not None
    }
    return {"type": "function", "function": described}
