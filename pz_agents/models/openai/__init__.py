"""Models behind an OpenAI-compatible server, in one of two ways.

With a tokenizer folder, token ids go to ``/completions`` and token ids with log-probs come back:
what vLLM serves (``return_token_ids``), and what training needs. Without one, messages go to
``/chat/completions``, which any server has; then ids and log-probs are empty, so episodes can be
played and not trained on. Tokens are counted as the server counts them.

``generate`` serves pz's own agents. ``relay`` passes on a program's request as it was sent.
Requests run side by side, through one ``Connection``, and each leaves a ``Record``. Whether equal
seeds give equal samples is up to the server.
"""

import contextlib
import functools
import json
import logging
import re
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any, Literal

import numpy as np

from pz_agents._interleave import let_others_run
from pz_agents.errors import FilteredError, ModelError, NoAccessError, RefusedError
from pz_agents.models.chat.message import ParsedReply, Tools
from pz_agents.models.chat.tokenizer import ChatTokenizer
from pz_agents.models.metering import Answered, Meter
from pz_agents.models.openai.connection import Connection, OutOfTokensError, TooLongError
from pz_agents.models.openai.context import ContextLength, Trial
from pz_agents.models.openai.pieces import PieceTokenizer
from pz_agents.models.openai.refusals import (
    NO_FILTERS,
    NO_LLAMA_FILTERS,
    fill_empty,
    list_neutral_filters,
    read_context,
)
from pz_agents.models.openai.replies import (
    Choice,
    add_vendor_fields,
    describe_withheld,
    first_choice,
    read_finish,
    read_reply,
    read_sampled_text,
    read_tool_calls,
    read_usage,
    restore_stop,
    write_as_command,
)
from pz_agents.models.openai.responses import (
    COMMENTARY,
    GIVEN_UP,
    STATELESS,
    TOKEN_LIMITS,
    read_response,
    read_token_limit,
    write_request,
)
from pz_agents.models.openai.spec import ServerSettings, parse_spec
from pz_agents.models.openai.stopping import StopSender
from pz_agents.models.prices import Spending, find_known_model
from pz_agents.models.protocol import (
    API_REPLY_TOKENS,
    ChatModel,
    Completion,
    GenerateRequest,
    Message,
    Usage,
    check_request,
    reserve_reply,
)
from pz_agents.models.records import Record, note_record
from pz_agents.models.stop_texts import has_answer
from pz_agents.models.throttle import MAX_LIMIT, Throttle, read_concurrency
from pz_agents.types import Ids, LogProbs

_NO_LOG_PROBS = np.empty(0, np.float32)
_NO_IDS = np.empty(0, np.int32)
_ADAPTABLE: Mapping[str, type | tuple[type, ...]] = {
    **dict.fromkeys(("max_tokens", "max_completion_tokens", "seed", "top_k"), int),
    **dict.fromkeys(("temperature", "top_p"), (int, float)),
    **dict.fromkeys(("stop", "verbosity", "store", "metadata", "prompt_cache_key"), object),
}
"""A program's fields that are adapted once the server refuses them, if they have these types."""
_NO_REASONING = {"reasoning_effort": "none"}
_ADAPTABLE_VALUES = (*_NO_REASONING.items(), ("n", 1))
_NO_CHANGES = frozenset({"model", "messages", "seed", "stop", *TOKEN_LIMITS})
"""Fields that are not compared one by one. No protocol has a seed, and pz applies stops itself."""
_THOUGHT = re.compile(r"\s*<think>\s*(?!</think>)\S")
_THREAD_NAME = "pz-request"
_RECORD = "pz_record"
"""The key under which a relayed request's record is logged with its fields."""


_logger = logging.getLogger(__name__)


def openai_model(spec: str, *, device: str | None = None) -> OpenAIModel:
    """Return the model of a spec; nothing is sent yet, and ``device`` is the server's matter.

    Raises:
        ModelError: the spec cannot be read.
        ConfigError: the package ``openai`` is not installed.
    """
    return OpenAIModel(*parse_spec(spec))


class OpenAIModel(ChatModel):
    """A ``LanguageModel`` behind a server with OpenAI's API.

    Args:
        name: what the server calls the model.
        url: base of the API, e.g. ``http://localhost:8000/v1``.
        settings: how to talk to the server.

    Attributes:
        meter: counts what the server bills; it may be replaced.
        api: ``chat`` or ``responses``, as in the settings.
        tells_ids: whether it has a tokenizer folder, and so exchanges token ids.
        throttle: decides how many requests are open now.
        concurrent_requests: the most that it ever allows.

    Raises:
        ConfigError: the package ``openai`` is not installed.
        ModelError: the tokenizer folder cannot be read.
    """

    is_api = True

    def __init__(self, name: str, url: str, settings: ServerSettings) -> None:
        self._pieces = PieceTokenizer()
        folder = settings.tokenizer
        self._template_arguments = settings.model_dump(
            include={"enable_thinking"}, exclude_none=True
        )
        chat = self._pieces if folder is None else ChatTokenizer(folder, self._template_arguments)
        super().__init__(name, chat)
        self._url = url
        self._settings = settings
        self.api = settings.api
        self.tells_ids = folder is not None
        self._left_out = frozenset(name.strip() for name in settings.leave_out.split(","))
        own_limit = settings.concurrency if "concurrency" in settings.model_fields_set else None
        limit = min(filter(None, (own_limit, read_concurrency())), default=None)
        self.throttle = Throttle(limit)
        self.concurrent_requests = limit or MAX_LIMIT
        # A request keeps its place here between its tries, so a rate limit lets no others in.
        self._free_requests = threading.Semaphore(self.concurrent_requests)
        self._connection = Connection(
            name,
            url,
            timeout=settings.timeout if "timeout" in settings.model_fields_set else None,
            retries=settings.retries,
            timeout_retries=settings.retries if "retries" in settings.model_fields_set else 1,
            left_out=self._left_out,
            key_env=settings.key_env,
            throttle=self.throttle,
            complete_usage=self._complete_usage,
        )
        self._lock = threading.Lock()
        listed_context = find_known_model(name, url).context
        self._context = ContextLength(
            name, settings.context, lambda: read_context(self._connection.card) or listed_context
        )
        self._fitting = threading.local()  # has a `trial` during `fit_context`
        self._extra_fields = settings.model_dump(include={"reasoning_effort"}, exclude_none=True)
        self._extra_fields |= settings.extra_body or {}
        self._warned: set[str] = set()
        self._stops = StopSender()
        self.meter = Meter()

    @property
    def max_context(self) -> int:
        """Most tokens of prompt and completion together, by what the server has told so far."""
        return self._context.estimate(getattr(self._fitting, "trial", None)).ids

    def fit_context[Result](self, act: Callable[[], Result]) -> Result:
        """Return what ``act`` returns, which writes its prompts for ``max_context`` and asks.

        After a refusal as too long, ``act`` is called again with a lower ``max_context``.

        Raises:
            ModelError: as ``generate`` does; the first refusal if no shorter prompt is answered.
        """
        self._fitting.trial, first = Trial(is_rewritten=True), None
        try:
            while True:
                room = self.max_context
                try:
                    return act()
                except ModelError as error:
                    if not (isinstance(error, TooLongError) or error.failure == "context"):
                        raise
                    first = first or error
                if self.max_context >= room:
                    raise first
        finally:
            del self._fitting.trial

    def generate(self, requests: Sequence[GenerateRequest]) -> list[Completion]:
        """Ask for one completion a request, in order; see ``LanguageModel``.

        Raises:
            ModelError: a prompt does not fit; the server cannot be reached, refuses, or answers
                what cannot be read.
        """
        for request in requests:
            # A chat with tools is shortened here, and only once the context is known.
            has_tools = not self.tells_ids and self._pieces.tools(request.prompt_ids)
            checked = replace(request, prompt_ids=request.prompt_ids[:1], max_new_tokens=1)
            reply = reserve_reply(request.max_new_tokens, self.max_context)
            checked = checked if has_tools else replace(request, max_new_tokens=reply)
            with self._noting_failure(request.seed), _closing(Record(self.name)):
                check_request(self, checked, " (option `context`)")
        if not requests:
            return []
        neutral = list_neutral_filters(self._connection.card)
        trial = getattr(self._fitting, "trial", None)

        def complete_in_turn(request: GenerateRequest) -> Completion:
            complete = functools.partial(self._complete, request, neutral, trial or Trial())
            with self._free_requests:
                return self.meter.complete(request, complete)

        threads = min(self.concurrent_requests, len(requests))
        with self._noting_failure(requests[0].seed), let_others_run():
            # A signal interrupts the main thread, which must not lose a reply that is paid for.
            if len(requests) == 1 and threading.current_thread() is not threading.main_thread():
                completions = [complete_in_turn(requests[0])]
            else:
                with ThreadPoolExecutor(threads, _THREAD_NAME) as pool:
                    completions = list(pool.map(complete_in_turn, requests))
        for request, completion in zip(requests, completions, strict=True):
            note_record(self.name, request.seed, completion.record)
        return completions

    def relay(self, body: Mapping[str, Any], stream: int = 0, *, native: bool = False) -> Answered:
        """Send a client's request as it is, and return the whole answer.

        Only the model's name is replaced, and the options of the spec apply.

        Args:
            body: of Chat Completions; it is not streamed.
            stream: tells equal requests of different turns apart in the meter's log.
            native: body and answer are those of the Responses API.

        Raises:
            ModelError: the server cannot be reached, refuses, or answers what cannot be read.
        """
        fixed = {k: value for k, value in body.items() if k not in ("stream", "stream_options")}
        adaptable = {
            name: fixed.pop(name)
            for name, value in list(fixed.items())
            if isinstance(value, _ADAPTABLE.get(name, ()))
            or (name, value) in _ADAPTABLE_VALUES
            or name in self._left_out
        }
        try:
            size = len(json.dumps(dict(body), ensure_ascii=False, allow_nan=False).encode()) // 4
        except ValueError as error:
            raise RefusedError(f"the request cannot be sent as JSON: {error}") from None

        def ask() -> Answered:
            with _closing(Record(self.name, sent_tokens=size)) as record:
                answered = self._pass_on(fixed, adaptable, record, native=native)
            # The meter may log this, and the caller has the conversation.
            sent = {k: v for k, v in answered.sent.items() if k not in ("messages", "input")}
            return answered._replace(sent={**sent, _RECORD: record.to_json()})

        with self._noting_failure(stream), self._free_requests:
            answer, sent = self.meter.relay([stream, body], ask)
        note_record(self.name, stream, sent.get(_RECORD))
        return Answered(answer, {name: value for name, value in sent.items() if name != _RECORD})

    def score(self, prefix_ids: Ids, candidates: Sequence[Ids]) -> list[LogProbs]:
        """Return log-probs [N_k] of each candidate's tokens after ``prefix_ids``.

        Servers recompute the whole prompt for prompt log-probs: K candidates cost K prefills.

        Raises:
            ModelError: there is no tokenizer folder, or the server gives no prompt log-probs.
        """
        if not self.tells_ids:
            raise ModelError(
                f"{self.name} cannot score without token ids. Add ?tokenizer=FOLDER to the spec"
            )
        if len(prefix_ids) == 0:
            raise ModelError("score() needs a prefix of at least 1 token; got none")
        prompts = [np.concatenate([prefix_ids, candidate]).tolist() for candidate in candidates]
        with let_others_run(), ThreadPoolExecutor(self.concurrent_requests, _THREAD_NAME) as pool:
            scored = list(pool.map(self._prompt_log_probs, prompts))
        return [log_probs[len(prefix_ids) :] for log_probs in scored]

    def load_weights(self, source: Path) -> int:
        """Refuse: what a server serves is changed at the server."""
        raise ModelError(
            f"{self.name} is served by {self._url} and cannot load {source} from here. "
            "Restart the server with the new weights, or load the folder as a local model"
        )

    @contextlib.contextmanager
    def _noting_failure(self, seed: int) -> Iterator[None]:
        """Hand the record of a request that fails in the block to the turn that is played."""
        try:
            yield
        except ModelError as error:
            note_record(self.name, seed, error.record)
            raise

    def _pass_on(
        self, fixed: Mapping[str, Any], fields: Mapping[str, Any], record: Record, *, native: bool
    ) -> Answered:
        if native:
            answered = self._send("/responses", fixed, fields, record, _nest_effort)
        else:
            answered = self._stops.ask(fields, lambda now: self._send_chat(fixed, now, record))
        answer = answered.answer
        if native:
            answer = read_response(answer, limit=read_token_limit(answered.sent))
        choice = self._choice(answer, "message")
        message = choice["message"]
        finish = "filtered" if describe_withheld(choice) else read_finish(choice)
        calls = len(read_tool_calls(message))
        record.add_reply(finish, *read_reply(message), calls, choice.get(COMMENTARY, ""))
        return answered

    def _complete(
        self, request: GenerateRequest, neutral: Mapping[str, float], trial: Trial
    ) -> Completion:
        trial.has_default_reply = request.max_new_tokens == API_REPLY_TOKENS
        ask = self._by_ids if self.tells_ids else self._by_chat
        with _closing(Record(self.name, sent_tokens=len(request.prompt_ids))) as record:
            try:
                completion = ask(request, {**neutral, **_sampling(request)}, record, trial)
            except OutOfTokensError:
                usage = Usage(len(request.prompt_ids), read_token_limit(record.fields) or 0)
                completion = Completion(_NO_IDS, _NO_LOG_PROBS, "", "length", self.version, usage)
                record.add_reply("length", "")
        if completion.finish == "length" and not (completion.text or completion.tool_calls):
            self._warn_once(
                "the model `%s` spent all %d tokens of a reply on reasoning, and gave no answer. "
                "Raise `max_new_tokens`, or lower ?reasoning_effort",
                read_token_limit(record.fields) or request.max_new_tokens,
            )
        return replace(completion, record=record.to_json())

    def _warn_once(self, message: str, *values: object) -> None:
        """Log ``message`` with the model's name and ``values``, the first time only."""
        with self._lock:
            if message not in self._warned:
                self._warned.add(message)
                _logger.warning(message, self.name, *values, stacklevel=2)

    def _by_ids(
        self, request: GenerateRequest, sampling: Mapping[str, Any], record: Record, trial: Trial
    ) -> Completion:
        stops = {self.end_of_turn_id, *request.stop_ids}
        fields = {
            **sampling,
            "logprobs": 1,
            "return_token_ids": True,
            "add_special_tokens": False,
            "stop_token_ids": sorted(stops),
        }
        prompt = np.asarray(request.prompt_ids).tolist()
        size = len(prompt)
        reserved = self._context.estimate(trial).bound_reply(size, request.max_new_tokens)
        fields["max_tokens"] = reserved
        try:
            answer = self._send("/completions", {"prompt": prompt}, fields, record).answer
        except TooLongError as error:
            self._context.note_refusal(trial, error, size, reserved)
            raise
        self._context.note_answer(trial, size, reserved, size)
        choice = self._choice(answer, "text")
        finish = read_finish(choice)
        ids = np.asarray(choice.get("token_ids") or (), np.int32)
        log_probs = _NO_LOG_PROBS
        told = (choice.get("logprobs") or {}).get("token_logprobs")
        usage = Usage(*self._complete_usage(answer, size)[:2])
        if count := self._stop_rule(request).count_tokens(ids):
            ids, told, finish = ids[:count], told and told[:count], "stop"
        by_id = len(ids) > 0 and int(ids[-1]) in stops
        ended = finish == "length" or by_id or bool(count)
        # Those that the contract asks for include the temperature.
        processed = self._settings.log_probs == "processed"
        comparable = request.temperature > 0 if processed else request.temperature in (0.0, 1.0)
        if told and len(told) == len(ids) and ended and comparable:
            log_probs = np.asarray(told, np.float32)
        shown = ids[:-1] if finish == "stop" and by_id else ids
        told_text = restore_stop(choice, choice["text"], request.stops, request.stops_anywhere)
        text = self.reply_text(request.prompt_ids, self.decode(shown) if len(ids) else told_text)
        may_be_early = "stop" in sampling and finish == "stop" and not (by_id or count)
        if may_be_early and not request.stops_anywhere and not has_answer(text):
            unstopped = {name: value for name, value in sampling.items() if name != "stop"}
            return self._by_ids(request, unstopped, record, trial)
        record.add_reply(finish, text)
        return Completion(ids, log_probs, text, finish, self.version, usage)

    def _by_chat(
        self, request: GenerateRequest, sampling: Mapping[str, Any], record: Record, trial: Trial
    ) -> Completion:
        messages = self._pieces.messages(request.prompt_ids)
        tools = self._pieces.tools(request.prompt_ids)
        ask = functools.partial(self._ask_within_context, messages, tools, request, record, trial)
        answer, _ = ask(sampling) if request.stops_anywhere else self._stops.ask(sampling, ask)
        choice = self._choice(answer, "message")
        message, finish = choice["message"], read_finish(choice)
        usage = Usage(*self._complete_usage(answer, len(request.prompt_ids))[:2])
        self._check_reply(choice, record)
        text, thought = read_reply(message)
        calls = read_tool_calls(message)
        # A thought without a reply is no answer, unless the model cannot have thought at all: some
        # servers file all text before a closing tag as a thought.
        is_empty = finish == "stop" and not text.strip() and not calls
        if is_empty and self._settings.enable_thinking is False:
            text, thought = thought, ""
        text = restore_stop(choice, text, request.stops, request.stops_anywhere)
        if calls and not tools:
            self._warn_once(
                "the model `%s` calls tools, though none was offered. A call is read as its move"
            )
            text, calls = write_as_command(text, calls[0], messages), ()
        record.add_reply(finish, text, thought, len(calls), choice.get(COMMENTARY, ""))
        reply = Completion(_NO_IDS, _NO_LOG_PROBS, text, finish, self.version, usage, thought)
        whole = add_vendor_fields(ParsedReply(text, calls).to_message(), message)
        return replace(reply, tool_calls=calls, message=whole) if tools else reply

    def _ask_within_context(
        self,
        messages: list[Message],
        tools: Tools,
        request: GenerateRequest,
        record: Record,
        trial: Trial,
        sampling: Mapping[str, Any],
    ) -> Answered:
        """Return the server's answer; the oldest exchanges are dropped until it has room.

        Nothing is dropped for an agent that writes its prompt again.
        """
        offered = {"tools": list(map(_without_return, tools))} if tools else {}
        of_tools = len(self.render([], tools=tools)) - 1 if tools else 0
        size = len(request.prompt_ids) - of_tools
        refusal = None
        while True:
            context = self._context.estimate(trial)
            reserved = reserve_reply(request.max_new_tokens, context.ids) + of_tools
            if context.tokens is not None and size + reserved > context.ids:
                room = context.ids - reserved
                if not trial.is_rewritten and (shorter := self._drop_oldest(messages, room)):
                    messages, size = shorter, len(self.render(shorter))
                elif refusal:
                    raise refusal
            prompt = size + of_tools
            reply = context.bound_reply(prompt, request.max_new_tokens)
            try:
                fixed = {"messages": fill_empty(messages), **offered}
                answered = self._send_chat(fixed, {**sampling, "max_tokens": reply}, record)
            except TooLongError as error:
                self._context.note_refusal(trial, error, size, reply + of_tools)
                refusal = error
            else:
                self._context.note_answer(trial, prompt, reply, record.read_tokens)
                if trial.is_doubtful and size < trial.refused_prompt:
                    record.cut_at = context.ids  # by no limit of the model's own
                return answered

    def _check_reply(self, choice: Choice, record: Record) -> None:
        """Raise a ``ModelError`` for a reply that the service spoilt; warn if the model did."""
        if reason := describe_withheld(choice):
            record.add_reply("filtered", "")
            raise FilteredError(f"{self.name}: {reason}")
        if reason := choice.get(GIVEN_UP, ""):
            advice = ". Try a lower ?reasoning_effort" if "reasoning" in reason else ""
            raise ModelError(f"{self.name}: the service gave up on a reply (`{reason}`){advice}")
        if refusal := choice["message"].get("refusal"):
            self._warn_once("the model `%s` refused, which counts as its move: %.200s", refusal)
        if "malformed" in str(choice.get("finish_reason")).lower():
            self._warn_once(
                "the model `%s` wrote a malformed tool call (`%s`), which counts as its move",
                choice["finish_reason"],
            )

    def _prompt_log_probs(self, ids: list[int]) -> LogProbs:
        asked = {"max_tokens": 1, "temperature": 0.0, "prompt_logprobs": 0}
        asked["add_special_tokens"] = False
        record = Record(self.name, sent_tokens=len(ids))
        answer = self._send("/completions", {"prompt": ids}, asked, record).answer
        told: Any = self._choice(answer, "text").get("prompt_logprobs")
        try:
            return np.array(
                [0.0, *(told[i][str(ids[i])]["logprob"] for i in range(1, len(ids)))], np.float32
            )
        except (TypeError, LookupError) as error:
            raise ModelError(
                f"{self._url} gave no log-probs of the prompt's tokens. Serve "
                f"{self.name} with vLLM, or load its folder as a local model"
            ) from error

    def _send_chat(
        self, fixed: Mapping[str, Any], adaptable: Mapping[str, Any], record: Record
    ) -> Answered:
        """Return the chat completion for a chat request, through the model's ``api``."""
        if self._template_arguments:
            adaptable = {**adaptable, "chat_template_kwargs": self._template_arguments}
        if self._settings.enable_thinking is False:  # Ollama has only this switch
            adaptable = {**_NO_REASONING, **adaptable}
        self._check_ignored_fields(adaptable)
        if self.api == "chat":
            answer, sent = self._send("/chat/completions", fixed, adaptable, record)
        else:
            adaptable = {**STATELESS, **adaptable}
            answer, sent = self._send("/responses", fixed, adaptable, record, write_request)
            answer = read_response(answer, sent.get("stop"), read_token_limit(sent))
        if "chat_template_kwargs" in sent:
            record.changed = {**record.changed, **self._template_arguments}
        if self._settings.enable_thinking is False and _has_own_thought(answer, fixed):
            raise NoAccessError(
                f"{self.name} thinks despite enable_thinking=false: {self._url} or the model has "
                "no such switch. Leave the option out, or take a model that does not think"
            )
        return Answered(answer, sent)

    def _check_ignored_fields(self, fields: Mapping[str, Any]) -> None:
        """Refuse what Anthropic's compatible API would take, and then not do."""
        card = self._connection.card
        has_its_card = card.get("type") == "model" and "display_name" in card
        if not (has_its_card or self._url.startswith("https://api.anthropic.com")):
            return
        if "reasoning_effort" in self._extra_fields:
            raise NoAccessError(
                f"{self._url} ignores reasoning_effort. Leave it out, and give Anthropic's own "
                "field `thinking` in ?extra_body"
            )
        if ({**fields, **self._extra_fields}.get("temperature") or 0) > 1:
            raise NoAccessError(f"{self._url} takes any temperature above 1 for 1. Set at most 1")

    def _send(
        self,
        route: str,
        fixed: Mapping[str, Any],
        adaptable: Mapping[str, Any],
        record: Record,
        translate: Callable[[Mapping[str, Any]], dict[str, Any]] = dict,
    ) -> Answered:
        """Send a request with the fields of the spec, which are never changed or left out."""
        asked, replaced = {**adaptable, **fixed}, set(self._extra_fields)
        if replaced.intersection(TOKEN_LIMITS):
            replaced.update(TOKEN_LIMITS)
        adaptable = {name: value for name, value in adaptable.items() if name not in replaced}
        fixed = {**fixed, **self._extra_fields}
        answered = self._connection.send(route, fixed, adaptable, self.meter, record, translate)
        record.changed = _list_changes(asked, answered.sent)
        return answered

    def _drop_oldest(self, messages: list[Message], room: int) -> list[Message]:
        """Return the messages without their oldest exchanges, in at most ``room`` ids.

        A chat with tool calls keeps its task. Empty: the newest exchange alone is too long.
        """
        has_calls = any(message.get("tool_calls") for message in messages)
        kept = int(messages[0]["role"] == "system") + has_calls
        for start in range(kept + 1, len(messages)):
            if messages[start]["role"] == ("assistant" if has_calls else "user"):
                shorter = [*messages[:kept], *messages[start:]]
                if len(self.render(shorter)) <= room:
                    dropped = "tool calls" if has_calls else "turns"
                    self._warn_once("the context of `%s` is full: old %s are dropped", dropped)
                    return shorter
        return []

    def _complete_usage(self, answer: Any, size: int) -> Spending:
        """Return what a prompt of ``size`` ids took; estimates stand for what is not told."""
        told = read_usage(answer)
        sampled = told.sampled_tokens
        if not sampled:
            choice = first_choice(read_response(answer))
            message = choice.get("message")
            text = (
                read_sampled_text(message) if isinstance(message, Mapping) else choice.get("text")
            )
            sampled = len(choice.get("token_ids") or self.encode(str(text or "")))
        return told._replace(prompt_tokens=told.prompt_tokens or size, sampled_tokens=sampled)

    def _choice(self, answer: Any, part: Literal["message", "text"]) -> Choice:
        """Return the answer's first choice, which must have ``part``."""
        choice = first_choice(answer)
        if isinstance(choice.get(part), str if part == "text" else Mapping):
            return choice
        if reason := choice.get("finish_reason"):
            error = FilteredError if describe_withheld(choice) else ModelError
            raise error(f"{self._url} sent no `{part}`; its finish_reason is `{reason}`")
        raise ModelError(
            f"{self._url} answered without a completion: {answer!r:.80}. Is it an "
            f"OpenAI-compatible API? Such a URL often ends with /v1. Try: curl {self._url}/models"
        )


@contextlib.contextmanager
def _closing(record: Record) -> Iterator[Record]:
    """Yield the record of a request. If that fails in the block, its error gets the record."""
    try:
        yield record
    except ModelError as error:
        record.error = str(error)
        record.refusal = "too_long" if error.failure == "context" else record.refusal
        error.record = record.to_json()
        raise
    record.refusal = ""  # that of an earlier try


def _list_changes(asked: Mapping[str, Any], sent: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields that were sent otherwise than asked for; None for one that was left out."""
    own = {**NO_FILTERS, **NO_LLAMA_FILTERS, **STATELESS}  # what pz adds may be left out
    changes = {
        name: sent.get(name)
        for name in sorted((asked.keys() | sent.keys()) - _NO_CHANGES)
        if asked.get(name) != sent.get(name) and (name in sent or asked[name] != own.get(name))
    }
    if (limit := read_token_limit(sent)) != read_token_limit(asked):
        changes["max_tokens"] = limit
    if len(sent.get("messages", ())) < len(asked.get("messages", ())):
        changes["messages"] = "joined"
    return changes


def _has_own_thought(answer: Any, request: Mapping[str, Any]) -> bool:
    """Return whether the model thought before its reply, though no message asked it to."""
    choice = first_choice(answer)
    message = choice.get("message")
    if not isinstance(message, Mapping) or choice.get(COMMENTARY):
        return False
    text, thought = read_reply(message)
    # Some servers file a whole reply as a thought.
    if read_finish(choice) == "stop" and not (text.strip() or read_tool_calls(message)):
        return False
    has_thought = thought.strip() or _THOUGHT.match(text) or read_usage(answer).reasoning_tokens
    return bool(has_thought) and "<think>" not in str(request.get("messages"))


def _without_return(tool: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a tool's schema without ``return``, which transformers adds and APIs do not have."""
    function = {name: part for name, part in tool.get("function", {}).items() if name != "return"}
    return {**tool, "function": function} if function else tool


def _nest_effort(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return a Responses body with the spec's ``reasoning_effort`` in its place."""
    body = dict(fields)
    if effort := body.pop("reasoning_effort", None):
        body["reasoning"] = {**(body.get("reasoning") or {}), "effort": effort}
    return body


def _sampling(request: GenerateRequest) -> dict[str, Any]:
    """Return the fields that say how to sample."""
    fields: dict[str, Any] = {
        "max_tokens": request.max_new_tokens,
        "temperature": request.temperature,
        "top_p": request.top_p,
        "seed": request.seed,
    }
    if request.top_k:
        fields["top_k"] = request.top_k
    if request.stops:
        fields["stop"] = list(request.stops)
    return fields
