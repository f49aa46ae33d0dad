"""The language-model contract that every backend keeps; one test suite runs over all of them.

A new backend is a subclass of ``ChatModel`` with ``generate``, ``score`` and ``load_weights`` in a
file of its own, and a row in ``KINDS`` (``pz_agents/models/_specs.py``).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, overload

import numpy as np

from pz_agents.errors import ContextError, ModelError
from pz_agents.models._choices import Choices, allowed_along
from pz_agents.models.chat.message import Message as Message
from pz_agents.models.chat.message import ParsedReply, ToolCall, Tools
from pz_agents.models.chat_seeds import draw_chat_seed
from pz_agents.models.grammar import Grammar, check_grammar
from pz_agents.models.stop_texts import StopRule
from pz_agents.types import Finish, Ids, LogProbs, Sample
from pz_envs._arguments import read_signature
from pz_envs._thoughts import drop_thoughts
from pz_envs.pickles import unpickle_with_defaults
from pz_envs.replies import CutReply
from pz_envs.seeding import derive_seed

if TYPE_CHECKING:
    from pz_agents.models.chat.byte_tokenizer import ByteTokenizer
    from pz_agents.models.chat.tokenizer import ChatTokenizer
    from pz_agents.models.chat.tool_calls import ToolFormat

API_REPLY_TOKENS = 32_768
"""An API model's default reply limit, with room to think. It is lowered to fit the context."""
_LOCAL_REPLY_TOKENS = 4096


@unpickle_with_defaults
@dataclass(frozen=True, slots=True, eq=False)
class GenerateRequest:
    """One completion to sample.

    prompt_ids: [P] token ids, special tokens and chat template already in place.
    temperature: 0 is greedy; log-probs are then those of temperature 1.
    top_p, top_k: 1.0 and 0 are off; anything else biases training and is refused there.
    seed: decides the noise of every draw. The other requests of the batch can change a sample only
        by rounding, which in 16 bits happens often.
    stop_ids: generation ends after any of these (the end-of-turn token is always among them).
    stops: texts, of any number of tokens; generation ends with the token in which the first of them
        is complete. They hold for the answer: not for a thought, nor for white space before it.
    goes_on: the conversation's next prompt begins with this one and its reply, so that it pays to
        keep what was computed for them.
    choices: the reply is one of these token sequences, each with the end-of-turn token at its end.
        At every position the policy, and so the log-prob, is renormalised over the tokens that
        continue a choice. Empty: the reply is free. Only models with ``can_choose`` take them.
    grammar: the reply follows it, and log-probs are renormalised over the tokens that it allows.
        Only models with ``can_constrain`` take one.
    stops_anywhere: ``stops`` end a thought too, and a reply that is only white space so far.
    """

    prompt_ids: Ids
    max_new_tokens: int
    seed: int
    temperature: float = 1.0
    top_p: float = 1.0
    top_k: int = 0
    stop_ids: tuple[int, ...] = ()
    stops: tuple[str, ...] = ()
    goes_on: bool = False
    choices: tuple[tuple[int, ...], ...] = ()
    grammar: Grammar | None = None
    stops_anywhere: bool = False


class Usage(NamedTuple):
    """Tokens that a request read and had sampled; prices are for these."""

    prompt_tokens: int
    sampled_tokens: int


@unpickle_with_defaults
@dataclass(frozen=True, slots=True, eq=False)
class Completion:
    """What was sampled.

    token_ids: [N] as they were sampled; with ``finish`` ``"stop"`` the last is the terminator
        or the token in which a stop text ended.
    log_probs: [N] log-softmax(logits / temperature) at ``token_ids``, before top-p or top-k.
    text: the decoded ids without the terminator; a stop text is part of it. Where the prompt has
        opened a thought, it begins with ``<think>``.
    version: of the weights.
    usage: tokens as a server counts them, thoughts that it keeps to itself included; None: the ids
        are all there is.
    thought: what a server tells of the model's thoughts beside ``text``.
    cached_tokens: prompt tokens that an engine read from its prefix cache; None: it does not tell.
    tool_calls: those that a server has parsed; they are not in ``text``.
    masks: for each token, those that the request's grammar allowed; see ``Sample``.
    message: a server's reply in a chat with tools, with the fields that it wants back.
    record: what a server was sent, and what came of it; see ``models/records.py``.

    A server that does not tell ids or log-probs leaves ``log_probs`` (and ``token_ids``, where it
    does not tell those) empty; such a completion can be played but not trained on.
    """

    token_ids: Ids
    log_probs: LogProbs
    text: str
    finish: Finish
    version: int
    usage: Usage | None = None
    thought: str = ""
    cached_tokens: int | None = None
    tool_calls: tuple[ToolCall, ...] = ()
    masks: tuple[bytes, ...] = ()
    message: Message | None = None
    record: Mapping[str, Any] | None = None


def counted(notes: Mapping[str, Any], prompt_ids: Ids, *completions: Completion) -> dict[str, Any]:
    """Return a step's notes with requests added that its ``sample`` is not; see ``Step``."""
    usages = [
        completion.usage or Usage(len(prompt_ids), len(completion.token_ids))
        for completion in completions
    ]
    added = {
        "other_tokens": sum(usage.sampled_tokens for usage in usages),
        "other_prompt_tokens": sum(usage.prompt_tokens for usage in usages),
        "other_replies": len(completions),
        "other_cut": sum(completion.finish == "length" for completion in completions),
    }
    return {**notes, **{name: notes.get(name, 0) + number for name, number in added.items()}}


def reserve_reply(limit: int, context: int) -> int:
    """Return the tokens of ``context`` that a prompt must leave for a reply with this limit."""
    return min(limit, context // 4) if limit == API_REPLY_TOKENS else limit


def prompt_room(model: LanguageModel, limit: int) -> int:
    """Return the most tokens of a prompt whose reply has this limit."""
    is_api = getattr(model, "is_api", False)
    return model.max_context - (reserve_reply(limit, model.max_context) if is_api else limit)


def choose_reply_limit(model: LanguageModel, local: int) -> int:
    """Return a reply's default limit: room to think for an API model, and ``local`` for others."""
    return API_REPLY_TOKENS if getattr(model, "is_api", False) else local


def is_trainable(completion: Completion) -> bool:
    """Return whether ``completion`` has its token ids, and one log-prob for each."""
    return 0 < len(completion.token_ids) == len(completion.log_probs)


def training_sample(
    prompt_ids: Ids, completion: Completion, temperature: float, choices: Choices = ()
) -> Sample | None:
    """Return the record of a completion for training; None where it cannot be trained on.

    ``choices`` are those of the request.
    """
    if not is_trainable(completion):
        return None
    return Sample(
        prompt_ids=prompt_ids,
        token_ids=completion.token_ids,
        log_probs=completion.log_probs,
        finish=completion.finish,
        version=completion.version,
        temperature=temperature,
        allowed=allowed_along(choices, completion.token_ids),
        masks=completion.masks,
    )


def encode_after(model: LanguageModel, before: str, texts: Iterable[str]) -> list[Ids]:
    """Return the ids that each of ``texts`` has behind ``before``, a word or a tag.

    Alone it may have others: some tokenizers put a space before all that they are given.
    """
    start = len(model.encode(before))
    return [model.encode(before + text)[start:] for text in texts]


def close_reply(model: LanguageModel, reply: Ids) -> Ids:
    """Return ``reply`` as a past one; one that was cut gets the end that it lacks."""
    if len(reply) and reply[-1] == model.end_of_turn_id:
        return reply
    return np.concatenate([reply, np.asarray(model.closing_ids, np.int32)])


def begin_reply(model: LanguageModel, text: str) -> Ids:
    """Return the ids that follow a generation prompt in a reply that says ``text`` at once.

    They begin with what the chat template puts before an answer without a thought: an empty
    thought, the end of the thought that the prompt has opened, or the name of a channel.
    """
    begin: Callable[[str], Ids] = getattr(model, "begin_reply", model.encode)
    return begin(text)


def past_reply(model: LanguageModel, reply: Ids) -> Ids:
    """Return ``reply`` as it stands before ``render(..., continuation=True)``, with one end mark.

    Some templates end a past reply with another mark than the last one. The continuation then
    begins with that mark, and the reply loses its own.
    """
    closed = close_reply(model, reply)
    return closed if getattr(model, "keeps_end", True) else closed[:-1]


def render_with_tools(model: LanguageModel, messages: Sequence[Message], tools: Tools) -> Ids:
    """Return the ids of ``messages`` in a chat that offers ``tools``.

    Raises:
        ModelError: the model's backend or its chat template would leave the tools out.
    """
    if not tools:
        return model.render(messages)
    render: Callable[..., Ids] = model.render
    if "tools" not in read_signature(render).parameters:
        raise ModelError(f"{model.name} cannot be offered tools: its `render` takes no `tools`")
    return render(messages, tools=tools)


def find_tool_calls(
    model: LanguageModel, prompt_ids: Ids, completion: Completion, tools: Tools
) -> ParsedReply | None:
    """Return a reply's tool calls and the text beside them; None if it has none or was cut."""
    if not tools or completion.finish == "length":
        return None
    if completion.tool_calls:
        return ParsedReply(completion.text, completion.tool_calls)
    parse = getattr(model, "parse_tool_calls", None)
    ids = completion.token_ids
    return parse(prompt_ids, ids, tools) if parse is not None and len(ids) else None


class LanguageModel(Protocol):
    """A policy over tokens.

    It may also have ``read_hidden_states``, for PriorZero; see ``models/hidden_states.py``.

    Attributes:
        name: what a table shows.
        version: grows with every ``load_weights``.
        max_context: most tokens of prompt and completion together; a served model may learn that
            it has fewer than was thought.
        end_of_turn_id: the token that ends a reply.
        closing_ids: what the chat template puts after a reply, with ``end_of_turn_id`` at its end;
            most templates put nothing else there.
        template: the prompt template that pz has taught the model, or ``chat`` for any other;
            see ``choose_template`` in ``pz_agents.prompting.conversation``.
    """

    name: str
    version: int
    end_of_turn_id: int
    closing_ids: tuple[int, ...]
    template: str

    @property
    def max_context(self) -> int: ...  # noqa: D102  (described above)

    def encode(self, text: str, *, marks: bool = False) -> Ids:
        """Return the ids of text, no special tokens added.

        Special tokens that are written in the text, such as ``<|im_end|>``, are text as well. With
        ``marks`` they are tokens, for a prompt that was rendered elsewhere.
        """
        ...

    def decode(self, ids: Ids) -> str:
        """Return the text of ``ids`` without special tokens, except for tags such as ``<answer>``.

        Thoughts stand between ``<think>`` and ``</think>``, however the model marks them.
        """
        ...

    def render(self, messages: Sequence[Message], *, continuation: bool = False) -> Ids:
        """Return the ids of ``messages`` with the generation prompt after them.

        With ``continuation`` the messages follow a sampled reply: the ids are those to append
        after that reply's terminator, so that a conversation only ever grows at its end.
        """
        ...

    def generate(self, requests: Sequence[GenerateRequest]) -> list[Completion]:
        """Sample one completion a request, in order.

        Raises:
            ModelError: a prompt does not fit, or the backend failed for good.
        """
        ...

    def chat(self, messages: Any, **options: Any) -> Any:
        """Return the reply's text for a conversation, or a list for a batch; see ``Chatting``."""
        ...

    def score(self, prefix_ids: Ids, candidates: Sequence[Ids]) -> list[LogProbs]:
        """Return log-probs [N_k] of each candidate's tokens after ``prefix_ids``, computed once."""
        ...

    def load_weights(self, source: Path) -> int:
        """Load weights from a ``save_pretrained`` folder of the same architecture; new version."""
        ...


class Chatting:
    """Gives a ``LanguageModel`` the method ``chat``."""

    @overload
    def chat(self, messages: str | Sequence[Message], **options: Any) -> str: ...

    @overload
    def chat(self, messages: Sequence[Sequence[Message]], **options: Any) -> list[str]: ...

    def chat(  # type: ignore[misc]  # the overloads leave the options to this signature
        self: Any,
        messages: Any,
        *,
        max_new_tokens: int | None = None,
        temperature: float = 1.0,
        seed: int | Sequence[int] | None = None,
    ) -> Any:
        """Return the text of the reply without its thoughts; for a batch, a list of them.

        A reply that the token limit has cut is a ``CutReply``, which no game grades as an answer.

        Args:
            messages: a list such as ``[{"role": "user", "content": "Hi"}]``, or a user's text
                alone, or a list of such conversations, which are sampled together.
            max_new_tokens: None is 32,768 for an API model, and else 4,096 or a quarter of the
                context.
            temperature: 0 is greedy. In training, the run's holds.
            seed: one for all, or one for each conversation. None takes a new one from the turn that
                is played, and 0 outside a turn.

        Raises:
            ModelError: ``messages`` has another form, or the model fails.
        """
        is_batch = isinstance(messages, list | tuple) and not any(
            isinstance(item, Mapping) for item in messages
        )
        conversations = list(map(_read_conversation, messages if is_batch else [messages]))
        if max_new_tokens is None:
            local = min(_LOCAL_REPLY_TOKENS, self.max_context // 4)
            max_new_tokens = choose_reply_limit(self, local)
        if seed is None:
            seed = draw_chat_seed()
        if not isinstance(seed, Sequence):
            seed = [derive_seed(seed, number) for number in range(len(conversations))]
        if len(seed) != len(conversations):
            raise ModelError(f"chat() got {len(seed)} seeds for {len(conversations)} conversations")
        requests = [
            GenerateRequest(self.render(conversation), max_new_tokens, own_seed, temperature)
            for conversation, own_seed in zip(conversations, seed, strict=True)
        ]
        texts = []
        for reply in self.generate(requests) if requests else ():
            text = drop_thoughts(reply.text).text.strip()
            texts.append(CutReply(text) if reply.finish == "length" else text)
        return texts if is_batch else texts[0]


def _read_conversation(messages: object) -> Sequence[Message]:
    if isinstance(messages, str):
        return [{"role": "user", "content": messages}]
    if isinstance(messages, list | tuple) and messages and all(map(_is_message, messages)):
        return messages
    raise ModelError(
        f"chat() got {messages!r:.80}. Allowed: a text, a list such as "
        '[{"role": "user", "content": "Hi"}], or a list of these'
    )


def _is_message(value: object) -> bool:
    return isinstance(value, Mapping) and "role" in value and isinstance(value.get("content"), str)


class ChatModel(Chatting):
    """Base of the language models whose tokenizer is in this process.

    Args:
        name: what a table shows.
        chat: the tokenizer.
        template: name of the prompt template that fits the model.
    """

    def __init__(
        self, name: str, chat: ChatTokenizer | ByteTokenizer, template: str = "chat"
    ) -> None:
        self.name = name
        self.chat_tokenizer = chat
        self.template = template
        self.version = 0
        self.end_of_turn_id = chat.end_of_turn_id
        self.closing_ids = chat.closing_ids
        self.keeps_end: bool = getattr(chat, "keeps_end", True)

    def encode(self, text: str, *, marks: bool = False) -> Ids:
        """Return the ids of text, no special tokens added; see ``LanguageModel``."""
        return self.chat_tokenizer.encode(text, marks=marks)

    def decode(self, ids: Ids) -> str:
        """Return the text of ``ids``; see ``LanguageModel``."""
        return self.chat_tokenizer.decode(ids)

    def begin_reply(self, text: str) -> Ids:
        """Return the ids of a reply that says ``text`` without a thought, and has no end yet."""
        begin: Callable[[str], Ids] = getattr(
            self.chat_tokenizer, "begin_reply", self.chat_tokenizer.encode
        )
        return begin(text)

    def reply_text(self, prompt_ids: Ids, text: str) -> str:
        """Return the decoded reply ``text``, after ``<think>`` if the prompt opened a thought."""
        opens_thought = getattr(self.chat_tokenizer, "opens_thought", None)
        is_open = opens_thought is not None and opens_thought(prompt_ids)
        return f"<think>{text}" if is_open and not text.startswith("<think>") else text

    def _stop_rule(self, request: GenerateRequest) -> StopRule:
        """Return where the stop texts of ``request`` end one reply."""
        opening = self.reply_text(request.prompt_ids, "") if request.stops else ""
        return StopRule(request.stops, request.stops_anywhere, self.decode, opening)

    def render(
        self, messages: Sequence[Message], *, continuation: bool = False, tools: Tools = None
    ) -> Ids:
        """Return the ids of ``messages`` with the generation prompt; see ``LanguageModel``.

        ``tools`` are the schemas that a whole chat offers.
        """
        if not tools:  # a user's own tokenizer need not take them
            return self.chat_tokenizer.render(messages, continuation=continuation)
        return self.chat_tokenizer.render(messages, continuation=continuation, tools=tools)

    def parse_tool_calls(self, prompt_ids: Ids, token_ids: Ids, tools: Tools) -> ParsedReply | None:
        """Return the tool calls in the sampled ``token_ids``; None if there are none."""
        tool_format: ToolFormat | None = getattr(self.chat_tokenizer, "tool_format", None)
        return tool_format.parse(prompt_ids, token_ids, tools) if tool_format else None


class ConstrainingModel(ChatModel):
    """Base of the backends that can sample under a grammar."""

    chat_tokenizer: ChatTokenizer
    can_constrain = True

    def check_grammar(self, grammar: Grammar) -> None:
        """Raise a ``GrammarError`` unless ``grammar`` compiles for this model's tokenizer."""
        self.chat_tokenizer.grammars.compile(grammar)

    def _add_masks(self, request: GenerateRequest, completion: Completion) -> Completion:
        """Return ``completion`` with its token masks. A thought before JSON leaves the text."""
        if request.grammar is None:
            return completion
        compiled = self.chat_tokenizer.grammars.compile(request.grammar)
        thought, text = "", completion.text
        if compiled.is_structured and text.lstrip().startswith("<think>"):
            inside, _, answer = text.lstrip().removeprefix("<think>").partition("</think>")
            thought, text = inside.strip(), answer.lstrip()
        masks = compiled.masks_along(completion.token_ids)
        return replace(completion, text=text, thought=thought, masks=masks)


def check_request(model: LanguageModel, request: GenerateRequest, advice: str = "") -> None:
    """Check that prompt and reply fit into the model's context.

    Raises:
        ModelError: they do not, or one of them is empty; ``advice`` ends the message. Or the
            request has choices or a grammar, and the model cannot keep to them.
    """
    if request.choices:
        _check_can_choose(model)
    if request.grammar is not None:
        if request.choices:
            raise ModelError("A request has both `choices` and a `grammar`; give one of them")
        check_grammar(model, request.grammar)
    prompt, new = len(request.prompt_ids), request.max_new_tokens
    if prompt < 1 or new < 1 or prompt + new > model.max_context:
        raise (ContextError if min(prompt, new) > 0 else ModelError)(
            f"A prompt of {prompt} tokens with max_new_tokens={new} does not fit {model.name}. "
            f"Allowed: at least 1 of each and together {model.max_context}{advice}"
        )


def _check_can_choose(model: LanguageModel) -> None:
    """Raise a ``ModelError`` unless the model can keep its replies to a request's choices."""
    if not getattr(model, "can_choose", False):
        raise ModelError(
            f"`choose` does not work with {model.name} ({type(model).__name__}): this backend "
            "cannot restrict a reply to the admissible commands. Set choose=false, or use a model "
            "that transformers loads in this process, such as `mini` or a folder"
        )


def check_candidates(model: LanguageModel, prefix_ids: Ids, candidates: Sequence[Ids]) -> None:
    """Check that ``score`` can read a prefix with each of its candidates.

    Raises:
        ModelError: the prefix is empty, or the two are too long.
    """
    longest = max((len(candidate) for candidate in candidates), default=0)
    if len(prefix_ids) == 0 or len(prefix_ids) + longest > model.max_context:
        raise ModelError(
            f"A prefix of {len(prefix_ids)} tokens and a candidate of {longest} cannot be "
            f"scored by {model.name}. Allowed: at least 1 and together {model.max_context}"
        )
