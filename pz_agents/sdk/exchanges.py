"""From the requests of a turn to its action: what is trained, what is logged, and what failed."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from pz_agents.errors import Failure, ModelError, RequestFailedError
from pz_agents.models.chat.message import Message
from pz_agents.models.openai.connection import OutOfTokensError
from pz_agents.models.openai.replies import objects_in, read_tool_calls
from pz_agents.models.records import Record
from pz_agents.rollout.failures import OF_REQUESTS
from pz_agents.rollout.request_log import REQUEST_LOG, UNREAD
from pz_agents.sdk.recording import recorded_action
from pz_agents.serving.api import ApiError
from pz_agents.serving.conversations import Call
from pz_agents.serving.sessions import Exchange
from pz_agents.types import Action, Truncation
from pz_envs._thoughts import drop_thoughts

_LONGEST_TEXT = 20_000
"""Characters of one text in the log. The middle of a longer one, such as an image, is left out."""
_REPEATED = ("tools", "response_format", "text")
"""Long fields, which are logged only when they change."""


def policy_calls(exchanges: Sequence[Exchange]) -> list[Call]:
    """Return the policy's replies that the client got, in the order in which they were given."""
    answered = sorted(exchanges, key=lambda exchange: exchange.ended)
    return [call for exchange in answered if not exchange.other_model for call in exchange.calls]


def find_failure(exchanges: Sequence[Exchange], *, was_stopped: bool) -> RequestFailedError | None:
    """Return the error of the first request that the program had to do without, if there is one.

    A refusal is harmless if the same question was answered later: clients retry, and fall back to
    simpler fields. After a full context or a disconnect, any later reply will do; after a second
    model's full context, only one of that model.
    The policy may spend its tokens without an answer, but a second model's reply must have one.
    A program may do without a route that pz lacks, such as embeddings, if it got any reply.
    """
    answered = list(filter(_has_answer, exchanges))
    for exchange in exchanges:
        if answered and not exchange.has_route:
            continue
        error, is_second = exchange.error, bool(exchange.other_model)
        is_spent = isinstance(error, OutOfTokensError) and not is_second
        if exchange in answered or is_spent or (was_stopped and not (error or exchange.calls)):
            continue
        failure = _failure_of(error)
        later = [other for other in answered if other.ended > exchange.began]
        if exchange.calls or (error and failure != "context"):
            later = [other for other in later if _asks_again(exchange, other)]
        elif is_second and failure == "context":
            later = [other for other in later if other.other_model == exchange.other_model]
        if later:
            continue
        cause = f"the context is full ({error})" if failure == "context" else error or UNREAD
        if not is_second:
            return RequestFailedError(
                f"a request to {exchange.route} got no reply: {cause}", failure
            )
        if exchange.calls:
            is_cut = exchange.calls[0].completion.finish == "length"
            cause = "it was cut at its token limit. Allow it more" if is_cut else "it was empty"
        name = exchange.name or exchange.other_model
        return RequestFailedError(
            f"the reply of the second model `{name}` has no answer: {cause}", "second_model"
        )
    return None


def _has_answer(exchange: Exchange) -> bool:
    if not exchange.other_model:
        return bool(exchange.calls)
    texts = (drop_thoughts(call.reply.content).text for call in exchange.calls)
    return any(map(str.strip, texts)) or any(call.reply.tool_calls for call in exchange.calls)


def _failure_of(error: Exception | None) -> Failure:
    if isinstance(error, ApiError) and error.code == "context_length_exceeded":
        return "context"
    if isinstance(error, ModelError) and error.failure in OF_REQUESTS:
        return error.failure
    return "no_reply"


def _record_of(exchange: Exchange) -> Mapping[str, Any]:
    """Return what an API model has noted of a request; of a local model's, how the reply ended."""
    if isinstance(exchange.error, ModelError) and exchange.error.record:
        return exchange.error.record
    if exchange.record or not exchange.calls:
        return exchange.record or {}
    call, record = exchange.calls[0], Record()
    done = call.completion
    if done.record:
        return done.record
    usage = done.usage or (len(call.prompt_ids), len(done.token_ids))
    record.read_tokens, record.sampled_tokens = usage
    record.add_reply(done.finish, call.reply.content, done.thought, len(call.reply.tool_calls))
    return record.to_json()


def _asks_again(first: Exchange, second: Exchange) -> bool:
    if not first.body:  # it could not be translated, so only its model is known
        return bool(first.name) and first.name == second.name
    question = [message.get("content") for message in _messages_of(first)[-1:]]
    has_question = any(message.get("content") in question for message in _messages_of(second))
    return has_question and first.other_model == second.other_model


def _messages_of(exchange: Exchange) -> list[Message]:
    if exchange.route == "/completions":
        return [{"role": "prompt", "content": exchange.body.get("prompt")}]
    return objects_in(exchange.body.get("messages"))


class RequestLog:
    """Writes the requests of one client into its actions; see ``rollout/request_log.py``."""

    def __init__(self) -> None:
        self._chat: list[object] = []
        self._repeated: dict[str, Any] = {}

    def make_action(
        self,
        text: str,
        exchanges: Sequence[Exchange],
        reward: float | None = None,
        stopped: Truncation = "",
    ) -> Action:
        """Return the action ``text`` with the samples and the record of a turn's requests."""
        log: dict[str, Any] = {"requests": list(map(self._describe, exchanges))}
        log |= {"stopped": stopped} if stopped else {}
        log |= {} if reward is None else {"own_reward": True}
        action = recorded_action(text, policy_calls(exchanges), reward)
        return replace(action, notes={**action.notes, REQUEST_LOG: log})

    def _describe(self, exchange: Exchange) -> Any:
        messages, replies = _messages_of(exchange), [call.message for call in exchange.calls]
        before, self._chat = self._chat, list(map(_essence, [*messages, *replies[:1]]))
        most = min(len(before), len(messages))
        kept = next((n for n in range(most) if before[n] != self._chat[n]), most)
        record, sent = _record_of(exchange), exchange.body
        if "fields" in record:
            sent = {**record["fields"], "tools": sent.get("tools")}
        fields = {
            name: "as before" if self._repeated.get(name) == value else value
            for name, value in sent.items()
            if name not in ("model", "messages", "prompt") and value is not None
        }
        self._repeated = {name: sent.get(name) for name in _REPEATED}
        optional = {
            "model": exchange.name,
            "other_model": exchange.other_model,
            "replies": replies,
            "error": exchange.error and str(exchange.error),
        }
        entry = {
            **record,
            "route": exchange.route,
            "fields": fields,
            "kept": kept,
            "messages": messages[kept:],
        }
        return _storable(entry | {name: value for name, value in optional.items() if value})


def _essence(message: Message) -> object:
    """Return what stays the same when a client sends a message again."""
    calls = [(call.id, call.name) for call in read_tool_calls(message)]
    return message.get("role"), message.get("content") or "", calls


def _storable(value: Any) -> Any:
    """Return a client's JSON without very long texts, lone surrogates and infinite numbers."""
    if isinstance(value, dict):
        return {_storable(key): _storable(part) for key, part in value.items()}
    if isinstance(value, list | tuple):
        return list(map(_storable, value))
    if isinstance(value, float):
        return json.loads(json.dumps(value), parse_constant=str)
    if not isinstance(value, str):
        return value
    half = _LONGEST_TEXT // 2
    text = value if len(value) <= _LONGEST_TEXT else f"{value[:half]} [...] {value[-half:]}"
    return text.encode("utf-8", "replace").decode()
