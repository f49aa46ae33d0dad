"""Reads the refusals of OpenAI-compatible servers, and learns from them how to ask.

``classify`` says once what a refusal is, by its status first. Only a wrong request teaches how to
ask: servers differ in the fields that they take, and a refusal names the field, in ``param``, in
the ``loc`` of a validation error, or in its sentence. No list of vendors is needed. ``Habits``
keeps what was learned, so that each thing is refused once.
"""

import math
import re
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from email.utils import parsedate_to_datetime
from typing import Any, Literal

from pz_agents.models.openai.replies import vendor_fields
from pz_agents.models.protocol import Message

Kind = Literal[
    "passing", "no_access", "too_long", "out_of_tokens", "broken_reply", "withheld", "wrong_request"
]

_PASSING = (408, 409, 425, 499)
"""Statuses below 500 after which the same request may well be answered."""
_LARGEST_SEED = 2**31 - 1
_FEWEST_TOKENS = 16
_NEARLY_GREEDY = 0.01
_NOTHING = "(nothing)"

NO_FILTERS: Mapping[str, float] = {"top_k": -1, "repetition_penalty": 1.0, "min_p": 0.0}
"""Switches off what vLLM would else take from the model's ``generation_config.json``."""

NO_LLAMA_FILTERS: Mapping[str, float] = {"top_k": -1, "repeat_penalty": 1.0, "min_p": 0.0}
"""The same for llama.cpp, whose own defaults are ``top_k`` 40 and ``min_p`` 0.05."""

_NEUTRAL: Mapping[str, float] = {"temperature": 1.0, "top_p": 1.0, "n": 1, **NO_FILTERS}
"""Values that ask for nothing; of two fields that exclude each other, that one goes."""

_OTHER_NAMES: Mapping[str, str] = {
    "max_tokens": r"max_?(?:new_?|output_?|completion_?)?tokens",
    "seed": r"(?:random_?)?seed",
    "stop": r"stop_?(?:sequences?|strings?|words?)",
}
"""How refusals spell some fields beside their own names."""

_NUMBER = re.compile(r"(?<![\w.-])\d[\d,]*(?:\.\d+)?(?![\w-]|\.\d)")
_LENGTH = re.compile(r"context|prompt|input|messages?\b|too many tokens", re.IGNORECASE)
_TOO_LONG = re.compile(
    r"too (long|large|many)|exceed|longer than|overflow|reduce|range of input"
    r"|maximum context|must be <=",
    re.IGNORECASE,
)
_CONTEXT_LENGTH = (
    re.compile(r"(?:[<>]=?|≤)\s*([\d,]{3,})"),
    re.compile(r"context[ _](?:length|size|window|limit)\D{0,60}?([\d,]{3,})", re.IGNORECASE),
    re.compile(r"([\d,]{3,})(?: tokens?)? (?:maximum|context)", re.IGNORECASE),
    re.compile(r"(?:maximum|at most|cannot exceed|allowed|limit)\D{0,60}?([\d,]{3,})", re.I),
    re.compile(r"\[\s*\d+\s*,\s*([\d,]{3,})\s*\]"),
)
_UNKNOWN = re.compile(r"unknown|unrecogni[sz]ed|unsupported|extra|permitted|no such", re.IGNORECASE)
_UNWANTED = re.compile(
    r"unknown|unrecogni[sz]ed|unsupported|not (?:permitted|allowed|supported)|remove", re.IGNORECASE
)
_BAD_VALUE = re.compile(r"invalid|must be|not support|out of range|too large", re.IGNORECASE)
_SYSTEM = re.compile(r"\b(system|developer|roles?)\b", re.IGNORECASE)
_SPENT = re.compile(r"insufficient|billing|balance\b|credits?\b|payment|\bspen[dt]", re.IGNORECASE)
_NO_ACCOUNT = re.compile(
    r"credit balance|(?:insufficient|out of|not enough|no)[ _](?:credits?|balance|funds|quota)"
    r"|billing[ _](?:hard[ _])?limit|(?:usage|spend\w*) limits?\b|arrearage"
    r"|budget has been exceeded|(?:invalid|incorrect|expired)[ _](?:x-)?api[ _-]?key"
    r"|api[ _-]?key[ _](?:is |has )?(?:not valid|invalid|expired)",
    re.IGNORECASE,
)
_GO_TIMEOUT = re.compile(r"context (?:deadline exceeded|cancell?ed)", re.IGNORECASE)
"""What gateways written in Go say of any timeout."""
_TEMPLATE_REFUSAL = re.compile(r"\brole (?:is )?not supported|\broles must alternate", re.I)
"""What chat templates raise. Some servers pass it on with status 500."""
_LONG_INPUT = re.compile(r"\b(?:input|prompt)\b[^.]{0,30}\bexceeds\b[^.]{0,30}\bcontext", re.I)
_OF_TOKENS = re.compile(r"context[ _](?:length|size|window)|\btokens\b|n_ctx", re.IGNORECASE)
_OF_RATE = re.compile(
    r"\brate\b|quota|\bper (?:sec|min|hour|day)|\btp[md]\b|\btimed? ?out", re.IGNORECASE
)
_OVER_QUOTA = re.compile(r"request (?:is )?too large|must be reduced", re.IGNORECASE)
_LIMIT_REACHED = re.compile(
    r"(?:max_\w*tokens|output limit)\b[^.]{0,60}\b(?:was|were|been) (?:reached|hit|exhausted)", re.I
)
_MODERATED = re.compile(
    r"flagged|moderation|content[ _](?:management )?(?:policy|filter)|policy_violation"
    r"|\b(?:bio|cyber)_policy",
    re.IGNORECASE,
)
_AGAIN = re.compile(
    r"(?:try again|retry|reset\w*)\D{0,20}?((?:\d+(?:\.\d+)?\s*(?:ms|d|h|m|s)[a-z]*\s*)+)", re.I
)
_BROKEN_REPLY = re.compile(
    r"error parsing tool call|tool_use_failed|output_parse_failed|json_validate_failed", re.I
)
"""What Ollama and Groq say in place of a reply that they cannot parse."""
_STATUS = re.compile(r"\b(?:code|status|error|http)\W{0,4}[45]\d\d\b", re.IGNORECASE)
"""An HTTP status inside a refusal, as gateways repeat it. It is no limit."""
_OF_BOUND = re.compile(
    r"[<>≤\[]|\b(?:most|maximum|max|than|range|between|exceed\w*|limit\w*|up to|allow\w*)\b", re.I
)
_ECHOES = ("input", "body", "request")
_SPAN = re.compile(r"(\d+(?:\.\d+)?)\s*(ms|d|h|m|s)", re.IGNORECASE)
_STATUSES = {
    **dict.fromkeys(("rate_limit", "insufficient_quota"), 429),
    **dict.fromkeys(("invalid_", "context_length", "policy", "content_filter"), 400),
    **dict.fromkeys(("image", "data_residency"), 400),
}
"""The status that an error inside an answer stands for, by words in its code or its type."""
_UNITS = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}


@dataclass(frozen=True, slots=True)
class Refusal:
    """An error's answer: its JSON where it was any, its text, and its headers."""

    body: Any
    text: str
    headers: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Habits:
    """How a server wants to be asked; each change is a new object.

    left_out: fields that are not sent.
    names: fields that are sent under another name.
    most, least: bounds of numbers; a seed above its bound is cut to its lower bits.
    joins_system: the system message is sent at the beginning of the first user message.
    renames_developer: the role ``developer`` is sent as ``system``.
    left_out_of_messages: fields that the server puts on its replies and does not take back.
    tools_without_reasoning: a request with tools has ``reasoning_effort="none"``.
    """

    left_out: frozenset[str] = frozenset()
    names: Mapping[str, str] = field(default_factory=dict)
    most: Mapping[str, float] = field(default_factory=dict)
    least: Mapping[str, float] = field(default_factory=dict)
    joins_system: bool = False
    renames_developer: bool = False
    left_out_of_messages: frozenset[str] = frozenset()
    tools_without_reasoning: bool = False

    def apply(self, fixed: Mapping[str, Any], adaptable: Mapping[str, Any]) -> dict[str, Any]:
        """Return the body to send. Until something has been refused, it is the given fields."""
        body = {**self.fields(adaptable), **fixed}
        if "messages" in body:
            body["messages"] = self.messages(body["messages"])
        if self.tools_without_reasoning and body.get("tools"):
            body.setdefault("reasoning_effort", "none")
        return body

    def fields(self, asked: Mapping[str, Any]) -> dict[str, Any]:
        """Return the fields to send for those that are ``asked`` for."""
        sent = {}
        for name, value in asked.items():
            if name in self.left_out:
                continue
            if name == "seed" and name in self.most:
                value &= int(self.most[name])
            elif name in self.most:
                value = min(value, self.most[name])
            if name in self.least:
                value = max(value, self.least[name])
            sent[self.names.get(name, name)] = value
        return sent

    def messages(self, messages: Sequence[Message]) -> list[Message]:
        """Return the messages to send."""
        said: list[Message] = []
        for message in messages:
            kept = {k: v for k, v in message.items() if k not in self.left_out_of_messages}
            is_renamed = self.renames_developer and kept.get("role") == "developer"
            said.append({**kept, "role": "system"} if is_renamed else kept)
        if self.joins_system and len(said) > 1 and said[0].get("role") == "system":
            first, second = (message.get("content") for message in said[:2])
            if isinstance(first, str) and isinstance(second, str):
                return [{"role": "user", "content": f"{first}\n\n{second}"}, *said[2:]]
        return said

    def after(
        self,
        refusal: Refusal,
        asked: Mapping[str, Any],
        messages: Sequence[Message] = (),
        sent: Mapping[str, Any] = {},
    ) -> tuple[Habits, str] | None:
        """Return the habits that the refusal asks for, and in words what changes.

        Args:
            refusal: of a request with these habits.
            asked: the fields that may be changed, by their own names.
            messages: those that were sent.
            sent: the whole body that was refused.

        Returns:
            None where the refusal names nothing that could be sent otherwise.
        """
        if needs_no_reasoning(refusal) and sent.get("tools") and "reasoning_effort" not in sent:
            told = (
                "tools are sent with reasoning_effort=none, as the server demands. For tools with "
                "reasoning, add ?api=responses to the model"
            )
            return replace(self, tools_without_reasoning=True), told
        left = {name: value for name, value in asked.items() if name not in self.left_out}
        name = _refused_field(refusal, left, self.names)
        if name is None:
            return self._other_messages(messages, refusal.text)
        other = self._otherwise(name, left[name], refusal.text)
        if other is not None:
            return other
        told = f"`{name}` is left out, so the server's own value holds"
        return replace(self, left_out=self.left_out | {name}), told

    def adaptation_of(self, name: str) -> tuple[object, ...]:
        """Return the other name and the bounds of the field ``name``; None where it has none."""
        return self.names.get(name), self.most.get(name), self.least.get(name)

    def _other_messages(self, messages: Sequence[Message], text: str) -> tuple[Habits, str] | None:
        """Return how to send refused messages otherwise; None: the refusal is not about them."""
        replies = (message for message in messages if message.get("role") == "assistant")
        for name in sorted({name for reply in replies for name in vendor_fields(reply)}):
            if re.search(rf"\b{re.escape(name)}\b", text) and _UNWANTED.search(text):
                names = self.left_out_of_messages | {name}
                return replace(self, left_out_of_messages=names), f"`{name}` is not sent back"
        roles = [message.get("role") for message in messages] if _SYSTEM.search(text) else []
        if "developer" in roles:
            return replace(self, renames_developer=True), "the role `developer` is sent as `system`"
        if "system" in roles and not self.joins_system and "tool_call" not in text:
            told = "the system message joins the first user message"
            return replace(self, joins_system=True), told
        return None

    def _otherwise(self, name: str, value: Any, text: str) -> tuple[Habits, str] | None:
        """Return how to send a refused field otherwise; None: not at all."""
        numbers = [float(each.replace(",", "")) for each in _NUMBER.findall(_STATUS.sub("", text))]
        if name in ("max_tokens", "max_completion_tokens"):
            sent = min(value, self.most.get(name, math.inf))
            lower = [each for each in numbers if _FEWEST_TOKENS <= each < sent]
            wants_other_name = _UNWANTED.search(text) and "max_completion_tokens" in text
            if lower and _OF_BOUND.search(text) and (name in self.names or not wants_other_name):
                return self._at_most(name, int(max(lower)))
            if name not in self.names:
                other = "max_completion_tokens" if name == "max_tokens" else "max_tokens"
                told = f"`{name}` is sent as `{other}`"
                return replace(self, names={**self.names, name: other}), told
        elif name == "seed" and name not in self.most and not _UNKNOWN.search(text):
            return self._at_most(name, _LARGEST_SEED)
        elif name == "temperature" and value > 1 and name not in self.most:
            lower = [each for each in numbers if 0 < each < value]
            return self._at_most(name, max(lower)) if lower else None
        elif name == "temperature" and value == 0 and name not in self.least:
            told = f"`{name}` is at least {_NEARLY_GREEDY}"
            return replace(self, least={**self.least, name: _NEARLY_GREEDY}), told
        return None

    def _at_most(self, name: str, most: float) -> tuple[Habits, str]:
        return replace(self, most={**self.most, name: most}), f"`{name}` is at most {most}"


def fill_empty(messages: Sequence[Message]) -> list[Message]:
    """Return the messages of pz's own agents as every server takes them.

    Only one with tool calls is empty: many servers refuse an empty message, and a model that spent
    all its tokens on a thought has said nothing. Only chat templates read a result's ``name``.
    """
    filled: list[Message] = []
    for message in messages:
        kept = {name: value for name, value in message.items() if name != "name"}
        if not (kept.get("content") or "").strip():
            kept["content"] = None if kept.get("tool_calls") else _NOTHING
        filled.append(kept)
    return filled


def needs_no_reasoning(refusal: Refusal) -> bool:
    """Return whether the server takes tools only with ``reasoning_effort="none"``."""
    return all(word in refusal.text.lower() for word in ("reasoning_effort", "tool"))


def classify(status: int, refusal: Refusal) -> Kind:
    """Return what a refusal is. Its words count only as far as its status leaves that open.

    ``passing`` may be answered if it is sent again, and after ``no_access`` nothing will be: the
    key, the model or the money is missing. ``withheld`` is a content filter's, and
    ``out_of_tokens`` is a reply that was all thought. ``broken_reply`` is the model's own mistake.
    """
    if _BROKEN_REPLY.search(refusal.text):
        return "broken_reply"
    if "budget_exceeded" in refusal.text and not _asks_to_wait(refusal):  # LiteLLM's
        return "no_access"
    if status == 429:
        if is_over_quota(refusal):
            return "too_long"
        return "no_access" if is_spent(refusal) else "passing"
    if status == 500 and _TEMPLATE_REFUSAL.search(refusal.text):
        return "wrong_request"
    if status >= 500 or status in _PASSING:
        return "too_long" if _names_context(refusal) else "passing"
    if status in (401, 402, 404):
        return "no_access"
    if _MODERATED.search(refusal.text):
        return "withheld"
    if status == 403 or _NO_ACCOUNT.search(refusal.text):
        return "no_access"
    if _GO_TIMEOUT.search(refusal.text):
        return "passing"
    if _LIMIT_REACHED.search(refusal.text):
        return "out_of_tokens"
    is_too_long = status == 413 or context_length(refusal) is not None
    return "too_long" if is_too_long else "wrong_request"


def classify_persistent(status: int, refusal: Refusal) -> Kind:
    """Return what a ``passing`` refusal is once it has outlasted the retries.

    Some gateways give status 500 to every error of the server behind them.
    """
    if status != 500 or _GO_TIMEOUT.search(refusal.text) or _OF_RATE.search(refusal.text):
        return "passing"
    if _OF_TOKENS.search(refusal.text) and context_length(refusal) is not None:
        return "too_long"
    is_of_field = _UNWANTED.search(refusal.text) or _BAD_VALUE.search(refusal.text)
    return "wrong_request" if is_of_field else "passing"


def _names_context(refusal: Refusal) -> bool:
    """Return whether a refusal surely names the length of a context, and no other limit."""
    text = f"{refusal.text} {' '.join(name for name, _ in _leaves(refusal.body))}"
    is_other = _GO_TIMEOUT.search(refusal.text) or _OF_RATE.search(refusal.text)
    is_sure = context_length(refusal) or _LONG_INPUT.search(refusal.text)
    return bool(_OF_TOKENS.search(text) and not is_other and is_sure)


def context_length(refusal: Refusal) -> int | None:
    """Return the context that a refusal of a too long request names.

    0: the request was too long, and the refusal does not say by how much. None: it was refused for
    something else.
    """
    for name, value in _leaves(refusal.body):
        if name == "n_ctx" and isinstance(value, int):
            return value
    text = _STATUS.sub("", refusal.text)
    if not (is_over_quota(refusal) or (_LENGTH.search(text) and _TOO_LONG.search(text))):
        return None
    for pattern in _CONTEXT_LENGTH:
        if match := pattern.search(text):
            return int(match[1].replace(",", ""))
    return 0


def list_neutral_filters(card: Mapping[str, Any]) -> Mapping[str, float]:
    """Return the fields that switch off the sampling filters which a server applies unasked."""
    if card.get("owned_by") == "llamacpp":
        return NO_LLAMA_FILTERS
    return NO_FILTERS if "max_model_len" in card else {}  # vLLM and its kin tell that


def read_context(card: Any) -> int | None:
    """Return the context that a model's entry in ``/models`` tells, whatever it calls it."""
    found = [
        value
        for name, value in _leaves(card)
        if re.search(r"context|ctx|max_model_len|max_input|input_?token", name, re.IGNORECASE)
        and "train" not in name.lower()
        and isinstance(value, int)
        and value >= 64
    ]
    return min(found, default=None)


def pause_of(refusal: Refusal) -> float | None:
    """Return the seconds after which a server wants to be asked again; None: it does not say."""
    headers = {name.lower(): value for name, value in refusal.headers.items()}
    for name, unit in (("retry-after-ms", 0.001), ("retry-after", 1.0)):
        value = headers.get(name, "")
        try:
            return max(float(value) * unit, 0.0)
        except ValueError:
            pass
        try:
            return max(parsedate_to_datetime(value).timestamp() - time.time(), 0.0)
        except TypeError, ValueError:
            pass
    for name, value in _leaves(refusal.body):
        if name.lower() in ("retrydelay", "retry_after") and (spans := _SPAN.findall(str(value))):
            return _seconds(spans)
    match = _AGAIN.search(refusal.text)
    return _seconds(_SPAN.findall(match[1])) if match else None


def is_spent(refusal: Refusal) -> bool:
    """Return whether what was paid for is used up, so that waiting a little would not help."""
    return not _asks_to_wait(refusal) and bool(_SPENT.search(refusal.text))


def _asks_to_wait(refusal: Refusal) -> bool:
    return pause_of(refusal) is not None or "in_flight" in refusal.text


def is_over_quota(refusal: Refusal) -> bool:
    """Return whether one request alone exceeds a limit of rate, so that waiting cannot help."""
    return bool(_OVER_QUOTA.search(refusal.text))


def _seconds(spans: Sequence[tuple[str, str]]) -> float:
    return sum(float(number) * _UNITS[unit.lower()] for number, unit in spans)


def _refused_field(
    refusal: Refusal, fields: Mapping[str, Any], names: Mapping[str, str]
) -> str | None:
    """Return the field of ``fields`` that a refusal is about; None: it names none of them."""
    by_name = {**{name: name for name in fields}, **{names[n]: n for n in fields if n in names}}
    for key, value in _leaves(refusal.body):
        # `param` of OpenAI's errors, `loc` of pydantic's, `field` of Google's.
        if key in ("param", "loc", "field"):
            last = re.split(r"[.\[\]]+", str(value).strip(".[]"))[-1]
            if last in by_name:
                return by_name[last]
    found = []
    for name in fields:
        plain = _OTHER_NAMES.get(name, name.replace("_", "_?"))
        # A short word such as `stop` is surely a name only where it is marked as one.
        pattern = rf"(?<![A-Za-z_])(?:{plain})(?![A-Za-z_])|[\"'`]{name}[\"'`]"
        if match := re.search(pattern, refusal.text, re.IGNORECASE):
            found.append((fields[name] != _NEUTRAL.get(name), match.start(), name))
    if found:
        return min(found)[2]
    # A word of everyday language; it means the field where no other one is named.
    return "stop" if "stop" in fields and re.search(r"\bstop\b", refusal.text, re.I) else None


def _leaves(value: Any, name: str = "") -> Iterator[tuple[str, Any]]:
    """Yield each value of nested JSON with the name that it, or the list around it, stands under.

    What repeats the request is left out: a game's text may name anything.
    """
    if isinstance(value, Mapping):
        for key, inner in value.items():
            if key not in _ECHOES:
                yield from _leaves(inner, str(key))
    elif isinstance(value, list | tuple):
        for inner in value:
            yield from _leaves(inner, name)
    else:
        yield name, value


def parse_refusal(response: Any) -> tuple[int, Refusal]:
    """Return the status that an error's HTTP response (of httpx) stands for, and what it says."""
    try:
        body = response.json()
    except ValueError:
        refusal = Refusal(None, response.text, dict(response.headers))
    else:
        refusal = Refusal(body, _text_of(body), dict(response.headers))
    return _read_status(response.status_code, refusal), refusal


def _read_status(status: int, refusal: Refusal) -> int:
    """Return 429 for a 402 that passes: at OpenRouter, open requests hold a part of the credit."""
    is_held = status == 402 and _asks_to_wait(refusal)
    return 429 if is_held else status


def read_refusal(error: Any) -> tuple[int, Refusal]:
    """Return the status and the refusal that an answer holds in place of a completion."""
    codes = [str(value) for name, value in _leaves(error) if name in ("code", "type")]
    named = (status for words, status in _STATUSES.items() if words in " ".join(codes))
    numbers = (int(code) for code in codes if re.fullmatch(r"[45]\d\d", code))
    status = next(numbers, None) or next(named, 500)
    refusal = Refusal(error, _text_of(error))
    return _read_status(status, refusal), refusal


def _text_of(body: Any) -> str:
    texts = (value for _, value in _leaves(body) if isinstance(value, str))
    return " ".join(text for text in texts if not text.isdecimal())
