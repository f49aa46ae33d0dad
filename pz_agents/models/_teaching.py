"""One recorded chat as token rows for supervised training, with the trained tokens marked.

Each taught reply is what the chat template writes for it as the last message, after the prompt
that the template writes for the messages before it. Turns share a row as long as each prompt begins
with the row so far. Templates that drop past thoughts therefore give one row a turn. Nothing is
left out silently: what the template cannot write is refused, and what does not fit is counted.
Only a tokenizer and its template are needed, no weights.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from pz_agents.errors import ModelError
from pz_agents.models.chat.reply_writer import ChatMessage, Tools
from pz_agents.models.chat.tokenizer import ChatTokenizer
from pz_agents.models.protocol import begin_reply, close_reply
from pz_agents.types import Ids
from pz_envs.errors import DataError

ROLES = ("system", "user", "assistant", "tool")
"""The roles that a chat may have."""


class UnteachableChatError(ModelError, DataError):
    """A chat cannot be taught to a model. The message gives the cause, but not the file or row."""


class TaughtTurn(NamedTuple):
    """One reply to learn.

    Attributes:
        number: index of the reply among the chat's messages.
        prompt_ids: [P] all that the model reads before it.
        reply_ids: [N] the trained tokens; the last one ends the reply.
        follows_prompt: False where the template writes the reply without the thought tags that
            its generation prompt ends with. The model is then taught after another prompt than
            the one it is asked with.
    """

    number: int
    prompt_ids: Ids
    reply_ids: Ids
    follows_prompt: bool = True


class TaughtRow(NamedTuple):
    """One sequence: ``ids`` [L], and ``mask`` [L], which is True on trained tokens."""

    ids: Ids
    mask: NDArray[np.bool_]


@dataclass(frozen=True, slots=True, eq=False)
class TaughtChat:
    """What a model learns from one chat.

    Attributes:
        turns: the taught replies, in order; at least one.
        too_long: indices of the replies that are left out, because they do not fit into the
            context even with nothing but their own question.
        restarts: how often the context was full, so that a new row began without the oldest turns.
    """

    turns: tuple[TaughtTurn, ...]
    too_long: tuple[int, ...] = ()
    restarts: int = 0

    @property
    def rows(self) -> list[TaughtRow]:
        """The sequences that are trained on."""
        rows: list[TaughtRow] = []
        for turn in self.turns:
            ids = np.concatenate([turn.prompt_ids, turn.reply_ids])
            mask = np.arange(len(ids)) >= len(turn.prompt_ids)
            if rows and np.array_equal(turn.prompt_ids[: len(rows[-1].ids)], rows[-1].ids):
                earlier = rows.pop().mask
                mask[: len(earlier)] = earlier
            rows.append(TaughtRow(ids, mask))
        return rows


def teach_chat(
    model: Any,
    messages: Sequence[ChatMessage],
    *,
    tools: Tools = None,
    max_context: int | None = None,
) -> TaughtChat:
    """Return the tokens that teach ``model`` the replies of one chat.

    Args:
        model: a ``LanguageModel`` or a ``ChatTokenizer``.
        messages: each has a ``role`` of ``ROLES`` and a text ``content``; it may have
            ``tool_calls``, ``reasoning_content``, ``tool_call_id`` and ``name``. A reply with
            ``loss: False`` is context only. Messages after the last taught reply are not used.
        tools: JSON schemas of the tools that the model may call.
        max_context: most tokens in a row; None takes the model's, and no limit for a tokenizer.

    Raises:
        UnteachableChatError: there is no reply to learn, none fits into the context, or the chat
            template refuses or leaves out a part of the chat.
    """
    limit = max_context or getattr(model, "max_context", None)
    taught = _find_replies(messages)
    messages = messages[: taught[-1] + 1]
    chat = find_tokenizer(model)
    try:
        encoder = (
            _PlainEncoder(model, messages, tools)
            if chat is None
            else _Encoder(chat, messages, tools)
        )
        return _fit_turns(encoder, taught, limit)
    except UnteachableChatError:
        raise
    except ModelError as error:
        raise UnteachableChatError(str(error)) from error


def find_tokenizer(model: Any) -> ChatTokenizer | None:
    """Return the tokenizer of ``model``, or ``model`` if it is one; None without a template."""
    candidates = (model, getattr(model, "chat_tokenizer", None), getattr(model, "_chat", None))
    return next((chat for chat in candidates if isinstance(chat, ChatTokenizer)), None)


def _find_replies(messages: Sequence[ChatMessage]) -> list[int]:
    """Return the indices of the replies to learn; raises ``UnteachableChatError`` if none."""
    taught = []
    for index, message in enumerate(messages):
        role, content = message.get("role"), message.get("content")
        if role not in ROLES:
            raise UnteachableChatError(
                f"message {index + 1} has the role `{role}`. Allowed: {', '.join(ROLES)}"
            )
        if not isinstance(content, str) and not (content is None and message.get("tool_calls")):
            raise UnteachableChatError(f"the content of message {index + 1} is no text")
        if role == "assistant" and message.get("loss") is not False:
            taught.append(index)
    if not taught:
        raise UnteachableChatError("the chat has no reply to learn")
    if taught[0] == 0:
        raise UnteachableChatError(
            "the first message is the assistant's, so nothing comes before the reply. Put a "
            "message before it, or give it `loss: false`"
        )
    return taught


class _Encoder:
    """Encodes the turns of one chat with a chat template."""

    def __init__(self, chat: ChatTokenizer, messages: Sequence[ChatMessage], tools: Tools) -> None:
        self._template, self._writer = chat.template, chat.replies
        self._tools = self._template.guard_all(tools) if tools else None
        self.messages = [self._writer.prepare(message) for message in messages]
        self._writer.check_shown(self.messages, self._tools)
        self._text, self._ids = "", np.empty(0, np.int32)

    def encode(self, context: Sequence[int], number: int) -> TaughtTurn:
        """Return reply ``number`` after the messages whose indices are ``context``."""
        before = [self.messages[index] for index in context]
        prompt, reply, follows = self._writer.write(before, self.messages[number], self._tools)
        if self._text and prompt.startswith(self._text):
            added = self._template.encode_after(self._text, prompt[len(self._text) :])
            prompt_ids = np.concatenate([self._ids, added])
        else:
            prompt_ids = self._template.encode(prompt)
        reply_ids = self._template.encode_after(prompt, reply)
        self._text, self._ids = prompt + reply, np.concatenate([prompt_ids, reply_ids])
        return TaughtTurn(number, prompt_ids, reply_ids, follows)


class _PlainEncoder:
    """Encodes the turns of one chat for a model whose chat template is not in this process."""

    def __init__(self, model: Any, messages: Sequence[ChatMessage], tools: Tools) -> None:
        fields = [
            key for key in ("tool_calls", "reasoning_content") for m in messages if m.get(key)
        ]
        if tools or fields:
            raise ModelError(
                f"`{fields[0] if fields else 'tools'}` needs a chat template, and this model has "
                "none here. Use a folder with a transformers model"
            )
        self._model = model
        self.messages: list[ChatMessage] = [
            {"role": message["role"], "content": message["content"]} for message in messages
        ]

    def encode(self, context: Sequence[int], number: int) -> TaughtTurn:
        """Return reply ``number`` after the messages whose indices are ``context``."""
        prompt = self._model.render([self.messages[index] for index in context])
        reply = begin_reply(self._model, self.messages[number]["content"])
        return TaughtTurn(number, prompt, close_reply(self._model, reply))


def _fit_turns(
    encoder: _Encoder | _PlainEncoder, taught: Sequence[int], limit: int | None
) -> TaughtChat:
    """Encode each taught reply after as many earlier messages as ``limit`` tokens allow."""
    roles = [message["role"] for message in encoder.messages]
    turns: list[TaughtTurn] = []
    too_long: dict[int, int] = {}
    restarts = done = 0
    context: list[int] = []
    for number in taught:
        whole = [*context, *range(done, number)]
        done = number
        for context in _shorten(whole, roles):
            turn = encoder.encode(context, number)
            length = len(turn.prompt_ids) + len(turn.reply_ids)
            if limit is None or length <= limit:
                turns.append(turn)
                restarts += len(context) < len(whole)
                break
        else:
            too_long[number] = length
    if not turns:
        raise UnteachableChatError(
            f"the first reply ends after {too_long[taught[0]]} tokens; the model's context is "
            f"{limit}"
        )
    return TaughtChat(tuple(turns), tuple(too_long), restarts)


def _shorten(context: list[int], roles: Sequence[str]) -> Iterator[list[int]]:
    """Yield ``context``, and then ever fewer of its newest messages.

    System messages stay. The older half of the questions goes first, each with what followed it.
    After that the last question stays, and the older half of the tool calls that followed it goes.
    """
    yield context
    questions = [
        index
        for index in context
        if roles[index] == "user" and (index == 0 or roles[index - 1] != "user")
    ]
    while len(questions) > 1:
        questions = questions[len(questions) // 2 :]
        context = [index for index in context if index >= questions[0] or roles[index] == "system"]
        yield context
    calls = [index for index in context if roles[index] == "assistant"]
    while len(calls) > 1:
        calls = calls[len(calls) // 2 :]
        context = [
            index for index in context if index >= calls[0] or roles[index] in ("system", "user")
        ]
        yield context
