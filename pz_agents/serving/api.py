"""OpenAI's requests and answers as plain data: from a body to ``GenerateRequest``s, and back.

Pure functions of the body and the model; no HTTP. Beside OpenAI's own fields it reads those of vLLM
that keep tokens whole: prompts of token ids, ``return_token_ids``, ``stop_token_ids``, ``top_k``
and ``prompt_logprobs``. A conversation that goes on from a reply given here is continued from the
ids that were sampled, never from its text read again (``Memory``). What cannot be done is refused
by name; nothing that changes the meaning of a request is skipped.
"""

import json
import time
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Annotated, Any, Literal

import numpy as np
from pydantic import AfterValidator, BaseModel, BeforeValidator, Field, ValidationError

from pz_agents.errors import ModelError
from pz_agents.models.chat.message import Message, ParsedReply, ToolCall, Tools
from pz_agents.models.grammar import Grammar, chat_grammar
from pz_agents.models.protocol import (
    Completion,
    GenerateRequest,
    LanguageModel,
    find_tool_calls,
)
from pz_agents.models.stop_texts import cut_at_stop, find_stop
from pz_agents.serving.conversations import Call as Call
from pz_agents.serving.conversations import Kind as Kind
from pz_agents.serving.conversations import Memory as Memory
from pz_agents.serving.token_bytes import describe_tokens
from pz_agents.types import Ids, LogProbs
from pz_envs.errors import did_you_mean
from pz_envs.seeding import derive_seed

_TEXT_TOKENS = 16
MAX_MESSAGES = 10_000
"""Most messages of one request."""
MAX_CHOICES = 4096
"""Most prompts times ``n`` of one request."""
MAX_STOPS = 256
"""Most stop texts, and most stop tokens, of one request."""
_COUNTED_CHARS = 1 << 14
_ROLES = {**{role: role for role in ("system", "user", "assistant", "tool")}, "developer": "system"}

_PASSED_OVER = (
    *("user", "metadata", "store", "service_tier", "safety_identifier", "request_id", "priority"),
    *("prompt_cache_key", "prompt_cache_retention", "cache_salt", "prediction"),
    *("prompt_cache_options", "parallel_tool_calls", "verbosity", "reasoning_effort"),
)
"""Fields that say who asks, how the request travels or what is kept of it, and hints on style."""

_REFUSED: Mapping[str, tuple[Any, ...]] = {
    **dict.fromkeys(("audio", "chat_template", "guided_choice", "guided_decoding_backend"), ()),
    **dict.fromkeys(("guided_grammar", "guided_json", "guided_regex"), ()),
    **dict.fromkeys(("guided_whitespace_pattern", "structured_outputs"), ()),
    **dict.fromkeys(("truncate_prompt_tokens", "web_search_options"), ()),
    **dict.fromkeys(("allowed_token_ids", "bad_words", "documents", "functions", "tools"), ([],)),
    **dict.fromkeys(("chat_template_kwargs", "logit_bias"), ({},)),
    **dict.fromkeys(("frequency_penalty", "presence_penalty", "min_p", "min_tokens"), (0,)),
    **dict.fromkeys(("best_of", "length_penalty", "repetition_penalty"), (1,)),
    **dict.fromkeys(("add_special_tokens", "continue_final_message", "echo"), (False,)),
    **dict.fromkeys(("ignore_eos", "include_stop_str_in_output", "use_beam_search"), (False,)),
    **dict.fromkeys(("add_generation_prompt", "skip_special_tokens"), (True,)),
    **dict.fromkeys(("function_call", "tool_choice"), ("none", "auto")),
    "modalities": (["text"],),
    "response_format": ({"type": "text"},),
    "return_tokens_as_token_ids": (False,),
    "spaces_between_special_tokens": (True,),
    "suffix": ("",),
    "top_logprobs": (0,),
}
"""Fields that are not supported, each with the values that ask for nothing."""

_ADVICE = {
    "chat_template_kwargs": "start the server with --model 'MODEL?enable_thinking=false'",
    "functions": "send them as `tools`",
}

_MESSAGE = ("function_call", "audio")
"""Fields of a message that carry something else than text and tool calls."""


@dataclass(eq=False)
class ApiError(Exception):
    """A request that is refused, with HTTP status, field and code as OpenAI would tell them."""

    message: str
    status: int = field(default=400, kw_only=True)
    param: str | None = field(default=None, kw_only=True)
    code: str | None = field(default=None, kw_only=True)

    def __str__(self) -> str:
        return self.message

    @property
    def body(self) -> dict[str, Any]:
        """The answer's JSON."""
        kind = "invalid_request_error" if self.status < 500 else "server_error"
        error = {"message": self.message, "type": kind, "param": self.param, "code": self.code}
        return {"error": error}


OwnLogProbs = Annotated[
    Literal[False, True, 0, 1], AfterValidator(lambda value: value is not False)
]
"""Whether log-probs are asked for; those of other tokens than the text's are not known. 1 asks for
the likeliest token's too, but is what clients send that want the text's alone."""


class StreamOptions(BaseModel, strict=True):
    """``stream_options`` of a body."""

    include_usage: bool | None = None


class Fields(BaseModel, strict=True):
    """What is read of a body of either kind, with the values that absent fields have."""

    model: Any = None
    n: int = Field(1, ge=1, le=128)
    seed: int | None = Field(None, ge=-(2**63), le=2**63 - 1)
    temperature: float = Field(1.0, ge=0.0, le=100.0)
    top_p: float = Field(1.0, ge=1e-6, le=1.0)
    top_k: int = Field(0, ge=-1, le=2**31)
    max_tokens: int | None = Field(None, ge=1, le=2**31)
    max_completion_tokens: int | None = Field(None, ge=1, le=2**31)
    stop: Annotated[
        list[Annotated[str, Field(max_length=4096)]],
        Field(max_length=MAX_STOPS),
        BeforeValidator(lambda stop: [stop] if isinstance(stop, str) else stop),
    ] = []
    stop_token_ids: list[Annotated[int, Field(ge=0, lt=2**31)]] = Field([], max_length=MAX_STOPS)
    stream: bool = False
    stream_options: StreamOptions | None = None
    return_token_ids: bool = False
    prompt_logprobs: OwnLogProbs = False


class ChatFields(Fields):
    """What is read of a body for ``/chat/completions``."""

    messages: Any = None
    logprobs: bool = False
    tools: list[Any] = []
    tool_choice: Any = "auto"
    response_format: Any = None
    parallel_tool_calls: bool = True


class TextFields(Fields):
    """What is read of a body for ``/completions``."""

    prompt: Any = None
    logprobs: OwnLogProbs = False


_FIELDS: Mapping[Kind, type[ChatFields | TextFields]] = {"chat": ChatFields, "text": TextFields}


@dataclass(frozen=True, slots=True, eq=False)
class Asked:
    """A body that was understood; ``requests`` are its prompts times its choices."""

    kind: Kind
    fields: ChatFields | TextFields
    requests: tuple[GenerateRequest, ...]
    messages: tuple[Message, ...] = ()
    tools: Tools = None


def parse(
    kind: Kind,
    body: Mapping[str, Any],
    model: LanguageModel,
    memory: Memory,
    seed: int,
    *,
    fits_limit: bool = False,
) -> Asked:
    """Return what ``body`` asks for.

    Args:
        kind: ``chat`` for ``/chat/completions``, ``text`` for ``/completions``.
        body: the request's JSON.
        model: renders and encodes.
        memory: of the conversations so far.
        seed: for a body that has none; choice k > 0 draws from a stream of its own.
        fits_limit: lower a token limit that exceeds the context, in place of refusing it.

    Raises:
        ApiError: a field is wrong, missing or not supported; the prompt is too long.
    """
    fields = _read(kind, body)
    messages: tuple[Message, ...] = ()
    tools: Tools = None
    grammar = None
    if isinstance(fields, ChatFields):
        messages, tools = _messages(fields.messages), _tools(fields.tools)
        _check_texts([message["content"] for message in messages], model, "messages")
        if calls := [message["tool_calls"] for message in messages if "tool_calls" in message]:
            _check_texts([json.dumps(calls, ensure_ascii=False)], model, "messages")
        if tools:
            _check_texts([json.dumps(tools, ensure_ascii=False)], model, "tools")
        try:
            prompts = [memory.render(model, messages, tools)]
        except ModelError as error:  # the chat template refuses these messages
            raise ApiError(str(error), param="messages") from None
        grammar = _grammar(fields, tools, model)
    else:
        prompts = _prompts(fields.prompt, model, fields.n)
    seed = (seed if fields.seed is None else fields.seed) % 2**63
    requests = tuple(
        GenerateRequest(
            prompt_ids=prompt,
            max_new_tokens=_room(fields, model, len(prompt), fits_limit),
            seed=seed if choice == 0 else derive_seed(seed, "choice", choice),
            temperature=fields.temperature,
            top_p=fields.top_p,
            top_k=max(0, fields.top_k),
            stop_ids=tuple(dict.fromkeys(fields.stop_token_ids)),
            stops=tuple(filter(None, fields.stop)),
            grammar=grammar,
            stops_anywhere=kind == "text",  # who writes the prompt may want a thought's next line
        )
        for prompt in prompts
        for choice in range(fields.n)
    )
    return Asked(kind, fields, requests, messages, tools)


def _grammar(fields: ChatFields, tools: Tools, model: LanguageModel) -> Grammar | None:
    choice = fields.tool_choice
    try:
        return chat_grammar(
            model, fields.response_format, tools, choice, fields.parallel_tool_calls
        )
    except ModelError as error:
        param = "response_format" if choice in ("auto", "none") else "tool_choice"
        raise ApiError(f"`{param}` cannot be served. {error}", param=param) from None


def read_calls(asked: Asked, completions: Sequence[Completion], model: LanguageModel) -> list[Call]:
    """Return the choices that were served, each with the tool calls that the client is given."""
    fields, calls = asked.fields, []
    for request, completion in zip(asked.requests, completions, strict=True):
        prompt, parsed = request.prompt_ids, None
        if isinstance(fields, ChatFields) and fields.tool_choice != "none":
            parsed = find_tool_calls(model, prompt, completion, asked.tools)
            if parsed and not fields.parallel_tool_calls:
                parsed = parsed._replace(tool_calls=parsed.tool_calls[:1])
        chat = (asked.messages, asked.tools, parsed)
        calls.append(Call(asked.kind, prompt, completion, request.temperature, *chat))
    return calls


def cut(completion: Completion, request: GenerateRequest) -> Completion:
    """Return ``completion`` with its text up to the stop text of ``request`` that ended it.

    The ids end with the token that completed the stop text: the model ended there.
    """
    text = cut_at_stop(completion.text, request.stops, request.stops_anywhere)
    return replace(completion, text=text)


def answer(
    asked: Asked,
    calls: Sequence[Call],
    model: LanguageModel,
    prompt_log_probs: Sequence[LogProbs] = (),
) -> dict[str, Any]:
    """Return the JSON of a whole answer."""
    chat, choices = asked.kind == "chat", []
    completions = [call.completion for call in calls]
    for index, (request, call) in enumerate(zip(asked.requests, calls, strict=True)):
        completion = call.completion
        choice: dict[str, Any] = {"index": index, "finish_reason": completion.finish}
        if chat:
            choice["message"] = {**call.reply.to_message(), "refusal": None}
            if completion.thought:
                choice["message"]["reasoning_content"] = completion.thought
            if call.parsed:
                choice["message"]["content"] = call.parsed.content or None
                choice["finish_reason"] = "tool_calls"
        else:
            choice["text"] = _continuation(completion, model)
        if request.stops and completion.finish == "stop":
            text = model.decode(completion.token_ids)
            stop = find_stop(text, request.stops, request.stops_anywhere)
            choice["stop_reason"] = stop and stop.text
        choice["logprobs"] = _log_probs(asked, completion, model) if asked.fields.logprobs else None
        if asked.fields.return_token_ids:
            choice["token_ids"] = completion.token_ids.tolist()
            choice["prompt_token_ids"] = np.asarray(request.prompt_ids).tolist()
        if prompt_log_probs:
            ids = np.asarray(request.prompt_ids).tolist()
            log_probs = prompt_log_probs[index].tolist()
            rows = [{str(i): {"logprob": p}} for i, p in zip(ids[1:], log_probs, strict=True)]
            choice["prompt_logprobs"] = [None, *rows]
        choices.append(choice)
    versions = sorted({completion.version for completion in completions})
    read = sum(len(request.prompt_ids) for request in asked.requests[:: asked.fields.n])
    sampled = sum(len(completion.token_ids) for completion in completions)
    return {
        "id": f"{'chatcmpl' if chat else 'cmpl'}-{uuid.uuid4().hex}",
        "object": "chat.completion" if chat else "text_completion",
        "created": int(time.time()),
        "model": model.name,
        "system_fingerprint": f"version-{'+'.join(map(str, versions))}",
        "choices": choices,
        "usage": {
            "prompt_tokens": read,
            "completion_tokens": sampled,
            "total_tokens": read + sampled,
        },
    }


def chunks(kind: Kind, body: Mapping[str, Any], whole: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the parts of a streamed answer: each choice in one part, then its end, then usage."""
    chat = kind == "chat"
    head = {key: value for key, value in whole.items() if key not in ("choices", "usage")}
    head["object"] = "chat.completion.chunk" if chat else "text_completion"
    parts: list[dict[str, Any]] = []
    for choice in whole["choices"]:
        first = {key: value for key, value in choice.items() if key != "message"}
        first["finish_reason"] = None
        last: dict[str, Any] = {"index": choice["index"], "finish_reason": choice["finish_reason"]}
        if chat:
            first["delta"] = dict(choice["message"])
            if calls := choice["message"].get("tool_calls"):
                first["delta"]["tool_calls"] = [
                    {"index": index, **call} for index, call in enumerate(calls)
                ]
            last["delta"] = {}
        else:
            last["text"] = ""
        parts += [{**head, "choices": [first]}, {**head, "choices": [last]}]
    options = body.get("stream_options")
    if isinstance(options, Mapping) and options.get("include_usage"):
        parts.append({**head, "choices": [], "usage": whole.get("usage")})
    return parts


def _continuation(completion: Completion, model: LanguageModel) -> str:
    """Return a completion's text without the ``<think>`` that it repeats from its prompt."""
    text, ids = completion.text, completion.token_ids
    if text.startswith("<think>") and len(ids) and not model.decode(ids).startswith("<think>"):
        return text.removeprefix("<think>")
    return text


def _log_probs(asked: Asked, completion: Completion, model: LanguageModel) -> dict[str, Any] | None:
    if len(completion.log_probs) != len(completion.token_ids):
        return None
    tokens = describe_tokens(model, completion.token_ids)
    log_probs = completion.log_probs.tolist()
    if asked.kind == "text":
        return {
            "tokens": [token.text for token in tokens],
            "token_logprobs": log_probs,
            "top_logprobs": None,
            "text_offset": [token.offset for token in tokens],
        }
    return {
        "content": [
            {
                "token": token.text,
                "logprob": value,
                "bytes": None if token.data is None else list(token.data),
                "top_logprobs": [],
            }
            for token, value in zip(tokens, log_probs, strict=True)
        ]
    }


def _messages(given: Any) -> tuple[Message, ...]:
    if not isinstance(given, list) or not 0 < len(given) <= MAX_MESSAGES:
        raise ApiError(
            f"`messages` must be a list of 1 to {MAX_MESSAGES:,} messages", param="messages"
        )
    messages: list[Message] = []
    called: dict[str, str] = {}  # the name of the tool, by the id of its call
    for index, message in enumerate(given):
        role = message.get("role") if isinstance(message, dict) else None
        if not isinstance(role, str) or role not in _ROLES:
            raise ApiError(
                f"messages[{index}] has the role {role!r:.80}. Allowed: {', '.join(_ROLES)}",
                param="messages",
            )
        if (carried := next(filter(message.get, _MESSAGE), None)) is not None:
            raise ApiError(
                f"messages[{index}] has `{carried}`, which is not supported here; only text and "
                "`tool_calls` are",
                param="messages",
            )
        calls = _tool_calls(message, index)
        called |= {call.id: call.name for call in calls}
        is_silent = role == "assistant" and message.get("content") is None
        content = "" if is_silent else _content(message, index)
        read = {**ParsedReply(content, calls).to_message(), "role": _ROLES[role]}
        if role == "tool":
            call_id = message.get("tool_call_id")
            if not isinstance(call_id, str) or call_id not in called:
                raise ApiError(
                    f"messages[{index}] has the role `tool`, and its `tool_call_id` "
                    f"{call_id!r:.80} is the id of no call before it",
                    param="messages",
                )
            read |= {"tool_call_id": call_id, "name": called[call_id]}
        messages.append(read)
    return tuple(messages)


def _content(message: Mapping[str, Any], index: int) -> str:
    content = message.get("content")
    if isinstance(content, list):
        if any(not isinstance(part, dict) or part.get("type") != "text" for part in content):
            raise ApiError(f"messages[{index}]: only text is understood", param="messages")
        content = "\n".join(str(part.get("text", "")) for part in content)
    if not isinstance(content, str):
        raise ApiError(f"messages[{index}] has no text in `content`", param="messages")
    return content


def _tool_calls(message: Mapping[str, Any], index: int) -> tuple[ToolCall, ...]:
    try:
        calls = tuple(
            ToolCall(call["id"], call["function"]["name"], call["function"]["arguments"])
            for call in message.get("tool_calls") or ()
        )
        is_text = all(isinstance(value, str) for call in calls for value in call)
        if not calls or (is_text and message["role"] == "assistant"):
            return calls
    except TypeError, KeyError:
        pass
    raise ApiError(
        f"messages[{index}]: only the role `assistant` has `tool_calls`, and each needs the texts "
        "`id`, `function.name` and `function.arguments`",
        param="messages",
    )


def _tools(given: Sequence[Any]) -> Tools:
    for index, tool in enumerate(given):
        function = tool.get("function") if isinstance(tool, dict) else None
        if not isinstance(function, dict) or not isinstance(function.get("name"), str):
            raise ApiError(
                f"tools[{index}] has no `function` with a `name`; only functions are supported",
                param="tools",
            )
    return given or None


def _check_texts(texts: Sequence[str], model: LanguageModel, param: str) -> None:
    """Refuse the texts of a prompt that are no Unicode or far too long, without tokenizing all.

    Tokenizing takes hundreds of bytes a character, so tokens are counted piece by piece, and only
    until the context is full. Cutting adds tokens; the exact length is checked afterwards.
    """
    text = "\n".join(texts)
    try:
        text.encode()
    except UnicodeEncodeError:
        raise ApiError(f"`{param}` has a lone surrogate, which is no text", param=param) from None
    if len(text) <= _COUNTED_CHARS:
        return
    tokens = 0
    for start in range(0, len(text), _COUNTED_CHARS):
        tokens += len(model.encode(text[start : start + _COUNTED_CHARS], marks=True))
        if tokens > 2 * model.max_context:
            raise ApiError(
                f"This model's context is {model.max_context} tokens; the prompt has "
                f"{len(text):,} characters, which is too long. Shorten it",
                param=param,
                code="context_length_exceeded",
            )


def _prompts(prompt: Any, model: LanguageModel, choices: int) -> list[Ids]:
    several: list[Any] = [prompt]
    if isinstance(prompt, list) and prompt and not isinstance(prompt[0], int):
        several = prompt
    if len(several) * choices > MAX_CHOICES:
        raise ApiError(
            f"{len(several):,} prompts with n={choices} are over the limit of {MAX_CHOICES:,} "
            "choices in one request. Send several requests",
            param="prompt",
        )
    prompts = [_prompt(item, model) for item in several]
    if any(len(ids) == 0 for ids in prompts):
        raise ApiError("`prompt` is empty; at least one token is needed", param="prompt")
    return prompts


def _prompt(prompt: Any, model: LanguageModel) -> Ids:
    if isinstance(prompt, str):
        _check_texts([prompt], model, "prompt")
        return model.encode(prompt, marks=True)  # clients render chat templates themselves
    if isinstance(prompt, list) and all(type(token) is int for token in prompt):
        size = int(getattr(model, "vocabulary", 2**31))  # a server's is not known here
        outside = next((token for token in prompt if not 0 <= token < size), None)
        if outside is not None:
            raise ApiError(
                f"`prompt` has the token id {outside}; {model.name} has {size} tokens, "
                f"0 to {size - 1}",
                param="prompt",
            )
        return np.asarray(prompt, np.int32)
    raise ApiError("`prompt` must be text, token ids, or a list of either", param="prompt")


def _room(
    fields: ChatFields | TextFields, model: LanguageModel, prompt: int, fits_limit: bool
) -> int:
    """Return how many tokens may follow a prompt of so many."""
    left = model.max_context - prompt
    name = "max_tokens" if fields.max_completion_tokens is None else "max_completion_tokens"
    standard = max(left, 1) if isinstance(fields, ChatFields) else _TEXT_TOKENS
    wanted = int(getattr(fields, name) or standard)
    if fits_limit and left > 0:
        return min(wanted, left)
    if wanted > left:
        raise ApiError(
            f"This model's context is {model.max_context} tokens; the prompt has {prompt} and "
            f"`{name}` is {wanted}. Shorten one of them",
            param=name,
            code="context_length_exceeded",
        )
    return wanted


def _read(kind: Kind, body: Mapping[str, Any]) -> ChatFields | TextFields:
    """Return the fields of a body, or refuse the first that is wrong or not honoured.

    A null is as good as an absent field.
    """
    given = {name: value for name, value in body.items() if value is not None}
    known = _FIELDS[kind].model_fields
    for name, value in given.items():
        if name in known or name in _PASSED_OVER:
            continue
        if name not in _REFUSED:
            name = name[:80]
            near = did_you_mean(name, (*known, *_REFUSED))
            raise ApiError(f"`{name}` is no field of this request.{near} Leave it out", param=name)
        harmless = _REFUSED[name]
        if value not in harmless:
            only = f", except with the value {json.dumps(harmless[0])}" if harmless else ""
            advice = _ADVICE.get(name, "leave it out")
            raise ApiError(f"`{name}` is not supported here{only}; {advice}", param=name)
    try:
        return _FIELDS[kind].model_validate(given)
    except ValidationError as error:
        first = error.errors()[0]
        name = [part for part in first["loc"] if isinstance(part, str)][-1]
        message = f"`{name}`: {first['msg']}; got {first['input']!r:.80}"
        raise ApiError(message, param=name) from None
