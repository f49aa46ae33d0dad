"""Conversations that go on from the token ids that were sampled, never from their text."""

import contextlib
import json
import threading
from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

import numpy as np

from pz_agents.errors import ModelError
from pz_agents.models.chat.message import Message, ParsedReply, Tools
from pz_agents.models.openai.replies import add_vendor_fields, read_tool_calls
from pz_agents.models.protocol import Completion, LanguageModel, past_reply, render_with_tools
from pz_agents.types import Ids

Kind = Literal["chat", "text"]

_MOST_CONVERSATIONS = 4096


@dataclass(frozen=True, slots=True, eq=False)
class Call:
    """One choice that was served: what the model read and what it sampled.

    ``tools`` are the schemas on offer, and ``parsed`` is the reply if it has called any.
    """

    kind: Kind
    prompt_ids: Ids
    completion: Completion
    temperature: float
    messages: tuple[Message, ...] = ()
    tools: Tools = None
    parsed: ParsedReply | None = None

    @property
    def reply(self) -> ParsedReply:
        """The reply's text and its tool calls."""
        return self.parsed or ParsedReply(self.completion.text)

    @property
    def message(self) -> Message:
        """The reply as the next message of its chat, with the fields that its server wants back."""
        return add_vendor_fields(self.reply.to_message(), self.completion.message or {})


class Memory:
    """Which token ids the last conversations consist of that replies were given in."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._ids: OrderedDict[tuple[tuple[str, ...], ...], Ids] = OrderedDict()

    def add(self, model: LanguageModel, call: Call) -> None:
        """Remember the conversation that ``call`` ended; its first telling is kept."""
        sampled = call.completion.token_ids
        if len(sampled) == 0:
            return
        has_own_end = call.parsed is not None and not model.decode(sampled[-1:])
        reply = sampled if has_own_end else past_reply(model, sampled)
        ids = np.concatenate([call.prompt_ids, reply])
        key = _key([*call.messages, call.reply.to_message()], call.tools)
        with self._lock:
            self._ids.setdefault(key, ids)
            while len(self._ids) > _MOST_CONVERSATIONS:
                self._ids.popitem(last=False)

    def render(self, model: LanguageModel, messages: Sequence[Message], tools: Tools = None) -> Ids:
        """Return the prompt's ids: those of the longest beginning that is known, and the rest.

        All is rendered anew where the template lets no such message follow the known reply's end.
        """
        key = _key(messages, tools)
        for length in range(len(messages) - 1, 0, -1):
            with self._lock:
                ids = self._ids.get(key[: length + 1])
            if ids is not None:
                with contextlib.suppress(ModelError):
                    return np.concatenate([ids, model.render(messages[length:], continuation=True)])
        return render_with_tools(model, messages, tools)


class VendorFields:
    """Puts back what a server has attached to its tool calls, such as a thought signature.

    Servers demand these fields in the next request. Many clients drop them, and so does a
    translation to another API.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._replies: OrderedDict[tuple[object, ...], Message] = OrderedDict()

    def add(self, reply: Message, position: int) -> None:
        """Remember a server's ``reply`` that follows ``position`` messages."""
        if key := _calls_key(reply):
            with self._lock:
                # Some servers give every call the same id, so the position is tried first.
                self._replies[key] = self._replies[position, *key] = reply
                while len(self._replies) > 2 * _MOST_CONVERSATIONS:
                    self._replies.popitem(last=False)

    def restore(self, messages: Sequence[Message]) -> list[Message]:
        """Return ``messages``, each known reply with the fields that it has lost."""
        restored = []
        for position, message in enumerate(messages):
            key = _calls_key(message)
            with self._lock:
                reply = self._replies.get((position, *key)) or self._replies.get(key)
            restored.append(add_vendor_fields(message, reply) if reply else message)
        return restored


def _key(messages: Sequence[Message], tools: Tools) -> tuple[tuple[str, ...], ...]:
    """Return one entry for the tools, and one for each message."""
    return (json.dumps(tools, sort_keys=True),), *map(_message_key, messages)


def _message_key(message: Message) -> tuple[str, ...]:
    """Return what identifies a message. Clients serialize tool calls anew and drop their text."""
    calls = _calls_key(message)
    return ("tool_calls", *calls) if calls else (message["role"], message["content"])


def _calls_key(message: Message) -> tuple[str, ...]:
    calls = read_tool_calls(message)
    return tuple(f"{call.id} {call.name} {_normalize(call.arguments)}" for call in calls)


def _normalize(arguments: str) -> str:
    try:
        return json.dumps(json.loads(arguments), sort_keys=True)
    except ValueError, RecursionError:
        return arguments
