"""Models behind an OpenAI-compatible server, in one of two ways.

With a tokenizer folder, token ids go to ``/completions`` and token ids with log-probs come back:
what vLLM serves (``return_token_ids``), and what training needs. Without one, messages go to
``/chat/completions``, which any server has; then ids and log-probs are empty, so episodes can be
played and not trained on. Tokens are counted as the server counts them.

Requests run side by side; those that fail for a while are repeated, and a limit of rate is waited
for. Every try passes the model's ``meter``. Seeds are sent, but whether equal seeds give equal
samples is up to the server.

A spec reads ``openai:MODEL@URL?tokenizer=FOLDER&timeout=60``; the options are the fields of
``ServerSettings``. The key is taken from ``OPENAI_API_KEY``.
"""

from __future__ import annotations

import functools
import logging
import os
import threading
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

import numpy as np
import pydantic

from pz_agents._interleave import let_others_run
from pz_agents.config import Settings
from pz_agents.errors import ModelError, NoAccessError
from pz_agents.models._specs import parse_name
from pz_agents.models.chat.tokenizer import ChatTokenizer
from pz_agents.models.metering import Meter, Spending
from pz_agents.models.openai.pieces import PieceTokenizer
from pz_agents.models.openai.refusals import (
    NO_FILTERS,
    Habits,
    Refusal,
    context_length,
    denies_access,
    is_out_of_tokens,
    is_over_quota,
    is_spent,
    parse_refusal,
    pause_of,
    read_context,
    read_refusal,
)
from pz_agents.models.openai.replies import (
    is_aborted,
    read_finish,
    read_reply,
    read_tool_calls,
    read_usage,
    restore_stop,
    write_as_command,
)
from pz_agents.models.protocol import (
    ChatModel,
    Completion,
    GenerateRequest,
    Message,
    Usage,
    check_request,
    tokens_to_stop,
)
from pz_agents.types import Ids, LogProbs
from pz_envs.errors import require
from pz_envs.platforms import raise_open_file_limit

_NO_LOG_PROBS = np.empty(0, np.float32)
_NO_IDS = np.empty(0, np.int32)
_USUAL_CONTEXT = 32_768
_SHORTEST_PAUSE, _LONGEST_PAUSE = 0.5, 8.0
_LONGEST_WAIT = 600.0
"""Seconds that a request waits between its tries, all together."""
_OWN_FIELDS = frozenset({"model", "messages", "prompt", "stream", "n"})

_logger = logging.getLogger(__name__)


class ServerSettings(Settings):
    """Where a model is served and how to talk to it."""

    tokenizer: Path | None = None
    """Folder of the model's tokenizer; with it, token ids are sent and received."""
    context: int | None = pydantic.Field(None, ge=64)
    """Most tokens of prompt and reply; None: what the server's `/models` tells, else 32,768."""
    leave_out: str = ""
    """Fields that are not sent, with commas between: `seed,top_p`."""
    timeout: float = pydantic.Field(120.0, gt=0)
    """Seconds that one try of a request may take."""
    retries: int = pydantic.Field(8, ge=0, le=20)
    """Retries of a failed request, with growing pauses; 8 last over half a minute."""
    concurrency: int = pydantic.Field(16, ge=1)
    """Requests under way at once."""
    log_probs: Literal["raw", "processed"] = "raw"
    """`processed` if the server's log-probs include the temperature (vLLM:
    `--logprobs-mode processed_logprobs`). Raw ones are kept only at temperatures 0 and 1."""
    enable_thinking: bool | None = None
    """The chat template's switch for thoughts; None leaves it as the template has it."""
    reasoning_effort: str | None = pydantic.Field(None, min_length=1)
    """How long a reasoning model thinks, such as `low` or `high`; None: it is not sent."""
    extra_body: pydantic.Json[dict[str, Any]] | None = None
    """More fields of every request, as a JSON object. They replace pz's fields of their name."""

    @pydantic.field_validator("extra_body")
    @classmethod
    def _check_extra_body(cls, body: dict[str, Any] | None) -> dict[str, Any] | None:
        if taken := sorted(_OWN_FIELDS.intersection(body or ())):
            raise ValueError(f"`{taken[0]}` cannot be set: pz sends one request for each reply")
        return body


def openai_model(spec: str, *, device: str | None = None) -> OpenAIModel:
    """Return the model of a spec; nothing is sent yet, and ``device`` is the server's matter.

    Raises:
        ModelError: the spec cannot be read.
        ConfigError: the package ``openai`` is not installed.
    """
    return OpenAIModel(*parse_spec(spec))


def parse_spec(spec: str) -> tuple[str, str, ServerSettings]:
    """Return model, URL and settings in ``openai:MODEL@URL?option=value``.

    Raises:
        ModelError: there is no model, no URL, or an option that does not exist.
    """
    address, settings = parse_name(spec, ServerSettings)
    model, _, url = address.rpartition("@")
    if not model or not url.startswith(("http://", "https://")):
        raise ModelError(
            f"`{spec}` names no served model. Write openai:MODEL@http://host:port/v1, with "
            "?tokenizer=FOLDER for token ids"
        )
    return model, url, settings


class OpenAIModel(ChatModel):
    """A ``LanguageModel`` behind a server with OpenAI's API.

    Args:
        name: what the server calls the model.
        url: base of the API, e.g. ``http://localhost:8000/v1``.
        settings: how to talk to the server.

    Attributes:
        meter: counts what the server bills; it may be replaced.

    Raises:
        ConfigError: the package ``openai`` is not installed.
        ModelError: the tokenizer folder cannot be read.
    """

    def __init__(self, name: str, url: str, settings: ServerSettings) -> None:
        self._openai = require("openai", "pz-agents[openai]")
        self._pieces = PieceTokenizer()
        folder = settings.tokenizer
        self._template_arguments = settings.model_dump(
            include={"enable_thinking"}, exclude_none=True
        )
        chat = self._pieces if folder is None else ChatTokenizer(folder, self._template_arguments)
        super().__init__(name, chat)
        self._url = url
        self._settings = settings
        raise_open_file_limit()  # a connection for each request in flight
        self._client = self._openai.OpenAI(
            base_url=url,
            api_key=os.environ.get("OPENAI_API_KEY") or "none",
            timeout=settings.timeout,
            max_retries=0,  # `_call` repeats, for it knows which refusals to wait for
        )
        left_out = (name.strip() for name in settings.leave_out.split(","))
        self._habits = Habits(left_out=frozenset(left_out))
        self._lock = threading.Lock()
        self.concurrent_requests = settings.concurrency
        self._free_requests = threading.Semaphore(settings.concurrency)  # for all callers together
        self._context = settings.context
        self._density = 1.0  # the server's tokens for each id, at the longest prompt so far
        self._longest = 0
        self._extra_fields = settings.model_dump(include={"reasoning_effort"}, exclude_none=True)
        self._extra_fields |= settings.extra_body or {}
        self._warned: set[str] = set()
        self.meter = Meter()

    @property
    def max_context(self) -> int:
        """Most tokens of prompt and completion together, by what the server has told so far."""
        if self._context is None:
            self._context = read_context(self._card) or _USUAL_CONTEXT
        return int(self._context / self._density)

    def spent(self) -> Usage:
        """Return what all requests so far have taken."""
        return Usage(self.meter.total.prompt_tokens, self.meter.total.sampled_tokens)

    def generate(self, requests: Sequence[GenerateRequest]) -> list[Completion]:
        """Ask for one completion a request, in order; see ``LanguageModel``.

        Raises:
            ModelError: a prompt does not fit; the server cannot be reached, refuses, or answers
                what cannot be read.
        """
        for request in requests:
            check_request(self, request, " (option `context`)")
        if not requests:
            return []
        # vLLM and its kin tell `max_model_len`, and fill absent fields with the model's defaults.
        neutral = NO_FILTERS if "max_model_len" in self._card else {}
        complete = functools.partial(self._complete, neutral)

        def complete_in_turn(request: GenerateRequest) -> Completion:
            with self._free_requests:
                return self.meter.complete(request, functools.partial(complete, request))

        threads = min(self.concurrent_requests, len(requests))
        with let_others_run(), ThreadPoolExecutor(threads) as pool:
            return list(pool.map(complete_in_turn, requests))

    def score(self, prefix_ids: Ids, candidates: Sequence[Ids]) -> list[LogProbs]:
        """Return log-probs [N_k] of each candidate's tokens after ``prefix_ids``.

        Servers recompute the whole prompt for prompt log-probs: K candidates cost K prefills.

        Raises:
            ModelError: there is no tokenizer folder, or the server gives no prompt log-probs.
        """
        if self.chat is self._pieces:
            raise ModelError(
                f"{self.name} cannot score without token ids. Add ?tokenizer=FOLDER to the spec"
            )
        if len(prefix_ids) == 0:
            raise ModelError("score() needs a prefix of at least 1 token; got none")
        prompts = [np.concatenate([prefix_ids, candidate]).tolist() for candidate in candidates]
        with ThreadPoolExecutor(self._settings.concurrency) as pool:
            scored = list(pool.map(self._prompt_log_probs, prompts))
        return [log_probs[len(prefix_ids) :] for log_probs in scored]

    def load_weights(self, source: Path) -> int:
        """Refuse: what a server serves is changed at the server."""
        raise ModelError(
            f"{self.name} is served by {self._url} and cannot load {source} from here. "
            "Restart the server with the new weights, or load the folder as a local model"
        )

    def _complete(self, neutral: Mapping[str, float], request: GenerateRequest) -> Completion:
        ask = self._by_chat if self.chat is self._pieces else self._by_ids
        try:
            completion = ask(request, {**neutral, **_sampling(request)})
        except _OutOfTokens:
            usage = self._count(None, request, request.max_new_tokens)
            completion = Completion(_NO_IDS, _NO_LOG_PROBS, "", "length", self.version, usage)
        if completion.finish == "length" and not (completion.text or completion.tool_calls):
            self._warn_once(
                "the model `%s` spent all %d tokens of a reply on reasoning, and gave no answer. "
                "Allow more: `--set agent_kwargs.max_new_tokens=8192` for pz-bench, "
                "`--set max_new_tokens=8192` for pz-agents",
                request.max_new_tokens,
            )
        return completion

    def _warn_once(self, message: str, *values: object) -> None:
        """Log ``message`` with the model's name and ``values``, the first time only."""
        with self._lock:
            if message not in self._warned:
                self._warned.add(message)
                _logger.warning(message, self.name, *values, stacklevel=2)

    def _by_ids(self, request: GenerateRequest, sampling: Mapping[str, Any]) -> Completion:
        stops = {self.end_of_turn_id, *request.stop_ids}
        answer = self._call(
            self._client.completions.create,
            {
                **sampling,
                "logprobs": 1,
                "return_token_ids": True,
                "add_special_tokens": False,
                "stop_token_ids": sorted(stops),
            },
            prompt=np.asarray(request.prompt_ids).tolist(),
        )
        choice = self._choice(answer, "text")
        finish = read_finish(choice)
        ids = np.asarray(getattr(choice, "token_ids", None) or (), np.int32)
        log_probs = _NO_LOG_PROBS
        told = getattr(choice.logprobs, "token_logprobs", None) if choice.logprobs else None
        by_id = len(ids) > 0 and int(ids[-1]) in stops
        by_text = tokens_to_stop(self.decode, ids, request.stops) == len(ids)
        ended = finish == "length" or by_id or by_text
        # Those that the contract asks for include the temperature.
        processed = self._settings.log_probs == "processed"
        comparable = request.temperature > 0 if processed else request.temperature in (0.0, 1.0)
        if told and len(told) == len(ids) and ended and comparable:
            log_probs = np.asarray(told, np.float32)
        shown = ids[:-1] if finish == "stop" and by_id else ids
        text = (
            self.decode(shown)
            if len(ids)
            else restore_stop(choice, str(choice.text), request.stops)
        )
        usage = self._count(answer, request, len(ids) or len(self.encode(text)))
        text = self.reply_text(request.prompt_ids, text)
        return Completion(ids, log_probs, text, finish, self.version, usage)

    def _by_chat(self, request: GenerateRequest, sampling: Mapping[str, Any]) -> Completion:
        messages = self._pieces.messages(request.prompt_ids)
        tools = self._pieces.tools(request.prompt_ids)
        offered = {"tools": tools} if tools else {}
        create = self._client.chat.completions.create
        if self._template_arguments:
            sampling = {**sampling, "chat_template_kwargs": self._template_arguments}
        while True:
            try:
                answer = self._call(create, sampling, messages, **offered)
                break
            except _TooLong as error:
                messages = self._drop_oldest(messages, request.max_new_tokens, error)
        choice = self._choice(answer, "message")
        finish = read_finish(choice)
        text, thought = read_reply(choice.message)
        calls = read_tool_calls(choice.message)
        # A thought without a reply is no answer, unless the model cannot have thought at all: some
        # servers file all text before a closing tag as a thought.
        is_empty = finish == "stop" and not text.strip() and not calls
        if is_empty and self._settings.enable_thinking is False:
            text, thought = thought, ""
        text = restore_stop(choice, text, request.stops)
        arguments = "".join(call.arguments for call in calls)
        usage = self._count(answer, request, len(self.encode(thought + text + arguments)))
        if calls and not tools:
            self._warn_once(
                "the model `%s` calls tools, though none was offered. A call is read as its move"
            )
            text, calls = write_as_command(text, calls[0], messages), ()
        return Completion(
            _NO_IDS, _NO_LOG_PROBS, text, finish, self.version, usage, thought, tool_calls=calls
        )

    def _prompt_log_probs(self, ids: list[int]) -> LogProbs:
        asked = {"max_tokens": 1, "temperature": 0.0, "prompt_logprobs": 0}
        answer = self._call(
            self._client.completions.create, {**asked, "add_special_tokens": False}, prompt=ids
        )
        told: Any = getattr(self._choice(answer, "text"), "prompt_logprobs", None)
        try:
            return np.array(
                [0.0, *(told[i][str(ids[i])]["logprob"] for i in range(1, len(ids)))], np.float32
            )
        except (TypeError, LookupError) as error:
            raise ModelError(
                f"{self._url} gave no log-probs of the prompt's tokens. Serve "
                f"{self.name} with vLLM, or load its folder as a local model"
            ) from error

    def _call(
        self,
        create: Any,
        asked: Mapping[str, Any],
        messages: Sequence[Message] = (),
        **arguments: Any,
    ) -> Any:
        """Ask until there is an answer, each time as the server has shown that it wants to be.

        Raises:
            ModelError: the server cannot be reached, refuses, or answers what cannot be read.
        """
        settings, tries = self._settings, _Tries(self._settings.retries)
        # A field that the user has set is never changed or left out.
        adaptable = {name: value for name, value in asked.items() if name not in self._extra_fields}
        while True:
            habits = self._habits
            if messages:
                arguments["messages"] = habits.messages(messages)
            self.meter.admit()
            try:
                answer = create(
                    model=self.name, extra_body=self._fields(habits, asked), **arguments
                )
                self.meter.add(read_usage(answer))
                failure = _failure_in(answer)
                if failure is None:
                    return answer
                status, refusal = failure
            except self._openai.APIStatusError as error:
                status, refusal = error.status_code, parse_refusal(error.response)
            except self._openai.APIConnectionError as error:
                if type(error.__cause__).__name__ == "ReadTimeout":  # the server has got it
                    size = len(arguments.get("prompt") or self.render(messages))
                    self.meter.add(Spending(size, asked["max_tokens"], requests=1))
                if tries.failures == settings.retries:
                    raise ModelError(self._unreachable(error)) from error
                status, refusal = 503, Refusal(None, "")
            except (self._openai.OpenAIError, ValueError) as error:
                raise ModelError(f"{self._url} answered what cannot be read: {error}") from error
            problem = self._refused(status, refusal)
            pause = tries.pause(status, refusal)
            if pause is not None:
                time.sleep(pause)
            elif denies_access(status, refusal):
                raise NoAccessError(problem)
            elif is_out_of_tokens(refusal):
                raise _OutOfTokens(problem)
            elif (context := context_length(refusal)) is not None:
                raise _TooLong(problem, context)
            elif not self._learn(habits, habits.after(refusal, adaptable, messages)):
                raise ModelError(problem)

    def _fields(self, habits: Habits, asked: Mapping[str, Any]) -> dict[str, Any]:
        """Return the fields to send: those of ``asked`` that the server takes, and the user's."""
        fields = habits.fields(asked)
        if "max_completion_tokens" in self._extra_fields:
            fields.pop("max_tokens", None)
        return fields | self._extra_fields

    def _learn(self, habits: Habits, change: tuple[Habits, str] | None) -> bool:
        """Return whether there is another way to ask than with ``habits``, which were refused."""
        with self._lock:
            if self._habits is not habits:
                return True  # another request has learned something in the meantime
            if change is not None:
                self._habits, difference = change
                _logger.warning("%s at %s: %s", self.name, self._url, difference)
            return change is not None

    def _drop_oldest(self, messages: list[Message], new: int, error: _TooLong) -> list[Message]:
        """Return messages that the server should have room for, without the oldest exchanges.

        Raises:
            ModelError: the newest turn alone is too long.
        """
        size = len(self.render(messages))
        with self._lock:
            if error.context and error.context < (self._context or _USUAL_CONTEXT):
                self._context = error.context
                _logger.warning("%s has a context of %d tokens", self.name, error.context)
            elif size + new <= self.max_context:
                self._longest = size
                self._density *= 1.25 * self.max_context / (size + new)
        first = int(messages[0]["role"] == "system")
        while len(messages) > first + 1:
            later = messages[first + 2 :]
            while later[1:] and later[0]["role"] != "user":  # results go with their call
                later = later[1:]
            if later and later[0]["role"] == "tool":
                break
            messages = [*messages[:first], *later]
            if len(self.render(messages)) + new <= self.max_context:
                return messages
        raise error

    def _count(self, answer: Any, request: GenerateRequest, sampled: int) -> Usage:
        """Return what a request took, and count the tokens that ``answer`` did not tell."""
        size, told = len(request.prompt_ids), read_usage(answer)
        read = told.prompt_tokens or size
        usage = Usage(read, told.sampled_tokens or sampled)
        untold = (read - told.prompt_tokens, usage.sampled_tokens - told.sampled_tokens)
        if any(untold):
            self.meter.add(Spending(*untold, requests=int(answer is None)))
        with self._lock:
            if self.chat is self._pieces and size > self._longest:
                self._longest, self._density = size, max(read / size, 1.0)
        return usage

    @functools.cached_property
    def _card(self) -> Mapping[str, Any]:
        """The model's entry in the server's ``/models``; empty if there is none."""
        client = self._client.with_options(timeout=min(self._settings.timeout, 10.0))
        try:
            cards = [card.model_dump() for card in client.models.list().data or ()]
        except (self._openai.OpenAIError, AttributeError, TypeError, ValueError):
            return {}  # what is wrong with the server is said when it is asked for a reply
        own = [card for card in cards if str(card.get("id")).endswith(self.name)] or cards[:1]
        return own[0] if own else {}

    def _refused(self, status: int, refusal: Refusal) -> str:
        url = self._url
        hint = f"See what it serves: curl {url}/models"
        if status != 404 and denies_access(status, refusal):
            hint = "Look at the account of the key in OPENAI_API_KEY"
        return (
            f"{url} refused a request for `{self.name}` with status {status}: "
            f"{refusal.text[:300]}. {hint}"
        )

    def _unreachable(self, error: Exception) -> str:
        url, settings = self._url, self._settings
        if isinstance(error, self._openai.APITimeoutError):
            return (
                f"{url} did not answer within {settings.timeout:g} s, "
                f"{settings.retries + 1} times. Raise `timeout` in the spec, or ask for fewer "
                "tokens"
            )
        return (
            f"No connection to {url}, tried {settings.retries + 1} times. Is the "
            f"server up? Try: curl {url}/models"
        )

    def _choice(self, answer: Any, part: Literal["message", "text"]) -> Any:
        """Return the answer's first choice, which must have ``part``."""
        choice = _first_choice(answer)
        reply = getattr(choice, part, None)
        if isinstance(reply, str) if part == "text" else hasattr(reply, "content"):
            return choice
        if reason := getattr(choice, "finish_reason", None):
            raise ModelError(f"{self._url} sent no `{part}`; its finish_reason is `{reason}`")
        raise ModelError(
            f"{self._url} answered without a completion: {answer!r:.80}. Is it an "
            f"OpenAI-compatible API? Such a URL often ends with /v1. Try: curl {self._url}/models"
        )


def _first_choice(answer: Any) -> Any:
    choices = getattr(answer, "choices", None)
    return choices[0] if isinstance(choices, list) and choices else None


def _failure_in(answer: Any) -> tuple[int, Refusal] | None:
    """Return the status and the refusal that an answer with status 200 stands for, if any."""
    choice = _first_choice(answer)
    if is_aborted(choice):
        return 503, Refusal(
            None, f"the reply was given up (finish_reason `{choice.finish_reason}`)"
        )
    error = getattr(answer, "error", None)
    return read_refusal(error) if error and choice is None else None


@dataclass(slots=True)
class _Tries:
    """How often a request has failed, and how long it has waited for a limit of rate."""

    retries: int
    failures: int = 0
    limits: int = 0
    waited: float = 0.0

    def pause(self, status: int, refusal: Refusal) -> float | None:
        """Return the seconds after which to ask again just so; None: it would not help."""
        limited = status == 429
        if limited and (is_spent(refusal) or is_over_quota(refusal)):
            return None
        passes = status >= 500 or status in (408, 409, 425)
        if not limited and (self.failures == self.retries or not passes):
            return None
        tries = self.limits if limited else self.failures
        asked = pause_of(refusal)
        pause = min(_SHORTEST_PAUSE * 2.0**tries, _LONGEST_PAUSE)
        pause = pause if asked is None else max(asked, _SHORTEST_PAUSE)
        if self.waited + pause > _LONGEST_WAIT:
            return None
        self.waited += pause
        self.limits += limited
        self.failures += not limited
        return pause


class _OutOfTokens(ModelError):
    """The model used all the tokens of a reply before it said anything."""


class _TooLong(ModelError):
    """A request was longer than the server's ``context``; 0: it did not say how long that is."""

    def __init__(self, message: str, context: int) -> None:
        super().__init__(message)
        self.context = context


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
