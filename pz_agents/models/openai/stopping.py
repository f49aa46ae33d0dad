"""Applies stop texts to the answers of a chat server, which would apply them to thoughts too.

Where the chat template opens the thought, a thought that a server has stopped looks like an answer.
So ``stop`` is sent only to a model whose replies have shown that it answers at once. All others
write their whole reply, and it is cut here.
"""

from collections.abc import Callable, Mapping
from typing import Any

from pz_agents.models.metering import Answered
from pz_agents.models.openai.replies import (
    Choice,
    describe_withheld,
    objects_in,
    read_finish,
    read_reply,
    read_tool_calls,
)
from pz_agents.models.openai.responses import OUTPUT_ITEMS
from pz_agents.models.stop_texts import cut_at_stop, find_stop, has_answer
from pz_envs._thoughts import drop_thoughts

_MOST_CUT = 8
"""A reply that reaches its limit may be an unfinished thought. After so many, none is likely."""


class StopSender:
    """Learns whether one model may be sent stop texts. Several threads may use it."""

    def __init__(self) -> None:
        self._has_answered = self._has_preamble = False
        self._cut_replies = 0

    def ask(
        self, fields: Mapping[str, Any], send: Callable[[Mapping[str, Any]], Answered]
    ) -> Answered:
        """Return what ``send`` gets for ``fields``, with each reply ended by their ``stop``."""
        stops = fields.get("stop")
        stops = [stops] if isinstance(stops, str) else stops
        if not (isinstance(stops, list) and stops and all(isinstance(s, str) for s in stops)):
            return send(fields)  # the server says what is wrong with it
        stops = list(filter(None, stops))
        answered = send(fields) if self._has_answered and not self._has_preamble else None
        is_lost = answered is not None and "stop" in answered.sent and _is_empty(answered.answer)
        if answered is None or is_lost:
            answered = send({name: value for name, value in fields.items() if name != "stop"})
        if is_lost and not _is_empty(answered.answer):  # llama.cpp hides leading line breaks
            self._has_preamble = True
        if not (choices := _read_choices(answered.answer)):
            return answered
        for choice in choices:
            text, thought = read_reply(choice["message"])
            is_spared = find_stop(text, stops) != find_stop(text, stops, anywhere=True)
            if thought or is_spared or drop_thoughts(text).text != text:
                self._has_preamble = True
            elif text:
                is_cut = read_finish(choice) == "length"
                self._cut_replies += is_cut
                self._has_answered |= not is_cut or self._cut_replies >= _MOST_CUT
        cut = [_cut_choice(choice, stops) for choice in choices]
        return answered._replace(answer={**answered.answer, "choices": cut})


def _read_choices(answer: Any) -> list[Choice]:
    choices = objects_in(answer.get("choices")) if isinstance(answer, Mapping) else []
    return [choice for choice in choices if isinstance(choice.get("message"), Mapping)]


def _is_empty(answer: Any) -> bool:
    """Return whether a stop text may have ended a reply before its answer began."""
    return any(
        read_finish(choice) == "stop"
        and not (describe_withheld(choice) or choice["message"].get("refusal"))
        and not (read_tool_calls(choice["message"]) or has_answer(read_reply(choice["message"])[0]))
        for choice in _read_choices(answer)
    )


def _cut_choice(choice: Choice, stops: list[str]) -> Choice:
    """Return a choice as a server would that has stopped at the right place."""
    message = choice["message"]
    text, thought = read_reply(message)
    kept = cut_at_stop(text, stops)
    if kept == text or read_tool_calls(message) or describe_withheld(choice):
        return choice
    if thought and not isinstance(message["content"], str):  # the thought was one of its parts
        message = {**message, "reasoning_content": thought}
    message = {name: value for name, value in message.items() if name != OUTPUT_ITEMS}
    stop = find_stop(text, stops)
    ending = {"finish_reason": "stop", "stop_reason": stop.text} if stop else {}
    if isinstance(log_probs := choice.get("logprobs"), Mapping) and log_probs.get("content"):
        tokens, excess = list(objects_in(log_probs["content"])), len(text) - len(kept)
        while tokens and (excess := excess - len(str(tokens[-1].get("token", "")))) >= 0:
            tokens.pop()  # from the end, since the tokens of a thought may come first
        choice = {**choice, "logprobs": {**log_probs, "content": tokens}}
    return {**choice, "message": {**message, "content": kept}, **ending}
