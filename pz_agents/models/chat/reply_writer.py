"""The text that a chat template writes for a reply: with its thought, its tool calls and its end.

A reply is the difference between two renderings: the chat with the reply as its last message, and
the generation prompt before it. What a template can show (thoughts, tool calls, roles) is found by
rendering marker words; no template is known by name. All text here is guarded (``ChatTemplate``).
"""

import json
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any, NamedTuple, Protocol

from pz_agents.errors import ModelError
from pz_agents.models.chat.message import Tools as Tools
from pz_envs._thoughts import THOUGHT_TAGS, drop_thoughts, unify_thoughts

ChatMessage = Mapping[str, Any]
"""``role``, ``content``, and perhaps ``tool_calls``, ``reasoning_content``, ``name`` and more."""

_MOST_SHAPES = 4096
"""Most sequences of roles for which the result of ``check_shown`` is kept."""

_TAIL = 64
"""Characters at a prompt's end in which a template may open or close a thought."""

_ASKED, _ANSWER, _THOUGHT = "pzQuestion", "pzAnswer", "pzThought"
_QUESTION: ChatMessage = {"role": "user", "content": _ASKED}
_OPENERS = "|".join(map(re.escape, THOUGHT_TAGS))
_CLOSERS = "|".join(map(re.escape, THOUGHT_TAGS.values()))
_PROMPT_END = re.compile(rf"(?:(?P<opener>{_OPENERS})\s*)?(?:(?P<closer>{_CLOSERS})\s*)?\Z")
_EMPTY_THOUGHT = re.compile(rf"\s*(?:(?:{_OPENERS})\s*)?(?P<end>(?:{_CLOSERS})\s*)")


class WrittenTurn(NamedTuple):
    """The text before a reply, and the reply with the mark that ends it.

    ``follows_prompt`` is False where ``prompt`` lacks the thought tags that the template's
    generation prompt ends with, because the template writes this reply without them.
    """

    prompt: str
    reply: str
    follows_prompt: bool = True


class PromptEnd(NamedTuple):
    """The thought tags at the end of a generation prompt.

    ``start`` is where they begin. ``opener`` is the tag of a thought that is left open, else empty.
    ``closed`` is True where the prompt has closed the thought, so that the reply has none.
    """

    start: int
    opener: str
    closed: bool


def read_prompt_end(prompt: str) -> PromptEnd:
    """Return how the text ``prompt``, with its special tokens, leaves the reply's thought."""
    match = _PROMPT_END.search(prompt, max(len(prompt) - _TAIL, 0))
    assert match is not None  # it matches the empty text
    closed = match["closer"] is not None
    return PromptEnd(match.start(), "" if closed else match["opener"] or "", closed)


class GuardedTemplate(Protocol):
    """What a ``ReplyWriter`` uses of a ``ChatTemplate``."""

    name: str

    @property
    def variables(self) -> frozenset[str]:
        """The names of the variables that a user may set for the template."""

    def has_token(self, word: str) -> bool:
        """Return whether ``word`` is one of the tokenizer's added tokens."""

    def write_guarded(
        self, messages: Sequence[ChatMessage], *, prompt: bool = False, tools: Tools = None
    ) -> str:
        """Return the text of ``messages``, which are guarded already."""

    def guard(self, text: str) -> str:
        """Return ``text`` so that the marks in it are encoded as text."""

    def guard_all(self, value: Any) -> Any:
        """Return a JSON ``value`` with every text in it guarded."""

    def marks(self, text: str) -> list[str]:
        """Return the unguarded marks in ``text``, in order."""


class ReplyWriter:
    """Writes replies as one chat template does.

    Args:
        template: renders the messages.
        end: the mark that ends a reply.
        closing: all that follows a reply, with ``end`` at its end.
    """

    def __init__(self, template: GuardedTemplate, end: str, closing: str) -> None:
        self._template, self._end, self._closing = template, end, closing
        self._lost: dict[tuple[Any, ...], str] = {}

    @cached_property
    def prompt(self) -> str:
        """The generation prompt after a short question."""
        return self._template.write_guarded([_QUESTION], prompt=True)

    @cached_property
    def opening(self) -> str:
        """What stands between the generation prompt and an answer that has no thought."""
        text = self.write_after_prompt({"role": "assistant", "content": _ANSWER})
        return text.partition(_ANSWER)[0]

    @cached_property
    def has_thinking(self) -> bool:
        """Whether the template has a thinking mode of its own, be it on or off."""
        return self._thinks or bool(self._template.variables & _SWITCHES)

    def write_after_prompt(self, reply: ChatMessage) -> str:
        """Return what follows the generation prompt in a ``reply`` that has no thought."""
        _, text, follows_prompt = self.write([_QUESTION], self.prepare(reply))
        if follows_prompt:
            return text
        opener = read_prompt_end(self.prompt).opener
        empty = _EMPTY_THOUGHT.match(text)
        if not opener:
            return text[empty.end() :] if empty else text
        if empty:
            return text[empty.start("end") :]
        line_break = "\n" if self.prompt.endswith("\n") else ""
        return f"{line_break}{THOUGHT_TAGS[opener]}\n\n{text}"

    def prepare(self, message: ChatMessage) -> ChatMessage:
        """Return ``message`` guarded, with thought and tool calls where the template reads them.

        Raises:
            ModelError: the arguments of a tool call are no JSON object, or a thought has no end.
        """
        prepared = {
            key: value for key, value in message.items() if value is not None and key != "loss"
        }
        prepared.setdefault("content", "")
        if message["role"] != "assistant":
            return self._template.guard_all(prepared)  # type: ignore[no-any-return]
        thought = str(prepared.pop("reasoning_content", ""))
        unified = unify_thoughts(prepared["content"])
        if "<think>" in unified and self._thinks and drop_thoughts(unified).open_thought:
            raise ModelError("a reply opens a thought and never closes it")
        if not thought and "</think>" in unified and self._moves_thought(prepared["content"]):
            thought, prepared["content"] = _split_thought(unified)
        if calls := prepared.pop("tool_calls", None):
            prepared = _add_calls(prepared, calls, *self._call_form)
        guarded: dict[str, Any] = self._template.guard_all(prepared)
        if thought.strip():
            guarded |= _thought_fields(self._template.guard(thought))
        return guarded

    def write(
        self, context: Sequence[ChatMessage], reply: ChatMessage, tools: Tools = None
    ) -> WrittenTurn:
        """Return the text of ``reply`` as the last message after ``context``; all are prepared.

        Raises:
            ModelError: the template refuses the messages, or cannot show the reply's thought.
        """
        prompt = self._template.write_guarded(context, prompt=True, tools=tools)
        turn = self._subtract(prompt, context, reply, tools)
        if turn is None:
            # The template rewrites earlier messages once a reply follows them.
            alone = self._subtract(self.prompt, [_QUESTION], reply, None)
            if alone is None:
                raise ModelError(
                    f"the chat template in {self._template.name} does not write a reply after its "
                    "own generation prompt"
                )
            start = len(prompt) if alone.follows_prompt else read_prompt_end(prompt).start
            turn = alone._replace(prompt=prompt[:start])
        text = self._end_reply(turn.reply, reply)
        thought = reply.get("reasoning_content", "").strip()
        if thought and not (self._shows_thought(reply) and thought in text):
            return WrittenTurn(prompt, self._add_thought(prompt, thought, text))
        return turn._replace(reply=text)

    def check_shown(self, messages: Sequence[ChatMessage], tools: Tools) -> None:
        """Check that the template leaves out no part of prepared ``messages`` and ``tools``.

        Raises:
            ModelError: it leaves out the tools, a tool call or the text of a message.
        """
        shape = (
            bool(tools),
            *((m["role"], bool(m["content"]), len(m.get("tool_calls", ()))) for m in messages),
        )
        if shape not in self._lost:
            if len(self._lost) >= _MOST_SHAPES:
                self._lost.clear()
            self._lost[shape] = self._find_lost(messages, tools)
        if lost := self._lost[shape]:
            raise ModelError(
                f"the chat template in {self._template.name} leaves out {lost}. Use a model whose "
                "template writes it, or take it out of the chat"
            )

    def _find_lost(self, messages: Sequence[ChatMessage], tools: Tools) -> str:
        """Return the first part of the chat that the template does not write; empty if none."""
        if tools:
            write = self._template.write_guarded
            if write([_QUESTION], tools=tools) == write([_QUESTION]):
                return "the chat's `tools`"
        marked: list[ChatMessage] = []
        waiting: dict[str, str] = {}
        for number, message in enumerate(messages, 1):
            role, calls = message["role"], message.get("tool_calls", ())
            copy = {key: value for key, value in message.items() if key not in _thought_fields("")}
            if message["content"]:
                copy["content"] = f"pzText{number}x"
                beside = " beside its `tool_calls`" if calls else ""
                waiting[copy["content"]] = f"the text of message {number} (role `{role}`){beside}"
            if calls:
                words = [f"pzCall{number}x{index}x" for index in range(len(calls))]
                copy = _add_calls(copy, list(map(_mark_call, calls, words)), *self._call_form)
                for index, word in enumerate(words, 1):
                    waiting[word] = f"call {index} of the `tool_calls` in message {number}"
            if role == "assistant" and marked:
                turn = self.write(marked, copy, tools)
                for word, part in waiting.items():
                    if word not in turn.prompt and word not in turn.reply:
                        return part
                waiting.clear()
            marked.append(copy)
        return ""

    def _subtract(
        self, prompt: str, context: Sequence[ChatMessage], reply: ChatMessage, tools: Tools
    ) -> WrittenTurn | None:
        """Split the whole chat where ``prompt`` ends; None if it does not begin with that."""
        whole = self._template.write_guarded([*context, reply], tools=tools)
        if whole.startswith(prompt):
            return WrittenTurn(prompt, whole[len(prompt) :])
        start = read_prompt_end(prompt).start
        for shorter in (prompt[:start], prompt[:start].rstrip()):
            if whole.startswith(shorter):
                return WrittenTurn(shorter, whole[len(shorter) :], start == len(prompt))
        return None

    def _end_reply(self, text: str, reply: ChatMessage) -> str:
        """Return ``text`` up to the mark at which the model stops."""
        if self._end in text:
            return text[: text.rindex(self._end) + len(self._end)]
        text = text.rstrip()
        if "tool_calls" not in reply:
            return text + self._closing
        marks = self._template.marks(text)
        if marks and text.endswith(marks[-1]):
            return text
        # A template that closes no turn ends a call with the mark that begins the tool's answer.
        answer = {"role": "tool", "content": _ANSWER}
        whole = self._template.write_guarded([_QUESTION, reply, answer])
        after = self._template.marks(whole.partition(text[-_TAIL:])[2].partition(_ANSWER)[0])
        return text + (after[0] if after else self._closing)

    def _add_thought(self, prompt: str, thought: str, text: str) -> str:
        """Return the reply ``text`` after a thought that the template has left out."""
        end = read_prompt_end(prompt)
        if end.closed:
            switch = next(iter(sorted(self._template.variables & _SWITCHES)), None)
            advice = f"Name the model as MODEL?{switch}=true, or take" if switch else "Take"
            raise ModelError(
                f"a reply has a thought (`reasoning_content` or <think>), but the chat template in "
                f"{self._template.name} turns thinking off. {advice} the thought out of the chat"
            )
        opener = end.opener or next(
            (tag for tag in THOUGHT_TAGS if self._template.has_token(tag)), "<think>"
        )
        empty = _EMPTY_THOUGHT.match(text)
        answer = text[empty.end() :] if empty else text.lstrip(" ")
        opening = "" if end.opener else f"{opener}\n"
        return f"{opening}{thought}\n{THOUGHT_TAGS[opener]}\n\n{answer}"

    def _last_reply(self, reply: ChatMessage) -> str:
        """Return the chat of a short question and ``reply``; empty if the template refuses it."""
        with suppress(ModelError):
            return self._template.write_guarded([_QUESTION, reply]).rpartition(_ASKED)[2]
        return ""

    def _shows_thought(self, reply: ChatMessage) -> bool:
        """Return whether the template writes the reasoning field of a reply of this kind."""
        if "tool_calls" not in reply:
            return _THOUGHT in self._with_field
        return _THOUGHT in self._last_reply({**reply, **_thought_fields(_THOUGHT)})

    @cached_property
    def _with_field(self) -> str:
        return self._last_reply(
            {"role": "assistant", "content": _ANSWER, **_thought_fields(_THOUGHT)}
        )

    @cached_property
    def _thinks(self) -> bool:
        return _THOUGHT in self._with_field or bool(read_prompt_end(self.prompt).opener)

    @cached_property
    def _keeps_inline(self) -> bool:
        """Whether a thought in a reply's text is written once, and in the model's own tags."""
        inline = f"<think>\n{_THOUGHT}\n</think>\n\n{_ANSWER}"
        text = self._last_reply({"role": "assistant", "content": inline})
        other_tags = _THOUGHT in self._with_field and "</think>" not in self._with_field
        return _THOUGHT in text and text.count("</think>") == 1 and not other_tags

    def _moves_thought(self, content: str) -> bool:
        """Return whether the thought in ``content`` must go into the reasoning field."""
        if "</think>" not in content:  # other tags
            return self._thinks or any(
                tag in content and self._template.has_token(tag) for tag in THOUGHT_TAGS
            )
        return not self._keeps_inline or (self._thinks and "<think>" not in content)

    @cached_property
    def _call_form(self) -> tuple[bool, bool]:
        """Whether the template needs a call's arguments as JSON text, and None for no content."""
        call = {"id": "call00001", "function": {"name": "f", "arguments": {"key": _ANSWER}}}
        for form in ((False, False), (True, False), (False, True), (True, True)):
            text = self._last_reply(_add_calls({"role": "assistant", "content": ""}, [call], *form))
            if _ANSWER in text and "{'key'" not in text:
                return form
        return False, False


_SWITCHES = frozenset({"enable_thinking", "thinking"})


def _thought_fields(thought: str) -> dict[str, str]:
    """Return ``thought`` under each name that templates read it by."""
    return dict.fromkeys(("reasoning_content", "reasoning", "thinking"), thought)


def _split_thought(text: str) -> tuple[str, str]:
    """Return the thought that ``text`` begins with and the rest; no thought if it stands later."""
    before, _, answer = text.partition("</think>")
    lead, opener, thought = before.partition("<think>")
    if opener and lead.strip():
        return "", text
    return (thought if opener else lead).strip(), answer.lstrip()


def _mark_call(call: Mapping[str, Any], word: str) -> dict[str, Any]:
    return {**call, "function": {**call["function"], "arguments": {"key": word}}}


def _add_calls(
    message: ChatMessage, calls: Sequence[Mapping[str, Any]], as_text: bool, needs_none: bool
) -> dict[str, Any]:
    """Return ``message`` with ``calls`` in the form that a template reads.

    Raises:
        ModelError: a call has no name, or its arguments are no JSON object.
    """
    written = []
    for call in calls:
        function = call.get("function", call) if isinstance(call, Mapping) else None
        if not isinstance(function, Mapping) or not function.get("name"):
            raise ModelError("one of a reply's `tool_calls` has no name")
        arguments = function.get("arguments") or {}
        if isinstance(arguments, str):
            with suppress(ValueError, RecursionError):
                arguments = json.loads(arguments)
        if not isinstance(arguments, Mapping):
            raise ModelError(
                f"the arguments of `{function['name']}` in `tool_calls` are no JSON object: "
                f"{str(arguments)[:60]!r}"
            )
        if as_text:
            arguments = json.dumps(arguments, ensure_ascii=False)
        identity = {"id": call["id"]} if call.get("id") else {}
        function = {"name": function["name"], "arguments": arguments}
        written.append({**identity, "type": "function", "function": function})
    content = message["content"] or (None if needs_none else "")
    return {**message, "content": content, "tool_calls": written}
