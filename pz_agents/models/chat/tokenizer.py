"""A tokenizer folder with its chat template: text and messages to token ids and back.

Only the template writes marks (special tokens such as ``<|im_end|>``, and the tokens that it begins
and ends turns with). The same words in a message are encoded as the text that they are. A prompt
depends on its messages alone: the template's clock stands still, and where the template knows no
system role, or leaves the system message out, its text joins the next user message. Tags such as
``<think>`` and ``<answer>`` are no marks, even as special tokens: messages and replies keep them.
A template that would take a part of such a tag for a switch does not see the tags in a prompt.
"""

import logging
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import date
from functools import cached_property, lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from pz_agents.errors import ModelError
from pz_agents.models.chat.message import Message, Tools
from pz_agents.models.chat.reply_writer import ChatMessage, ReplyWriter, read_prompt_end
from pz_agents.models.chat.template_arguments import (
    TEMPLATE_ARGUMENT,
    check_arguments,
    read_arguments,
    read_template,
)
from pz_agents.models.chat.tool_calls import ToolFormat
from pz_agents.models.files.folders import read_config
from pz_agents.types import Ids
from pz_envs._thoughts import CHANNEL_MARKS, THOUGHT_TAGS, unify_thoughts

if TYPE_CHECKING:
    from pz_agents.models.chat.matching import GrammarCompiler

_REMEMBERED = 256
"""Most rendered messages that a tokenizer keeps."""

_REPLY = "pzPastReply"
_NEXT = "pzNextQuestion"
_WORD = "pzWord"
_TODAY = date(2024, 7, 26)  # the date that Llama 3's template has where there is no clock
_TAIL_TOKENS = 32  # enough for the tag that opens a thought, even at one token a byte
_TAIL_CHARS = 64  # enough for the mark and the role's name before a reply
_REPLY_TAG = re.compile(r"</?(?:think|answer|action|tool_call)>", re.IGNORECASE)
_THOUGHT_MARKS = frozenset({*CHANNEL_MARKS, *THOUGHT_TAGS, *THOUGHT_TAGS.values()})
_CHANNEL_MARK = re.compile("|".join(map(re.escape, CHANNEL_MARKS)))
# `encode_special_tokens` cannot replace this: a Unigram tokenizer still finds `</s>` in text.
_GUARD = "\ue0f0"  # of Unicode's private use; stands in every mark that a message has written
_HIDDEN_TAG = re.compile(r"pzTag((?:[0-9a-f]{2})+)Z")
_PROBE = "Write <think>a</think>,\n\nthen <action>b</action> or <answer>c</answer>."

_logger = logging.getLogger(__name__)


@contextmanager
def without_progress_bars() -> Iterator[None]:
    """Keep transformers from drawing over the caller's terminal."""
    from transformers.utils import logging as hf_logging

    shown = hf_logging.is_progress_bar_enabled()
    hf_logging.disable_progress_bar()
    try:
        yield
    finally:
        if shown:
            hf_logging.enable_progress_bar()


class ChatTokenizer:
    """A Hugging Face tokenizer for conversations, which only grow at their end.

    What the template puts between a sampled reply and the next generation prompt is found by
    rendering the messages behind a dummy reply and taking the exact text after it, less what the
    model has sampled itself: everything up to the mark that ends a reply.

    Args:
        folder: holds the tokenizer.
        arguments: variables of the chat template, such as ``enable_thinking``. They are added to
            those that a training run has saved in the folder. ``chat_template`` names a template
            that replaces the folder's.

    Attributes:
        tokenizer: the Hugging Face tokenizer.
        template: its chat template.
        replies: writes replies as the template does.
        tool_format: renders tools and their results, and parses calls.
        replacement: the template's source, if it replaces the folder's; else empty.
        keeps_end: whether a past reply still ends with ``end_of_turn_id``.
        end_of_turn_id: the token that ends a reply.
        closing_ids: all that the chat template puts after a reply; the last is ``end_of_turn_id``.

    Raises:
        ModelError: the folder holds no tokenizer, or one without a chat template.
    """

    def __init__(self, folder: Path, arguments: Mapping[str, Any] | None = None) -> None:
        from transformers import AutoTokenizer

        self._folder = folder
        self._rendered: dict[str, Ids] = {}
        try:
            self.tokenizer: Any = AutoTokenizer.from_pretrained(folder)
        except (OSError, ValueError) as error:
            raise ModelError(
                f"{folder} holds no tokenizer that can be read ({error}). "
                f"Save one there: tokenizer.save_pretrained({str(folder)!r})"
            ) from error
        arguments = {**read_arguments(Path(folder)), **(arguments or {})}
        self.replacement = ""
        if TEMPLATE_ARGUMENT in arguments:
            self.replacement = read_template(str(arguments.pop(TEMPLATE_ARGUMENT)))
            self.tokenizer.chat_template = self.replacement
            self.tokenizer.response_template = None  # the parser belongs to the old template
        processor_file = Path(folder, "chat_template.json")  # tokenizers do not read it
        if not self.tokenizer.chat_template and processor_file.is_file():
            self.tokenizer.chat_template = read_config(processor_file).get("chat_template")
        if not self.tokenizer.chat_template:
            raise ModelError(
                f"The tokenizer in {folder} has no chat template, so messages cannot be rendered. "
                "Use an instruction-tuned model, or set tokenizer.chat_template and save it again"
            )
        self.template = ChatTemplate(self.tokenizer, str(folder), arguments)
        next_question: Message = {"role": "user", "content": _NEXT}
        between = self._after_reply([next_question], prompt=False).partition(_NEXT)[0]
        self._end = self._ending(between)
        self._closing = "".join(between.partition(self._end)[:2]) if self._end in between else ""
        closed = self.template.encode(_REPLY + (self._closing or self._end))
        self.closing_ids = tuple(closed[len(self.template.encode(_REPLY)) :].tolist())
        self.end_of_turn_id = self.closing_ids[-1]
        self.keeps_end = bool(self._closing)
        self.replies = ReplyWriter(self.template, self._end, self._closing or self._end)
        self.tool_format = ToolFormat(self.tokenizer, self.template, self.replies)
        special = {
            number: token.content
            for number, token in self.tokenizer.added_tokens_decoder.items()
            if token.special
        }
        readable = _THOUGHT_MARKS | self.template.tags
        self._readable = frozenset(number for number, word in special.items() if word in readable)
        self._unreadable = special.keys() - self._readable

    @cached_property
    def grammars(self) -> GrammarCompiler:
        """Compiles grammars for constrained decoding. Making it takes about a second."""
        from pz_agents.models.chat.matching import GrammarCompiler

        return GrammarCompiler(self.tokenizer, self.replies, self.tool_format, self.end_of_turn_id)

    def __getstate__(self) -> dict[str, Any]:
        """Return the attributes for a copy, without llguidance's objects, which have no copies."""
        return {name: value for name, value in vars(self).items() if name != "grammars"}

    def encode(self, text: str, *, marks: bool = False) -> Ids:
        """Return the ids of plain text; see ``LanguageModel``."""
        return self.template.encode(text if marks else self.template.guard(text))

    def decode(self, ids: Ids) -> str:
        """Return the text of ``ids``; see ``LanguageModel``."""
        tokens = np.asarray(ids).tolist()
        if self._readable.isdisjoint(tokens):
            return self._decode(tokens, skip_special_tokens=True)
        text = self._decode([token for token in tokens if token not in self._unreadable])
        return _CHANNEL_MARK.sub("", unify_thoughts(text))

    def decode_prompt(self, ids: Ids) -> str:
        """Return the text of ``ids`` as the model reads it, with all special tokens."""
        return self._decode(np.asarray(ids).tolist())

    def opens_thought(self, prompt_ids: Ids) -> bool:
        """Return whether a prompt ends with the tag that opens a thought."""
        tail = self._decode(np.asarray(prompt_ids)[-_TAIL_TOKENS:].tolist())
        return bool(read_prompt_end(tail).opener)

    def begin_reply(self, text: str) -> Ids:
        """Return the ids of a reply that says ``text`` without a thought, and has no end yet."""
        reply = self.replies.opening + self.template.guard(text)
        return self.template.encode_after(self.replies.prompt, reply)

    def _decode(self, tokens: list[int], *, skip_special_tokens: bool = False) -> str:
        text: str = self.tokenizer.decode(
            tokens, skip_special_tokens=skip_special_tokens, clean_up_tokenization_spaces=False
        )
        return text

    def render(
        self, messages: Sequence[Message], *, continuation: bool = False, tools: Tools = None
    ) -> Ids:
        """Return the ids of ``messages`` with the generation prompt; see ``LanguageModel``."""
        # The rollouts of a group begin with the same messages, and often go on with the same.
        key = repr((messages, continuation, tools))
        ids = self._rendered.get(key)
        if ids is None:
            if len(self._rendered) >= _REMEMBERED:
                self._rendered.clear()
            ids = self._rendered[key] = self._render(messages, continuation, tools)
        return ids.copy()

    def _render(self, messages: Sequence[Message], continuation: bool, tools: Tools) -> Ids:
        if continuation and messages and messages[0]["role"] == "tool":
            return self.tool_format.render_results(messages)
        has_calls = any(message.get("tool_calls") for message in messages)
        if has_calls and continuation:
            raise ModelError("Tool calls that the model did not sample continue no conversation")
        if tools or has_calls:
            return self.tool_format.render(messages, tools)
        if not continuation:
            return self.template.encode(self.template.write(messages, prompt=True))
        after = self._after_reply(messages, prompt=True)
        if not after.startswith(self._closing):
            raise ModelError(
                f"The chat template in {self._folder} ends a reply with {self._end!r}, which a "
                f"message of the role {messages[0]['role']} cannot follow"
            )
        return self.template.encode(self._end + after.removeprefix(self._closing))[1:]

    def _ending(self, between: str) -> str:
        """Return the mark that ends a reply; ``between`` stands before the next question.

        That is the tokenizer's own end token where it follows every reply. Templates that write
        another mark there end a reply with that one, and those that close no turn with the mark of
        the next one. In a template without marks, the model ends with its end token by itself.
        """
        own = self.tokenizer.eos_token
        inner = self.template.marks(between)
        last = self.template.marks(self._after_reply([], prompt=False))
        if own in inner and own in last:
            return str(own)
        for mark in (*last, *inner, own):
            if mark:
                return str(mark)
        raise ModelError(
            f"The chat template in {self._folder} puts no mark after a reply and its tokenizer has "
            "no end token, so a reply would have no end. Set tokenizer.eos_token and save it again"
        )

    def _after_reply(self, messages: Sequence[Message], *, prompt: bool) -> str:
        """Return the text between a past reply and the next one (after ``messages``)."""
        past: list[Message] = [
            {"role": "user", "content": "?"},
            {"role": "assistant", "content": _REPLY},
        ]
        _, found, after = self.template.write([*past, *messages], prompt=prompt).partition(_REPLY)
        if not found:
            raise ModelError(
                f"The chat template in {self._folder} does not show past replies as they are, so "
                "a conversation cannot be continued from them. Use a template that does"
            )
        return after


class ChatTemplate:
    """Renders messages with a Hugging Face tokenizer and its chat template.

    Args:
        tokenizer: has a chat template; it is not changed.
        name: of the tokenizer's folder, for errors.
        arguments: variables of the template, such as ``enable_thinking``.

    Attributes:
        tags: the added tokens, such as ``<think>``, that messages and replies may hold.

    Raises:
        ModelError: none of several templates is the default, it refuses a question and a reply, or
            it reads no variable of one of the names in ``arguments``.
    """

    def __init__(
        self, tokenizer: Any, name: str, arguments: Mapping[str, Any] | None = None
    ) -> None:
        self._tokenizer, self.name, self.arguments = tokenizer, name, dict(arguments or {})
        try:
            self._source: str = tokenizer.get_chat_template()
        except ValueError as error:
            raise ModelError(f"The chat template in {name} cannot be used: {error}") from error
        self._words = frozenset(token.content for token in tokenizer.added_tokens_decoder.values())
        self._values = {**tokenizer.special_tokens_map, "documents": None, **self.arguments}
        self._anchor_ids = lru_cache(_REMEMBERED)(self.encode)
        self._has_system = True
        self._hides_tags = False
        self._marks = re.compile("(?!)")
        system: Message = {"role": "system", "content": _WORD}
        question: Message = {"role": "user", "content": "?"}
        try:
            self._has_system = _WORD in self.write([system, question])
        except ModelError:
            self._has_system = False
        shown = self.write([system, question, {"role": "assistant", "content": "!"}, question])
        self.tags = _tags(tokenizer, shown)
        marks = _marks(tokenizer, shown, self.tags)
        self._marks = re.compile("|".join(map(re.escape, marks)) or "(?!)")
        if self.arguments:
            check_arguments(self.arguments, self.variables, name)
        self._hides_tags = not self._keeps_text()
        if self._hides_tags and not self._keeps_text():
            _logger.warning(
                "the chat template in %s changes the text of messages. To replace it, name the "
                "model as MODEL?chat_template=FILE.jinja",
                name,
            )

    def _keeps_text(self) -> bool:
        """Return whether a text with reply tags is shown as it is, and changes nothing else."""

        def write(text: str) -> str:
            messages = [{"role": role, "content": text} for role in ("system", "user")]
            return self.write_guarded(messages, prompt=True)

        try:
            return write(_PROBE) == write(_WORD).replace(_WORD, _PROBE)
        except ModelError:
            return False

    @cached_property
    def variables(self) -> frozenset[str]:
        """The names of the variables that a user may set for this template."""
        from jinja2 import nodes

        tree = _compile(self._source).environment.parse(self._source)
        names = [(node.name, node.ctx) for node in tree.find_all(nodes.Name)]
        given = {"messages", "tools", "add_generation_prompt", "strftime_now", "raise_exception"}
        macros = {node.name for node in tree.find_all(nodes.Macro)}
        loops = {
            name.name
            for loop in tree.find_all(nodes.For)
            for name in (loop.target, *loop.target.find_all(nodes.Name))
            if isinstance(name, nodes.Name)
        }
        builtin = {"loop", "namespace", "range", "dict", *self._tokenizer.special_tokens_map}
        read = {name for name, use in names if use == "load"}
        return frozenset(read - given - macros - loops - builtin)

    def has_token(self, word: str) -> bool:
        """Return whether ``word`` is one of the tokenizer's added tokens."""
        return word in self._words

    def write(self, messages: Sequence[Message], *, prompt: bool = False) -> str:
        """Return the text of ``messages`` for ``encode``.

        Args:
            messages: one or more.
            prompt: end with what the template puts before a reply.

        Raises:
            ModelError: the template refuses them.
        """
        guarded = [{"role": m["role"], "content": self.guard(m["content"])} for m in messages]
        return self.write_guarded(guarded, prompt=prompt)

    def write_guarded(
        self, messages: Sequence[ChatMessage], *, prompt: bool = False, tools: Tools = None
    ) -> str:
        """Return the text of ``messages`` with all their fields; they and ``tools`` are guarded.

        Raises:
            ModelError: the template refuses them.
        """
        from jinja2 import TemplateError

        # A tokenizer may have a second template for chats with tools.
        source = self._tokenizer.get_chat_template(tools=tools) if tools else self._source
        if self._hides_tags:
            messages = [_hide_tags(message) for message in messages]
        try:
            text: str = _compile(source).render(
                self._values,
                messages=list(messages) if self._has_system else _without_system(messages),
                tools=tools,
                add_generation_prompt=prompt,
                strftime_now=_format_today,
            )
        except (TemplateError, TypeError, ValueError, LookupError) as error:
            roles = [m["role"] + " (with tool_calls)" * ("tool_calls" in m) for m in messages]
            shown = roles if len(roles) <= 12 else [*roles[:6], "...", *roles[-5:]]
            raise ModelError(
                f"The chat template in {self.name} refuses messages with the roles "
                f"{', '.join(shown)}: {str(error).rstrip('.')}. Send them in the order and form "
                "that it asks for"
            ) from error
        return _restore_tags(text) if self._hides_tags else text

    def guard(self, text: str) -> str:
        """Return ``text`` so that ``encode`` takes the marks in it for text."""
        return self._marks.sub(lambda mark: f"{mark[0][0]}{_GUARD}{mark[0][1:]}", text)

    def guard_all(self, value: Any) -> Any:
        """Return a JSON ``value`` with every text in it guarded."""
        if isinstance(value, str):
            return self.guard(value)
        if isinstance(value, Mapping):
            return {self.guard_all(key): self.guard_all(item) for key, item in value.items()}
        if isinstance(value, list | tuple):
            return [self.guard_all(item) for item in value]
        return value

    def encode_after(self, before: str, text: str) -> Ids:
        """Return the ids of ``text`` where it follows the ids of ``before``.

        Some tokenizers put a space before every text that they get. So ``text`` is encoded behind
        the last mark of ``before``, unless a token would then span the two.
        """
        anchor = before[-_TAIL_CHARS:]
        if marks := self.marks(anchor):
            anchor = anchor[anchor.rindex(marks[-1]) :]
        start, ids = self._anchor_ids(anchor), self.encode(anchor + text)
        return ids[len(start) :] if np.array_equal(ids[: len(start)], start) else self.encode(text)

    def encode(self, text: str) -> Ids:
        """Return the ids of ``text``, whose unguarded marks are tokens."""
        if _GUARD in text and self._strict is not None:
            written = self._written.sub(lambda m: "" if m[0] == _GUARD else _renamed(m[0]), text)
            ids = self._strict.encode(written, add_special_tokens=False).ids
        else:
            # Whether it is too long is the model's to say, and a prompt may yet be shortened.
            options = {"add_special_tokens": False, "verbose": False}
            parts = [self._tokenizer.encode(part, **options) for part in text.split(_GUARD)]
            ids = [token for part in parts for token in part]
        return np.asarray(ids, np.int32)

    def marks(self, text: str) -> list[str]:
        """Return the unguarded marks in ``text``, in order."""
        return self._marks.findall(text)

    @cached_property
    def _written(self) -> re.Pattern[str]:
        return re.compile(f"{_GUARD}|{self._marks.pattern}")

    @cached_property
    def _strict(self) -> Any:
        """The same tokenizer, for which marks have names that no message can have.

        None for the few tokenizers that are written in Python: they get a text in parts, so that no
        part holds a mark.
        """
        from tokenizers import Tokenizer

        backend = getattr(self._tokenizer, "backend_tokenizer", None)
        if backend is None:
            return None
        quoted = re.compile(f'"(?:{self._marks.pattern})"')
        source = quoted.sub(lambda m: f'"{_renamed(m[0][1:-1])}"', backend.to_str())
        strict = Tokenizer.from_str(source)
        strict.no_truncation()
        strict.no_padding()
        return strict


def _hide_tags(message: ChatMessage) -> ChatMessage:
    """Return ``message`` with its tags as plain words. A reply's tags are for the template."""
    content = message.get("content")
    if message["role"] == "assistant" or not isinstance(content, str):
        return message
    hidden = _REPLY_TAG.sub(lambda tag: f"pzTag{tag[0].encode().hex()}Z", content)
    return {**message, "content": hidden}


def _restore_tags(text: str) -> str:
    return _HIDDEN_TAG.sub(lambda word: bytes.fromhex(word[1]).decode(errors="replace"), text)


def _renamed(mark: str) -> str:
    return f"{_GUARD}{mark}{_GUARD}"


def _format_today(form: str) -> str:
    return _TODAY.strftime(form)


@lru_cache(_REMEMBERED)
def _compile(source: str) -> Any:
    """Return a chat template in transformers' sandbox, with its filters and tags.

    ``apply_chat_template`` passes no function to a template, so its clock could not be stopped,
    and it copies every message first.
    """
    from transformers.utils.chat_template_utils import _compile_jinja_template

    return _compile_jinja_template(source)


def _tags(tokenizer: Any, shown: str) -> frozenset[str]:
    """Return the added tokens that a message means when it writes them, such as ``<think>``.

    These are the tags that pz reads, and all others that come in pairs. A pair of special tokens
    that stands around the messages in ``shown``, or begins and ends a text, is none.
    """
    added = {token.content: token.special for token in tokenizer.added_tokens_decoder.values()}
    ends = {tokenizer.bos_token, tokenizer.eos_token, tokenizer.pad_token, "<s>", "</s>"}
    tags = {word for word in added if _REPLY_TAG.fullmatch(word) and word not in ends}
    for word in added:
        pair = (word, f"<{word[2:]}")
        frames = any(added.get(tag) and (tag in shown or tag in ends) for tag in pair)
        if word.startswith("</") and not frames and (pair[1] in added or not added[word]):
            tags.update(pair)
    return frozenset(tags)


def _marks(tokenizer: Any, shown: str, tags: frozenset[str]) -> list[str]:
    """Return the tokens that only a template may write, the longest first.

    These are all special tokens, and those others that stand around the messages in ``shown``,
    except for ``tags``.
    """
    marks = [
        token.content
        for token in tokenizer.added_tokens_decoder.values()
        if token.content not in tags
        and (token.special or (token.content in shown and not token.content.isspace()))
    ]
    return sorted(marks, key=len, reverse=True)


def _without_system(messages: Sequence[ChatMessage]) -> list[ChatMessage]:
    """Return ``messages`` with each system text at the beginning of the user message after it."""
    joined: list[ChatMessage] = []
    waiting: list[str] = []
    for message in messages:
        if message["role"] == "system":
            waiting.append(message["content"])
        elif message["role"] == "user":
            text = "\n\n".join([*waiting, message["content"]])
            joined.append({**message, "content": text})
            waiting = []
        else:
            if waiting and not joined:  # the system message is all that comes before a reply
                joined.append({"role": "user", "content": "\n\n".join(waiting)})
                waiting = []
            joined.append(message)
    if waiting:
        joined.append({"role": "user", "content": "\n\n".join(waiting)})
    return joined
