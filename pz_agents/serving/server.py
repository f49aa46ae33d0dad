"""A server with OpenAI's and Anthropic's APIs over any ``LanguageModel``.

Requests of Responses and Messages are translated to Chat Completions, which a ``Backend`` answers.
A stream is sent when the answer is complete. A request whose client disconnects is cancelled.
The server listens on loopback unless another host is given. With ``sessions``, the API key, or
``/s/KEY`` before the path, names the session that gets the record of a request.
"""

import asyncio
import contextlib
import json
import logging
import time
from collections.abc import Coroutine, Mapping, Sequence
from functools import partial
from typing import Any, Self

from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from pz_agents.errors import ModelError, RefusedError
from pz_agents.models.protocol import LanguageModel
from pz_agents.serving import api, messages, responses
from pz_agents.serving.api import ApiError, Kind, Memory
from pz_agents.serving.backend import Backend
from pz_agents.serving.sessions import Exchange
from pz_agents.serving.sessions import Session as Session
from pz_envs.errors import InfraError
from pz_envs.web import (
    LOOPBACK,
    RequestError,
    WebServer,
    check_origin,
    choose_token,
    read_json,
    run_in_thread,
    token_matches,
)

MAX_BODY_BYTES = 16 << 20
"""Most bytes of a request: twice what a prompt of a million token ids takes."""
_INLINE_BYTES = 32 << 10
"""A longer request is tokenized in a thread."""
_DRAINED_BYTES, _DRAIN_SECONDS = 16 * MAX_BODY_BYTES, 1.0
_COUNT_TOKENS = "/messages/count_tokens"
_ROUTES = ("/chat/completions", "/completions", "/responses", "/messages", _COUNT_TOKENS)

_logger = logging.getLogger(__name__)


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
        self.key = choose_token(host, key) if sessions is None else key
        self._aliases = tuple(aliases)
        self._sessions = sessions
        self._everybody = Session()
        self._backend = Backend(model, lambda: self._web.connections == 1)
        self._is_open = self.key is None and sessions is None
        self._web = WebServer(self._serve, host=host, port=port)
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
        self._backend.close()
        self._web.close()

    async def _serve(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request; an ASGI application without a framework's layers, which take time."""
        request = Request(scope, receive)
        key, route = _read_address(request)
        try:
            response = await self._respond(request, key, route)
        except asyncio.CancelledError:  # the client left, or the server closes
            response = _refuse(ApiError("the request was ended", status=503), route)
        except Exception as error:  # the boundary of a request: the server lives on
            response = _refuse(error, route)
        await response(scope, receive, send)

    async def _respond(self, request: Request, key: str, route: str) -> Response:
        if route not in (*_ROUTES, "/health") and not f"{route}/".startswith("/models/"):
            error = ApiError(
                f"Nothing at {request.method} {route[:200] or '/'}. There are "
                "/v1/chat/completions, /v1/responses, /v1/messages, /v1/completions, /v1/models "
                "and /health",
                status=404,
            )
            if request.method == "POST" and (session := (self._sessions or {}).get(key)):
                session.receive(Exchange(route[:200], error=error, has_route=False))
            raise error
        allowed = ("POST",) if route in _ROUTES else ("GET", "HEAD")
        if request.method not in allowed:
            error = ApiError(f"{route} does not take {request.method}", status=405)
            return _json(error.body, error.status, {"Allow": ", ".join(allowed)})
        if route == "/health":
            return _json({"status": "ok", "version": self._model.version})
        if self._is_open:
            check_origin(request.headers)
        session = self._session(key)
        if route == _COUNT_TOKENS:
            return _json(await run_in_thread(self._count_tokens, await _read_body(request)))
        if route in _ROUTES:
            return await self._complete(route, session, request)
        if route == "/models":
            return _json({"object": "list", "data": [self._card()]})
        self._check_name(route.removeprefix("/models/"))
        return _json(self._card())

    async def _complete(self, route: str, session: Session, request: Request) -> Response:
        """Answer a request for a reply, and give the session its record whatever comes of it."""
        session.receive(exchange := Exchange(route))
        session.waiting += 1
        try:
            seed = session.next_seed()
            body = await _read_body(request)
            self._check_name(body.get("model"))
            exchange.name = str(body.get("model") or "")[:200]
            is_long = int(request.headers.get("Content-Length", MAX_BODY_BYTES)) > _INLINE_BYTES
            answer = self._answer(session, exchange, body, seed, is_long)
            whole = await _while_connected(request, answer)
            return _stream(route, body, whole) if body.get("stream") else _json(whole)
        except Exception as error:
            exchange.calls, exchange.error = (), error
            raise
        finally:
            exchange.ended = time.monotonic()
            session.record(exchange.calls)
            session.waiting -= 1

    async def _answer(
        self, session: Session, exchange: Exchange, body: dict[str, Any], seed: int, is_long: bool
    ) -> dict[str, Any]:
        """Return the whole answer, in the API of the request."""
        backend, session = self._choose_backend(session, exchange)
        route = exchange.route
        answer = partial(backend.answer, _kind_of(route), session, exchange, seed, is_long=is_long)
        if route == "/messages":
            expanded = session.threads.expand(body)
            exchange.body = messages.to_chat(expanded)
            if hasattr(backend.model, "relay"):
                messages.warn_of_losses(expanded, backend.model.name)
            whole = messages.from_chat(await answer(), expanded)
            session.threads.add(expanded, whole)
            return whole
        if route != "/responses":
            exchange.body = body
            return await answer()
        if backend.speaks_responses:
            with contextlib.suppress(ApiError):  # only the record needs the messages
                said = {name: body.get(name) for name in ("instructions", "input")}
                exchange.body = responses.to_chat(said)
            return await backend.relay_response(session, exchange, body)
        expanded = session.history.expand(body)
        exchange.body = chat = responses.to_chat(expanded)
        if "max_completion_tokens" in chat:  # some servers ignore this name; none ignores the other
            chat["max_tokens"] = chat.pop("max_completion_tokens")
        whole = responses.from_chat(await answer(), expanded)
        session.history.add(expanded, whole)
        return whole

    def _choose_backend(self, session: Session, exchange: Exchange) -> tuple[Backend, Session]:
        """Return who answers a request, and the session that holds its conversation."""
        return self._backend, session

    def _count_tokens(self, body: Mapping[str, Any]) -> dict[str, int]:
        chat = messages.to_chat({**body, "max_tokens": 1})
        prompt = {name: chat.get(name) for name in ("messages", "tools")}
        (request,) = api.parse("chat", prompt, self._model, Memory(), 0).requests
        return {"input_tokens": len(request.prompt_ids)}

    def _session(self, key: str) -> Session:
        """Return the session that has ``key``.

        Raises:
            ApiError: the key is wrong or missing.
        """
        if self._sessions is None:
            if token_matches(key, self.key):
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
        if name not in (None, "", "default", "policy", self._model.name, *self._aliases):
            raise ApiError(
                f"The model `{name!s:.200}` does not exist here; "
                f"this server has `{self._model.name}`",
                status=404,
                param="model",
                code="model_not_found",
            )


def _read_address(request: Request) -> tuple[str, str]:
    """Return a request's API key, and its path without the key and the version."""
    bearer = request.headers.get("Authorization", "").removeprefix("Bearer ")
    other, path = request.headers.get("x-api-key", ""), request.scope["path"].rstrip("/")
    key = (other or bearer) if "anthropic-version" in request.headers else (bearer or other)
    if path.startswith("/s/"):
        key, _, path = path.removeprefix("/s/").partition("/")
        path = f"/{path}"
    # Anthropic's client adds the version to an address that may have it already.
    return key.strip(), path.removeprefix("/v1").removeprefix("/v1")


async def _read_body(request: Request) -> dict[str, Any]:
    try:
        body = await read_json(request, MAX_BODY_BYTES)
    except RequestError as error:
        if error.status == 413:
            await _drain(request)
        raise
    if not isinstance(body, dict):
        raise ApiError("the body must be a JSON object")
    return body


async def _drain(request: Request) -> None:
    """Discard the rest of a body. A client that cannot finish sending never reads the refusal."""
    drained, has_more = 0, True
    with contextlib.suppress(TimeoutError):
        while has_more and drained < _DRAINED_BYTES:
            part = await asyncio.wait_for(request.receive(), _DRAIN_SECONDS)
            drained, has_more = drained + len(part.get("body", b"")), part.get("more_body", False)


def _kind_of(route: str) -> Kind:
    return "text" if route == "/completions" else "chat"


def _stream(route: str, body: Mapping[str, Any], whole: dict[str, Any]) -> Response:
    """Return a whole answer as the server-sent events of its API."""
    if route in ("/responses", "/messages"):
        events = responses.events(whole) if route == "/responses" else messages.events(whole)
        lines = [f"event: {event['type']}\ndata: {json.dumps(event)}" for event in events]
    else:
        chunks = map(json.dumps, api.chunks(_kind_of(route), body, whole))
        lines = [f"data: {chunk}" for chunk in (*chunks, "[DONE]")]
    return Response("".join(f"{line}\n\n" for line in lines), media_type="text/event-stream")


async def _while_connected[T](client: Request, work: Coroutine[Any, Any, T]) -> T:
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


def _refuse(error: Exception, route: str) -> Response:
    """Return an error in the shape of the route's API; what is unexpected is logged."""
    is_anthropic = route.startswith("/messages")
    # What could pass has been repeated already. Both vendors' clients obey this header.
    headers = {"x-should-retry": "false"} if isinstance(error, ModelError) else None
    if isinstance(error, RefusedError) and error.body and not is_anthropic:
        return _json(error.body, error.status, headers)
    if isinstance(error, RequestError | RefusedError):
        error = ApiError(str(error), status=error.status)
    if not isinstance(error, ApiError):
        status = 503 if isinstance(error, InfraError) else 500
        message = str(error)
        if not isinstance(error, InfraError | ModelError):
            _logger.error("a request failed", exc_info=error)
            message = "the server failed; see its log"
        error = ApiError(message, status=status)
    return _json(messages.error_body(error) if is_anthropic else error.body, error.status, headers)
