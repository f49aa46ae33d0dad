"""An OpenAI-compatible server over any ``LanguageModel``.

``/v1/chat/completions`` and ``/v1/completions``, streamed or whole, ``/v1/models`` and ``/health``.
Requests that arrive together share a batch of the model; with vLLM, later ones join those that are
being answered. Tokens go in and out unchanged (see ``api``). It listens on loopback unless another
host is given. A stream is sent when the answer is complete, in one part for each choice. When a
client disconnects, its requests are ended where the model can do that (``generate_async``: vLLM).
With ``sessions``, the API key, or ``/s/KEY`` before the path, names the session that a request
belongs to, and the session is given everything that was served to it.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import queue
import secrets
import threading
from collections.abc import Coroutine, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import replace
from functools import partial
from typing import Any, Self, TypeVar

from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from pz_agents.errors import ModelError
from pz_agents.models.protocol import Completion, GenerateRequest, LanguageModel
from pz_agents.models.remote import Batcher
from pz_agents.serving import api
from pz_agents.serving.api import ApiError, Call, Kind, Memory
from pz_agents.types import LogProbs
from pz_envs.errors import InfraError
from pz_envs.web import (
    LOOPBACK,
    RequestError,
    WebServer,
    check_origin,
    read_json,
    run_in_thread,
    token_matches,
    warn_if_open,
)

MAX_BODY_BYTES = 16 << 20
"""Most bytes of a request: twice what a prompt of a million token ids takes."""
_INLINE_BYTES = 32 << 10
"""A longer request is tokenized in a thread, so that other clients do not wait for it."""
_KINDS: Mapping[str, Kind] = {"/chat/completions": "chat", "/completions": "text"}

_logger = logging.getLogger(__name__)

T = TypeVar("T")


class Session:
    """A client whose requests are kept apart from those of others.

    Attributes:
        memory: of this session's conversations.
        waiting: how many of its requests are being answered.
    """

    def __init__(self) -> None:
        self.memory = Memory()
        self.waiting = 0

    def next_seed(self) -> int:
        """Return the seed of a request that has none."""
        return secrets.randbits(63)

    def adjust_body(self, body: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return the JSON that is read in place of a request's; here the same."""
        return body

    def adjust_request(self, request: GenerateRequest) -> GenerateRequest:
        """Return what the model is asked in place of ``request``; here the same."""
        return request

    def hold(self, requests: Sequence[GenerateRequest]) -> Future[list[Completion]] | None:
        """Return the future of requests that somebody else has sampled; None: the server does."""
        return None

    def record(self, calls: Sequence[Call]) -> None:
        """Take the choices of a request that was served; here they are dropped."""


class ModelServer:
    """Serves ``model`` until it is closed; requests may come as soon as it is made.

    Args:
        model: what answers.
        host: where to listen. Beyond loopback, a server without a key logs a warning.
        port: 0 takes a free one.
        key: the API key that is demanded; None demands none, and refuses pages in a browser.
        sessions: by key, instead of ``key``: only their requests are answered. The mapping may
            change while the server runs.
        aliases: further names that requests may give the model.

    Raises:
        InfraError: the port is taken.
    """

    def __init__(
        self,
        model: LanguageModel,
        *,
        host: str = LOOPBACK,
        port: int = 0,
        key: str | None = None,
        sessions: Mapping[str, Session] | None = None,
        aliases: Sequence[str] = (),
    ) -> None:
        self._model = model
        self._batcher = Batcher(model)
        self._key = key
        self._aliases = tuple(aliases)
        self._sessions = sessions
        self._everybody = Session()
        self._submitted: queue.SimpleQueue[list[Future[Completion]] | None] = queue.SimpleQueue()
        self._is_open = key is None and sessions is None
        self._web = WebServer(self._serve, host=host, port=port)
        warn_if_open(host, has_token=not self._is_open, option="--token")
        threading.Thread(target=self._finish_batches, daemon=True, name="model").start()
        self.root = self._web.root

    @property
    def url(self) -> str:
        """What to set ``OPENAI_BASE_URL`` to."""
        return f"{self.root}/v1"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stop listening; requests that are not answered within a second are refused."""
        self._batcher.close()
        self._submitted.put(None)
        self._web.close()

    async def _serve(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request; an ASGI application without a framework's layers, which take time."""
        request = Request(scope, receive)
        try:
            response = await self._respond(request)
        except asyncio.CancelledError:  # the client left, or the server closes
            response = _refuse(ApiError("the request was ended", status=503))
        except Exception as error:  # the boundary of a request: the server lives on
            response = _refuse(error)
        await response(scope, receive, send)

    async def _respond(self, request: Request) -> Response:
        key = request.headers.get("Authorization", "").removeprefix("Bearer ").strip()
        path = request.scope["path"].rstrip("/")
        if path.startswith("/s/"):
            key, _, path = path.removeprefix("/s/").partition("/")
            path = f"/{path}"
        page = path.removeprefix("/v1")
        kind = _KINDS.get(page)
        if kind is None and path != "/health" and not f"{page}/".startswith("/models/"):
            raise ApiError(
                f"Nothing at {request.method} {path or '/'}. There are /v1/chat/completions, "
                "/v1/completions, /v1/models and /health",
                status=404,
            )
        allowed = ("GET", "HEAD") if kind is None else ("POST",)
        if request.method not in allowed:
            error = ApiError(f"{path} does not take {request.method}", status=405)
            return _json(error.body, error.status, {"Allow": ", ".join(allowed)})
        if path == "/health":
            return _json({"status": "ok", "version": self._model.version})
        if self._is_open:
            check_origin(request.headers)
        session = self._session(key)
        if kind is not None:
            return await self._complete(kind, session, request)
        if page == "/models":
            return _json({"object": "list", "data": [self._card()]})
        self._check_name(page.removeprefix("/models/"))
        return _json(self._card())

    async def _complete(self, kind: Kind, session: Session, request: Request) -> Response:
        body = await read_json(request, MAX_BODY_BYTES)
        if not isinstance(body, dict):
            raise ApiError("the body must be a JSON object")
        self._check_name(body.get("model"))
        session.waiting += 1
        try:
            asked, whole = await self._answer(session, kind, body, request)
        finally:
            session.waiting -= 1
        if not asked.fields.stream:
            return _json(whole)
        events = [*map(json.dumps, api.chunks(asked, whole)), "[DONE]"]
        text = "".join(f"data: {event}\n\n" for event in events)
        return Response(text, media_type="text/event-stream")

    async def _answer(
        self, session: Session, kind: Kind, body: Mapping[str, Any], request: Request
    ) -> tuple[api.Asked, dict[str, Any]]:
        """Return what was asked for and the whole answer."""
        model = self._model
        body = session.adjust_body(body)
        parse = partial(api.parse, kind, body, model, session.memory, session.next_seed())
        is_short = int(request.headers.get("Content-Length", MAX_BODY_BYTES)) <= _INLINE_BYTES
        asked = parse() if is_short else await run_in_thread(parse)
        asked = replace(asked, requests=tuple(map(session.adjust_request, asked.requests)))
        held = session.hold(asked.requests)
        sampled = await (
            asyncio.wrap_future(held) if held else self._generate(asked.requests, request)
        )
        completions = [api.cut(completion, asked.requests[0].stops) for completion in sampled]
        scored = (
            await run_in_thread(self._score_prompts, asked) if asked.fields.prompt_logprobs else []
        )
        calls = api.read_calls(asked, completions, model)
        if kind == "chat":
            for call in calls:
                session.memory.add(model, call)
        session.record(calls)
        return asked, api.answer(asked, calls, model, scored)

    async def _generate(
        self, requests: Sequence[GenerateRequest], client: Request
    ) -> Sequence[Completion]:
        model: Any = self._model
        if hasattr(model, "generate_async"):
            return await _while_connected(client, model.generate_async(requests))
        if getattr(model, "shares_batches", False):
            return await run_in_thread(model.generate, requests)
        futures = self._batcher.submit(requests)
        self._submitted.put(futures)
        return [await asyncio.wrap_future(future) for future in futures]

    def _finish_batches(self) -> None:
        """Let the model sample what was submitted; one thread costs less than one a request."""
        while (futures := self._submitted.get()) is not None:
            with contextlib.suppress(InfraError):  # closed: the requests are refused
                self._batcher.finish(futures, alone=self._web.connections == 1)

    def _score_prompts(self, asked: api.Asked) -> list[LogProbs]:
        prompts = [request.prompt_ids for request in asked.requests]
        scored = self._batcher.score_batch([(ids[:1], [ids[1:]]) for ids in prompts])
        return [log_probs for (log_probs,) in scored]

    def _session(self, key: str) -> Session:
        """Return the session that has ``key``.

        Raises:
            ApiError: the key is wrong or missing.
        """
        if self._sessions is None:
            if token_matches(key, self._key):
                return self._everybody
            raise ApiError("Wrong or no API key", status=401, code="invalid_api_key")
        session = self._sessions.get(key)
        if session is None:
            raise ApiError(
                "No session has this API key; an episode's key is valid while it is played",
                status=401,
                code="invalid_api_key",
            )
        return session

    def _card(self) -> dict[str, Any]:
        card = {"id": self._model.name, "object": "model", "created": 0, "owned_by": "pz"}
        return {**card, "max_model_len": self._model.max_context}

    def _check_name(self, name: Any) -> None:
        # Earlier releases served every trained model as `policy`.
        if name not in (None, "", "default", "policy", self._model.name, *self._aliases):
            raise ApiError(
                f"The model `{name!s:.200}` does not exist here; "
                f"this server has `{self._model.name}`",
                status=404,
                param="model",
                code="model_not_found",
            )


async def _while_connected(client: Request, work: Coroutine[Any, Any, T]) -> T:
    """Return what ``work`` returns; cancel it when the client disconnects."""
    task = asyncio.create_task(work)

    async def watch() -> None:
        while (await client.receive())["type"] != "http.disconnect":
            pass
        task.cancel()

    watcher = asyncio.create_task(watch())
    try:
        return await task
    finally:
        watcher.cancel()


def _json(content: Any, status: int = 200, headers: Mapping[str, str] | None = None) -> Response:
    return Response(json.dumps(content), status, headers, media_type="application/json")


def _refuse(error: Exception) -> Response:
    """Return an error in OpenAI's shape; what is unexpected is logged."""
    if isinstance(error, RequestError):
        error = ApiError(str(error), status=error.status)
    if not isinstance(error, ApiError):
        status = 503 if isinstance(error, InfraError) else 500
        message = str(error)
        if not isinstance(error, InfraError | ModelError):
            _logger.error("a request failed", exc_info=error)
            message = "the server failed; see its log"
        error = ApiError(message, status=status)
    return _json(error.body, error.status)
