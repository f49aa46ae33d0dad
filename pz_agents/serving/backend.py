"""Answers a request with one model: an API model is given it as it is, any other model samples."""

import asyncio
import contextlib
import queue
import threading
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np

from pz_agents.errors import FilteredError
from pz_agents.models.chat.message import ParsedReply
from pz_agents.models.metering import Answered
from pz_agents.models.openai import replies
from pz_agents.models.openai.responses import TOKEN_LIMITS, read_response, read_token_limit
from pz_agents.models.protocol import Completion, GenerateRequest, LanguageModel, Usage
from pz_agents.models.records import collect_records
from pz_agents.models.remote import Batcher
from pz_agents.serving import api
from pz_agents.serving.api import ApiError
from pz_agents.serving.conversations import Call, Kind
from pz_agents.serving.sessions import Exchange, Session
from pz_agents.types import LogProbs
from pz_envs.errors import InfraError
from pz_envs.web import run_in_thread

_NO_IDS = np.empty(0, np.int32)
_NO_LOG_PROBS = np.empty(0, np.float32)


class Backend:
    """One model of a server. ``is_alone`` tells whether a batch need not wait for other clients.

    Attributes:
        model: what answers.
        batcher: joins the requests that arrive together.
    """

    def __init__(self, model: LanguageModel, is_alone: Callable[[], bool] = bool) -> None:
        self.model: Any = model
        self.batcher = Batcher(model)
        self._is_alone = is_alone
        self._submitted: queue.SimpleQueue[list[Future[Completion]] | None] = queue.SimpleQueue()
        threading.Thread(target=self._finish_batches, daemon=True, name="model").start()

    def close(self) -> None:
        """Sample nothing after the present batch."""
        self.batcher.close()
        self._submitted.put(None)

    @property
    def speaks_responses(self) -> bool:
        """Whether the model takes requests of the Responses API without a translation."""
        return hasattr(self.model, "relay") and self.model.api == "responses"

    async def answer(
        self, kind: Kind, session: Session, exchange: Exchange, seed: int, *, is_long: bool
    ) -> dict[str, Any]:
        """Return the answer to ``exchange.body``, and fill in the exchange.

        A long request is tokenized in a thread, so that other clients do not wait for it.
        """
        model, body = self.model, session.adjust_body(exchange.body)
        if kind == "chat" and self._relays(body):
            return await self._relay(session, exchange, body)
        # Messages demands a limit, so its clients send a large one.
        fits = session.fits_limits or exchange.route == "/messages"
        parse = partial(api.parse, kind, body, model, session.memory, seed, fits_limit=fits)
        asked = await run_in_thread(parse) if is_long else parse()
        asked = replace(asked, requests=tuple(map(session.adjust_request, asked.requests)))
        held = session.hold(asked.requests)
        requests = [
            replace(request, goes_on=True) if kind == "chat" else request
            for request in asked.requests
        ]
        sampled = await (asyncio.wrap_future(held) if held else self._generate(requests))
        return await self._deliver(session, exchange, body, asked, sampled)

    async def _deliver(
        self,
        session: Session,
        exchange: Exchange,
        body: Mapping[str, Any],
        asked: api.Asked,
        sampled: Sequence[Completion],
    ) -> dict[str, Any]:
        model = self.model
        completions = list(map(api.cut, sampled, asked.requests))
        scored = (
            await run_in_thread(self._score_prompts, asked) if asked.fields.prompt_logprobs else []
        )
        calls = api.read_calls(asked, completions, model)
        for call in calls if asked.kind == "chat" else ():
            session.memory.add(model, call)
        exchange.body = {**body, "temperature": asked.requests[0].temperature}
        exchange.calls = calls
        return api.answer(asked, calls, model, scored)

    async def relay_response(
        self, session: Session, exchange: Exchange, body: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Return an API model's own answer to ``body`` of the Responses API."""
        adjusted = session.adjust_body(body)
        body = {name: value for name, value in adjusted.items() if name not in TOKEN_LIMITS}
        if limit := read_token_limit(adjusted):
            body = {**body, "max_output_tokens": limit}
        answer, sent = await run_in_thread(self._pass_on, session, exchange, body, native=True)
        _record_relayed(exchange, read_response(answer), sent)
        return dict(answer)

    def _pass_on(
        self, session: Session, exchange: Exchange, body: Mapping[str, Any], **options: bool
    ) -> Answered:
        """Return an API model's answer to ``body``, and give the exchange its record."""
        with collect_records(from_threads=False) as noted:
            answered: Answered = self.model.relay(body, session.seed, **options)
        exchange.record = noted[-1].record if noted else None
        return answered

    def _relays(self, body: Mapping[str, Any]) -> bool:
        """Return whether the model is an API that needs the request itself, and not token ids."""
        is_forced = body.get("tool_choice") not in (None, "auto", "none")
        is_constrained = is_forced or body.get("response_format") not in (None, {"type": "text"})
        return hasattr(self.model, "relay") and (is_constrained or not self.model.tells_ids)

    async def _relay(
        self, session: Session, exchange: Exchange, body: Mapping[str, Any]
    ) -> dict[str, Any]:
        messages = replies.objects_in(body.get("messages"))
        if not messages or messages != body["messages"]:
            raise ApiError("`messages` must be a list of one or more objects", param="messages")
        body = {**body, "messages": session.vendor_fields.restore(messages)}
        answer, sent = await run_in_thread(self._pass_on, session, exchange, body)
        # Clients rely on fields that some servers leave out.
        choices = [
            {"index": index, "finish_reason": "stop", **choice}
            for index, choice in enumerate(replies.objects_in(answer["choices"]))
            if isinstance(choice.get("message"), Mapping)
        ]
        head = {"id": f"chatcmpl-{uuid.uuid4().hex}", "object": "chat.completion"}
        whole = {**head, "created": int(time.time()), "model": self.model.name, **answer}
        whole["choices"] = choices
        for choice in choices:
            session.vendor_fields.add(choice["message"], len(messages))
        _record_relayed(exchange, whole, sent)
        return whole

    async def _generate(self, requests: Sequence[GenerateRequest]) -> Sequence[Completion]:
        if hasattr(self.model, "generate_async"):
            return list(await self.model.generate_async(requests))
        if getattr(self.model, "shares_batches", False):
            return list(await run_in_thread(self.model.generate, requests))
        futures = self.batcher.submit(requests)
        self._submitted.put(futures)
        return await asyncio.gather(*map(asyncio.wrap_future, futures))

    def _finish_batches(self) -> None:
        """Let the model sample what was submitted; one thread costs less than one a request."""
        while (futures := self._submitted.get()) is not None:
            with contextlib.suppress(InfraError):  # closed: the requests are refused
                self.batcher.finish(futures, alone=self._is_alone())

    def _score_prompts(self, asked: api.Asked) -> list[LogProbs]:
        prompts = [request.prompt_ids for request in asked.requests]
        scored = self.batcher.score_batch([(ids[:1], [ids[1:]]) for ids in prompts])
        return [log_probs for (log_probs,) in scored]


def _record_relayed(exchange: Exchange, answer: Mapping[str, Any], sent: Mapping[str, Any]) -> None:
    """Fill in an exchange from an API model's chat completion; its first choice has the usage."""
    messages = replies.objects_in(exchange.body.get("messages"))
    exchange.body = {**sent, "messages": messages}
    usage, calls = Usage(*replies.read_usage(answer)[:2]), []
    for choice in answer["choices"]:
        message, finish = choice["message"], replies.read_finish(choice)
        (text, thought), made = replies.read_reply(message), replies.read_tool_calls(message)
        completion = Completion(
            _NO_IDS, _NO_LOG_PROBS, text, finish, 0, usage, thought, message=message
        )
        chat = (tuple(messages), sent.get("tools"), ParsedReply(text, made) if made else None)
        calls.append(Call("chat", _NO_IDS, completion, sent.get("temperature", 1.0), *chat))
        usage = Usage(0, 0)
    reasons = list(map(replies.describe_withheld, answer["choices"]))
    if all(reasons):
        exchange.error = FilteredError(reasons[0])
    else:
        exchange.calls = calls
